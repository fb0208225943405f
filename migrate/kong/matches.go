package kong

import (
	"cmp"
	"net/url"
	"regexp"
	"slices"
	"strings"

	gatewayv1 "sigs.k8s.io/gateway-api/apis/v1"

	"headgate/internal/lazyregexp"
	"headgate/internal/textfile"
	"headgate/migrate/framework"
)

// This file reproduces Kong's matching of paths, methods, headers and hosts with Gateway API matches.
//
// The migration framework first converts an Ingress into HTTPRoutes without knowledge of Kong (the generic conversion), and the functions
// here correct the result.

var (
	// The dot is excluded, because in a path it is usually meant literally.
	regexMetacharacters = lazyregexp.New(`[*+?()[\]{}|\\^$]`)
	hostName            = lazyregexp.New(`^(\*\.)?[a-z0-9]([-.a-z0-9]*[a-z0-9])?$`)
)

// prefixRegexMatch converts one of Kong's path regexes, which are anchored only at the start. headgate anchors a regex at both ends,
// so the result allows any suffix: "/v[12]" becomes "(?:/v[12])(?s).*".
func prefixRegexMatch(pattern string) *gatewayv1.HTTPPathMatch {
	return framework.Regex("(?:" + pattern + ")(?s).*").Path
}

// unanchoredRegex converts one of Kong's header regexes, which are not anchored.
func unanchoredRegex(pattern string) string { return ".*(?:" + pattern + ").*" }

func regexMarker(ingress *framework.Object) string {
	if field := ingress.Annotation(annotationPrefix + "regex-prefix"); field.Exists() {
		return field.Text()
	}
	return "/~"
}

func convertIngressMatches(r *framework.Route) {
	failClosedForDroppedRegexes(r, regexMarker(r.Source))
	headers := headerMatches(r.Source)
	methods := methodsOf(r.Source)
	for _, rule := range r.Rules {
		match := gatewayv1.HTTPRouteMatch{Path: pathMatch(rule), Headers: headers}
		// Kong compares an ImplementationSpecific path as a string, so /app also matches /apple, unlike a PathPrefix.
		pathField := rule.From[0]
		isImplementationSpecific := *match.Path.Type == gatewayv1.PathMatchPathPrefix && pathField.Key("pathType").Text() != "Prefix"
		if isImplementationSpecific {
			rule.StringPrefix, _ = url.PathUnescape(pathField.Key("path").Text()) // an undecodable path matches no request anyway
		}
		// A match can have only one method, so repeat it for each.
		rule.Matches = nil
		for _, method := range methods {
			match.Method = new(gatewayv1.HTTPMethod(method))
			rule.Matches = append(rule.Matches, match)
		}
		if rule.Matches == nil {
			rule.Matches = []gatewayv1.HTTPRouteMatch{match}
		}
	}
}

func pathMatch(rule *framework.Rule) *gatewayv1.HTTPPathMatch {
	if pattern, isRegex := regexOfIngressPath(rule.From[0]); isRegex {
		return prefixRegexMatch(pattern)
	}
	// The generic conversion percent-encodes paths. But a path for Kong is already encoded, so /a%20b has become /a%2520b. Undo that.
	genericMatch := rule.Matches[0].Path
	encodedOnce := doublyEncoded.ReplaceAllString(*genericMatch.Value, "%$1")
	return &gatewayv1.HTTPPathMatch{Type: genericMatch.Type, Value: &encodedOnce}
}

// regexOfIngressPath returns the regex that Kong makes of a path. If isRegex is false, the path is plain text, and the caller must ignore
// pattern. Even an Exact or Prefix path can be a regex: Kong's controller inserts it into a regex without escaping it, so any
// metacharacters in it take effect.
func regexOfIngressPath(pathField framework.Field) (pattern string, isRegex bool) {
	path := pathField.Key("path").Text()
	pathType := pathField.Key("pathType").Text()
	afterMarker, hasRegexMarker := strings.CutPrefix(path, regexMarker(pathField.Object()))
	hasMetacharacters := regexMetacharacters.MatchString(path)
	if path == "" {
		return "", false
	}
	if pathType == "Exact" {
		return path + "$", hasMetacharacters
	}
	if pathType == "Prefix" {
		if hasRegexMarker {
			return strings.TrimRight(afterMarker, "/") + "/", true
		}
		// The pattern has two alternatives: the path itself, read as a regex, and anything below the path, read as plain text. For example, "/a+"
		// gives `/a+$|/a\+/`.
		prefix := strings.TrimRight(path, "/")
		return prefix + "$|" + regexp.QuoteMeta(prefix) + "/", hasMetacharacters
	}

	if hasRegexMarker {
		return afterMarker, true
	}
	if !hasMetacharacters {
		return "", false
	}
	pathField.FailClosed("Kong reads this path as a regular expression before version 3 and with enableLegacyRegexDetection, " +
		"but as a plain prefix otherwise; if it is a regular expression, begin it with /~")
	// The rule fails closed either way. If the path is a valid regex, return it as one, so that the rule rejects all requests that it might
	// have matched in Kong.
	_, err := regexp.Compile(path)
	return path, err == nil
}

