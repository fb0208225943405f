package nginxinc

import (
	"slices"
	"strings"

	"headgate/gateway/snippet/nginxsyntax"
	"headgate/migrate/framework"
)

// convertSnippet converts a snippet, which is raw nginx configuration in an annotation or a field, into filters and policies of the
// rule. An unknown directive might restrict access, so it makes the rule fail closed.
func (l *location) convertSnippet(field framework.Field) {
	directives, err := nginxsyntax.Parse(l.from(field).Text())
	if err != nil {
		l.close(field, "%v; correct the snippet", err)
		return
	}
	// nginx applies the first "allow" or "deny" that matches. Only this order can be converted: denied addresses, allowed addresses, and
	// finally "deny all". Without "deny all", the allowed addresses make no difference.
	var allow, deny []string
	deniesAll := false
	for _, d := range directives {
		switch first := strings.Join(d.Args[:min(1, len(d.Args))], ""); {
		case d.Name == "deny" && first == "all":
			deniesAll = true
		case d.Name == "deny" && allow == nil && !deniesAll:
			deny = append(deny, first)
		case d.Name == "allow" && first != "all" && !deniesAll:
			allow = append(allow, first)
		case !l.convertDirective(field, d):
			l.close(field, "the directive %s in line %d has no equivalent on a route, and may restrict access; write what it does as a filter or policy, and remove it", d.Name, d.Line)
		}
	}
	clients := framework.Map{}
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
		l.Policies = append(l.Policies, l.PolicyIn(l.of.Namespace, field, l.of.Name+"-clients", framework.Map{"clients": clients}))
	}
}

// convertDirective converts a directive, or adds a finding to the migration report if the directive can safely be left out. It returns
// false for an unknown directive.
func (l *location) convertDirective(field framework.Field, d nginxsyntax.Directive) (known bool) {
	switch n := len(d.Args); {
	case d.Name == "proxy_set_header" && n == 2:
		l.setRequestHeader(field, d.Args[0], d.Args[1])
	case d.Name == "add_header" && n >= 2:
		l.addResponseHeader(field, d.Args[0], d.Args[1])
	case d.Name == "proxy_hide_header" && n == 1:
		framework.SetHeader(l.ResponseHeaders(), d.Args[0], "")
	case n == 1 && slices.Contains([]string{"client_max_body_size", "proxy_read_timeout", "proxy_send_timeout", "proxy_buffer_size"}, d.Name):
		l.tune(field, d.Name, d.Args[0])
	case slices.Contains([]string{"proxy_http_version", "proxy_buffering", "proxy_buffers", "proxy_busy_buffers_size", "proxy_connect_timeout", "proxy_request_buffering"}, d.Name):
		field.Note("the directive %s in line %d is left out; headgate's own setting applies", d.Name, d.Line)
	case strings.HasPrefix(d.Name, "gzip") || strings.HasPrefix(d.Name, "proxy_cache") || strings.HasSuffix(d.Name, "_timeout") || strings.HasSuffix(d.Name, "_log") || d.Name == "expires":
		field.Differs("the directive %s in line %d is not converted", d.Name, d.Line)
	default:
		return false
	}
	return true
}
