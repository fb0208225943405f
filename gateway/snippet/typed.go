package snippet

import (
	"errors"
	"fmt"
	"regexp"
	"slices"
	"strings"

	"headgate/internal/lazyregexp"
	"headgate/internal/textfile"
)

// TypedPrefix is the prefix of the "typed" annotations: headgate's validated replacements for common nginx snippets.
const TypedPrefix = "headgate.io/"

// Annotation describes a typed annotation. Each line of its value is converted directly into parsed nginx directives. It is never parsed as
// nginx syntax, so it cannot inject directives.
type Annotation struct {
	Name, Values, Doc, Example string
	level                      level
	// RestrictsAccess marks an annotation that protects the backend. If its value is invalid, the paths fail closed.
	RestrictsAccess bool
	linePattern     *lazyregexp.Regexp
	build           func(groups []string) []directive
}

var (
	anyLine      = lazyregexp.New(`^(.+)$`)
	oneWord      = lazyregexp.New(`^(\w+)$`)
	nameAndValue = lazyregexp.New(`^(\w[\w-]*):\s*(.+)$`)                      // X-Tenant: north
	headerList   = lazyregexp.New(`^((?:\w[\w-]*\*?[, ]*)+)$`)                 // Server, X-Internal-*
	methodList   = lazyregexp.New(`^((?:[A-Z]{3,20}(?:[, ]+|$))+)$`)           // GET, POST
	pathList     = lazyregexp.New(`^((?:/[^\s,*?%]*[, ]*)+)$`)                 // /metrics, /admin
	redirectLine = lazyregexp.New(`^(\S+)\s+(\S+)\s+(30[12378])$`)             // ^/old/(.*) /new/$1 308
	rewriteLine  = lazyregexp.New(`^(\S+)\s+(/\S*)$`)                          // ^/api/(.*) /$1
	responseLine = lazyregexp.New(`^(/\S*)\s+([245]\d\d)\s+(\S+/\S+)\s+(.+)$`) // /ping 200 text/plain pong
	replaceLine  = lazyregexp.New(`^(.+?) => ?(.*)$`)                          // old text => new text
)

func singleDirective(name string, args ...string) []directive {
	return []directive{{Name: name, Args: args}}
}

func ifBlock(variable, operator, operand string, then []directive) []directive {
	return []directive{{Name: "if", Args: []string{"(", variable, operator, operand, ")"}, HasBlock: true, Block: then}}
}

func buildFromGroups(name string, trailingArgs ...string) func([]string) []directive {
	return func(groups []string) []directive {
		return singleDirective(name, slices.Concat(groups, trailingArgs)...)
	}
}

func buildFromList(name string, leadingArgs ...string) func([]string) []directive {
	return func(groups []string) []directive {
		return singleDirective(name, slices.Concat(leadingArgs, textfile.SplitList(groups[0]))...)
	}
}