var doublyEncoded = lazyregexp.New(`%25([[:xdigit:]]{2})`)

// failClosedForDroppedRegexes handles regex paths that the generic Ingress conversion has dropped as invalid, such as one with "/../". It
// adds a rule that fails closed for each, so that their requests do not fall through to another rule.
func failClosedForDroppedRegexes(r *framework.Route, marker string) {
	for _, entry := range r.Source.Get("spec.rules").Items() {
		for _, pathField := range entry.Get("http.paths").Items() {
			isForThisHost := peekText(entry.Key("host")) == strings.Join(r.Hostnames, "") // Join gives the route's only hostname, or "".
			isRegex := strings.HasPrefix(peekText(pathField.Key("path")), marker)
			comesFromPath := func(rule *framework.Rule) bool { return rule.From[0].Path() == pathField.Path() }
			if isForThisHost && isRegex && !slices.ContainsFunc(r.Rules, comesFromPath) {
				pathField.FailClosed(
					"a regular expression is not converted if one of its path segments is empty or consists only of dots; write .{1} instead of a dot")
				// The match "/" is a placeholder. convertIngressMatches replaces it with the regex from pathField.
				r.Rules = append(r.Rules, &framework.Rule{
					From: []framework.Field{pathField}, HTTPRouteRule: gatewayv1.HTTPRouteRule{Matches: []gatewayv1.HTTPRouteMatch{framework.Prefix("/")}},
				})
			}
		}
	}
}

// If Gateway API does not know one of the methods, the rule fails closed and matches all methods. Writing that method would make the API
// server reject the whole route.
func methodsOf(ingress *framework.Object) []string {
	field := ingress.Annotation(annotationPrefix + "methods")
	methods := textfile.SplitList(strings.ToUpper(field.Text()))
	for _, method := range methods {
		if !slices.Contains(strings.Fields("GET HEAD POST PUT DELETE CONNECT OPTIONS TRACE PATCH"), method) {
			field.FailClosed("Gateway API cannot match the method %s; remove it, or the annotation", method)
			return nil
		}
	}
	return methods
}

// A header matches if it has any of the listed values, ignoring case.
func headerMatches(o *framework.Object) (all []gatewayv1.HTTPHeaderMatch) {
	separator := cmp.Or(o.Annotation(annotationPrefix+"headers-separator").Text(), ",")
	for _, name := range o.Annotations(annotationPrefix + "headers.") {
		text := o.Annotation(name).Text()
		if text == "" {
			continue
		}
		values := strings.Split(text, separator)
		for i, value := range values {
			value = strings.TrimSpace(value)
			values[i] = regexp.QuoteMeta(value)
			// Kong treats a single value that starts with ~* as a regular expression.
			if pattern, isRegex := strings.CutPrefix(value, "~*"); isRegex && len(values) == 1 {
				values[i] = unanchoredRegex(pattern)
			}
		}
		all = append(all, gatewayv1.HTTPHeaderMatch{
			Type: new(gatewayv1.HeaderMatchRegularExpression), Name: gatewayv1.HTTPHeaderName(strings.TrimPrefix(name, annotationPrefix+"headers.")),
			Value: "(?i)(?:" + strings.Join(values, "|") + ")",
		})
	}
	return all
}

// widenPatterns rewrites the regexes of an HTTPRoute, because headgate anchors them at both ends and Kong does not.
func widenPatterns(r *framework.Route) {
	for _, rule := range r.Rules {
		for i, m := range rule.Matches {
			if kind, value := framework.PathOf(m); kind == gatewayv1.PathMatchRegularExpression {
				rule.Matches[i].Path = prefixRegexMatch(value)
			}
			for j, header := range m.Headers {
				if header.Type != nil && *header.Type == gatewayv1.HeaderMatchRegularExpression {
					rule.Matches[i].Headers[j].Value = "(?i)" + unanchoredRegex(header.Value)
				}
			}
		}
	}
}

// A route that had no hostname matched all hosts before. Afterwards it matches only its aliases, as it does in Kong.
func addAliases(r *framework.Route) {
	field := r.Source.Annotation(annotationPrefix + "host-aliases")
	for _, alias := range textfile.SplitList(strings.ToLower(field.Text())) {
		if !hostName.MatchString(alias) {
			field.FailClosed("Gateway API cannot match the host %s; write whole names, or a wildcard at the start", alias)
		} else if !slices.Contains(r.Hostnames, alias) {
			r.Hostnames = append(r.Hostnames, alias)
		}
	}
}
