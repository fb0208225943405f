package nginxinc

import (
	"slices"
	"strings"

	"headgate/gateway/snippet/nginxsyntax"
	"headgate/migrate/framework"
)

// convertSnippet converts a snippet, which is raw nginx configuration in an annotation or a field, into filters and policies of the Gateway
// API rule that l builds. An unknown directive might restrict access, so it makes the rule fail closed.
func (l *location) convertSnippet(field framework.Field) {
	l.dependOn(field)
	directives, err := nginxsyntax.Parse(field.Text())
	if err != nil {
		l.failClosed(field, "%v; correct the snippet", err)
		return
	}
	// nginx applies the first "allow" or "deny" that matches. They can be converted only in this order: denied addresses, allowed addresses,
	// and finally "deny all". An "allow" or "deny" out of this order reaches the default case below, and fails closed.
	var allow, deny []string
	deniesAll := false
	for _, directive := range directives {
		firstArg := ""
		if len(directive.Args) > 0 {
			firstArg = directive.Args[0]
		}
		switch {
		case directive.Name == "deny" && firstArg == "all":
			deniesAll = true
		case directive.Name == "deny" && allow == nil && !deniesAll:
			deny = append(deny, firstArg)
		case directive.Name == "allow" && firstArg != "all" && !deniesAll:
			allow = append(allow, firstArg)
		default:
			known := l.convertDirective(field, directive)
			if !known {
				l.failClosed(field,
					"the directive %s in line %d has no equivalent on a route, and may restrict access; replace it with a filter or a policy",
					directive.Name, directive.Line)
			}
		}
	}
	clients := framework.Map{}
	// Without "deny all", nginx admits every address that is not denied, so the allowed addresses are left out.
	switch {
	case deniesAll && allow == nil:
		deny = []string{"0.0.0.0/0", "::/0"}
	case deniesAll:
		clients["allow"] = allow
	}
	if deny != nil {
		clients["deny"] = deny
	}
	if len(clients) > 0 {
		policyName := l.source.Name + "-clients"
		policy := l.PolicyIn(l.source.Namespace, field, policyName, framework.Map{"clients": clients})
		l.Policies = append(l.Policies, policy)
	}
}

// convertDirective converts a directive, or adds a finding to the migration report if the directive can safely be left out. It returns
// false for an unknown directive.
func (l *location) convertDirective(field framework.Field, directive nginxsyntax.Directive) (known bool) {
	sizesAndTimeouts := []string{"client_max_body_size", "proxy_read_timeout", "proxy_send_timeout", "proxy_buffer_size"}
	replacedByOwnSettings := []string{
		"proxy_http_version", "proxy_buffering", "proxy_buffers", "proxy_busy_buffers_size", "proxy_connect_timeout", "proxy_request_buffering",
	}
	switch argCount := len(directive.Args); {
	case directive.Name == "proxy_set_header" && argCount == 2:
		l.setRequestHeader(field, directive.Args[0], directive.Args[1])
	case directive.Name == "add_header" && argCount >= 2:
		l.addResponseHeader(field, directive.Args[0], directive.Args[1])
		if !slices.Contains(directive.Args[2:], "always") {
			reportHeaderOnErrors(field, directive.Args[0])
		}
	case directive.Name == "proxy_hide_header" && argCount == 1:
		framework.SetHeader(l.ResponseHeaders(), directive.Args[0], "")
	case slices.Contains(sizesAndTimeouts, directive.Name) && argCount == 1:
		l.applyProxySetting(field, directive.Name, directive.Args[0])
	case slices.Contains(replacedByOwnSettings, directive.Name):
		field.Note("the directive %s in line %d is left out; headgate's own setting applies", directive.Name, directive.Line)
	case cannotRestrictAccess(directive.Name):
		field.Differs("the directive %s in line %d is not converted", directive.Name, directive.Line)
	default:
		return false
	}
	return true
}

func cannotRestrictAccess(directive string) bool {
	if strings.HasPrefix(directive, "gzip") || strings.HasPrefix(directive, "proxy_cache") || directive == "expires" {
		return true
	}
	return strings.HasSuffix(directive, "_timeout") || strings.HasSuffix(directive, "_log")
}