// Typed lists the annotations, without their prefix, in the order in which they apply.
func Typed() []Annotation {
	const headerLinesHelp = "one `Name: value` per line; values may contain variables"
	const headerNamesHelp = "header names; `*` at the end matches any rest"
	return []Annotation{
		{
			Name: "allow-methods", Values: "methods", Example: "GET, POST",
			Doc:   "Allows only these request methods. Other methods get 405. Allowing GET also allows HEAD.",
			level: inServer, RestrictsAccess: true, linePattern: methodList, build: allowMethods,
		},
		{
			Name: "deny-paths", Values: "paths", Example: "/metrics, /admin",
			Doc:   "Returns 403 for these paths and all paths below them, regardless of letter case and URL encoding.",
			level: inServer, RestrictsAccess: true, linePattern: pathList, build: denyPaths,
		},
		{
			Name: "deny-user-agents", Values: "one regular expression per line", Example: "bot|crawler",
			Doc:   "Returns 403 if the User-Agent header matches one of the expressions. Matching is case-insensitive.",
			level: inServer, RestrictsAccess: true, linePattern: anyLine,
			build: func(groups []string) []directive {
				return ifBlock("$http_user_agent", "~*", groups[0], singleDirective("return", "403"))
			},
		},
		{
			Name: "require-headers", Values: "one `Name: value` per line", Example: "X-Edge-Key: k-100",
			Doc:   "Returns 403 unless the request has all of these headers with these values.",
			level: inServer, RestrictsAccess: true, linePattern: nameAndValue,
			build: func(groups []string) []directive {
				name, value := groups[0], groups[1]
				variable := "$http_" + strings.ReplaceAll(name, "-", "_")
				return ifBlock(variable, "!~", "^"+regexp.QuoteMeta(value)+"$", singleDirective("return", "403"))
			},
		},
		{
			Name: "respond", Values: "one `PATH STATUS TYPE TEXT` per line; `\\n` is a line break",
			Example: `/robots.txt 200 text/plain Disallow: /\n`,
			Doc:     "Returns a fixed response for each listed path, without requiring authentication.",
			level:   inConfigSnippet, linePattern: responseLine,
			build: func(groups []string) []directive {
				path, status, contentType, body := groups[0], groups[1], groups[2], groups[3]
				setType := singleDirective("more_set_headers", "Content-Type: "+contentType)
				respond := singleDirective("return", status, strings.ReplaceAll(body, `\n`, "\n"))
				return ifBlock("$uri", "=", path, slices.Concat(setType, respond))
			},
		},
		{
			Name: "redirects", Values: "one `REGEX TARGET STATUS` per line", Example: "^/old/(.*) /new/$1 308",
			Doc: "Redirects paths that match. The query is kept unless the target ends in `?`.",
			// This gives "rewrite REGEX TARGET 308". nginx would reject a status as the last argument, but headgate's own rewrite accepts it.
			level: inConfigSnippet, linePattern: redirectLine, build: buildFromGroups("rewrite"),
		},
		{
			Name: "rewrites", Values: "one `REGEX PATH` per line", Example: "^/api/(.*) /$1",
			Doc:   "Rewrites the path that is sent to the pod. The first matching line applies, and overrides rewrite-target.",
			level: inConfigSnippet, linePattern: rewriteLine, build: buildFromGroups("rewrite", "break"),
		},
		{
			Name: "remove-request-headers", Values: headerNamesHelp, Example: "X-Internal-*",
			Doc:   "Removes headers that the client sent.",
			level: inConfigSnippet, RestrictsAccess: true, linePattern: headerList, build: buildFromList("more_clear_input_headers"),
		},
		{
			Name: "request-headers", Values: headerLinesHelp, Example: "X-Tenant: north",
			Doc:   "Sets headers for the pod.",
			level: inConfigSnippet, linePattern: nameAndValue, build: buildFromGroups("proxy_set_header"),
		},
		{
			Name: "remove-response-headers", Values: headerNamesHelp, Example: "X-Powered-By",
			Doc:   "Removes headers from every response.",
			level: inServer, linePattern: headerList, build: buildFromList("more_clear_headers"),
		},
		{
			Name: "response-headers", Values: headerLinesHelp, Example: "X-Frame-Options: DENY",
			Doc:   "Sets headers on every response. With `snippets: ignore`, only the headers listed in allowedResponseHeaders can be set.",
			level: inServer, linePattern: nameAndValue,
			build: func(groups []string) []directive {
				return singleDirective("more_set_headers", groups[0]+": "+groups[1])
			},
		},
		{
			Name: "cache-time", Values: "a time, max or epoch", Example: "7d",
			Doc:   "Sets Cache-Control and Expires, except on errors.",
			level: inConfigSnippet, linePattern: oneWord, build: buildFromGroups("expires"),
		},
		{
			Name: "cookie-flags", Values: "secure, httponly, samesite=strict, lax or none", Example: "secure, samesite=lax",
			Doc: "Sets attributes of all cookies of the pod.",
			// proxy_cookie_flags first selects the cookies. "~" is an empty regex, which matches every cookie.
			level: inConfigSnippet, linePattern: anyLine, build: buildFromList("proxy_cookie_flags", "~"),
		},
		{
			Name: "gzip", Values: "media types, `*`, or off", Example: "application/json, text/css",
			Doc:   "Compresses responses of these types and HTML.",
			level: inConfigSnippet, linePattern: anyLine, build: gzipTypes,
		},
		{
			Name: "replace-body", Values: "one `TEXT => REPLACEMENT` per line", Example: `href="/ => href="/shop/`,
			Doc:   "Replaces every occurrence of the text in HTML responses. headgate asks the pod for uncompressed responses.",
			level: inConfigSnippet, linePattern: replaceLine,
			build: func(groups []string) []directive {
				return slices.Concat(singleDirective("sub_filter", groups...), singleDirective("sub_filter_once", "off"),
					singleDirective("proxy_set_header", "Accept-Encoding", ""))
			},
		},
		{
			Name: "client-body-timeout", Values: "a time, up to 1d", Example: "5m",
			Doc:   "How long a client may pause while it sends a body.",
			level: inConfigSnippet, linePattern: oneWord, build: buildFromGroups("client_body_timeout"),
		},
		{
			Name: "client-send-timeout", Values: "a time, up to 1d", Example: "5m",
			Doc:   "How long a client may pause while it reads a response.",
			level: inConfigSnippet, linePattern: oneWord, build: buildFromGroups("send_timeout"),
		},
	}
}

func allowMethods(groups []string) []directive {
	methods, _ := parseMethods(textfile.SplitList(groups[0])) // methodList has checked them
	refusal := append(singleDirective("more_set_headers", "Allow: "+strings.Join(methods, ", ")), singleDirective("return", "405")...)
	return ifBlock("$request_method", "!~", "^("+strings.Join(methods, "|")+")$", refusal)
}

// /admin also covers /admin/users and /admin;v=1, but not /admins.
func denyPaths(groups []string) []directive {
	paths := textfile.SplitList(groups[0])
	for i, p := range paths {
		paths[i] = regexp.QuoteMeta(strings.TrimRight(p, "/"))
	}
	return ifBlock("$uri", "~*", "^("+strings.Join(paths, "|")+")([/;]|$)", singleDirective("return", "403"))
}

func gzipTypes(groups []string) []directive {
	if groups[0] == "off" {
		return singleDirective("gzip", "off")
	}
	return slices.Concat(singleDirective("gzip", "on"), singleDirective("gzip_vary", "on"),
		singleDirective("gzip_types", textfile.SplitList(groups[0])...))
}

func typedSources(in Ingress) []source {
	hasTyped := false
	for name := range in.Annotations {
		hasTyped = hasTyped || strings.HasPrefix(name, TypedPrefix)
	}
	if !hasTyped {
		return nil
	}
	var sources []source
	for _, a := range Typed() {
		if value, isSet := in.Annotations[TypedPrefix+a.Name]; isSet {
			s := source{name: TypedPrefix + a.Name, isTypedAnnotation: true, level: a.level, mayRestrictAccess: a.RestrictsAccess}
			s.directives, s.err = a.toDirectives(value, in)
			sources = append(sources, s)
		}
	}
	return sources
}

func (a Annotation) toDirectives(value string, in Ingress) ([]directive, error) {
	if err := checkText(value); err != nil {
		return nil, err
	}
	// Treat the value of allow-methods as one line. Otherwise "GET" and "POST" on two lines would become two rules. The first would reject
	// POST and the second GET, so no request would pass.
	if a.linePattern == methodList {
		value = strings.Join(strings.Fields(value), " ")
	}
	isAllowedHeader := func(header string) bool {
		return slices.ContainsFunc(in.AllowedHeaders, func(allowed string) bool { return strings.EqualFold(allowed, header) })
	}
	var list []directive
	for i, line := range strings.Split(value, "\n") {
		line = strings.TrimSpace(line)
		if line == "" {
			continue
		}
		if i >= maxListItems {
			return nil, fmt.Errorf("there are too many lines; write at most %d", maxListItems)
		}
		match := a.linePattern.FindStringSubmatch(line)
		if match == nil {
			return nil, fmt.Errorf("line %d is not valid; write %s, for example %q", i+1, a.Values, a.Example)
		}
		groups := match[1:]
		// While snippets are disabled, an Ingress may set only the response headers that the administrator lists in allowedResponseHeaders.
		if a.Name == "response-headers" && in.SnippetsDisabled {
			if header := groups[0]; !isAllowedHeader(header) {
				return nil, fmt.Errorf("header %.40s is not allowed; remove it, or have the administrator add it to allowedResponseHeaders", header)
			}
		}
		list = append(list, a.build(groups)...)
	}
	if list == nil && a.RestrictsAccess {
		return nil, errors.New("the value is empty; write " + a.Values + "; removing the annotation lets in what it would keep out")
	}
	return list, nil
}
