package nginxinc

import (
	"cmp"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"time"

	gatewayv1 "sigs.k8s.io/gateway-api/apis/v1"

	"headgate/gateway/snapshot"
	"headgate/internal/lazyregexp"
	"headgate/internal/units"
	"headgate/migrate/framework"
)

// location builds the Gateway API rule for one nginx location block. Ingresses, VirtualServers, Policies and snippets have the same
// settings in different syntaxes, so their converters share these methods.
type location struct {
	*converter
	*framework.Rule
	source *framework.Object
	// pattern is the location's regular expression as the user wrote it, or "" for other kinds of paths.
	pattern string
	// These three settings go into the "proxy" block of an EdgePolicy. proxySource is the last input field that set one of them.
	maxBody, headerBuffer string
	idleTimeout           time.Duration
	proxySource           framework.Field
	// priorityPrefix is the path of a prefix location that wins over regular expressions, although in nginx it is normally the other way
	// round. It is set in two cases:
	//   - The user wrote nginx's modifier ^~, as in "^~ /static". The prefix wins over all regular expressions.
	//   - The user wrote a regular expression, which rewritePath has simplified to a prefix, and wasRegex is set. nginx tries regular
	//     expressions in order, so the prefix wins only over those that follow it.
	priorityPrefix string
	wasRegex       bool
	// clientCertPolicy is the Policy that asks for client certificates. clientCA is the Secret with the CA that verifies them.
	clientCertPolicy framework.Field
	clientCA         snapshot.Key
	clientCertMode   gatewayv1.FrontendValidationModeType
}

// dependOn records an input field as a source of the rule, so that findings about the field apply to the rule.
func (l *location) dependOn(field framework.Field) framework.Field {
	if field.Exists() {
		l.From = append(l.From, field)
	}
	return field
}

func (l *location) addPolicy(field framework.Field, name string, spec framework.Map) {
	l.Policies = append(l.Policies, l.Policy(field, name, spec))
}

// failClosed makes the rule reject all requests. Use it for a field that restricts access and cannot be converted.
func (l *location) failClosed(field framework.Field, format string, args ...any) {
	l.dependOn(field).FailClosed(format, args...)
}

func (l *location) matchRegex(flags, pattern string) {
	l.pattern = pattern
	l.Matches = []gatewayv1.HTTPRouteMatch{framework.Regex(flags + wholePathRegex(pattern))}
}

// wholePathRegex converts a pattern of nginx, which may match anywhere in the path, into a pattern for a route, which must match the whole
// path. For example, `\.php$` becomes `.*\.php`, and `^/api` becomes `/api.*`.
func wholePathRegex(pattern string) string {
	hasTopLevelAlternatives := strings.Contains(withoutGroups(pattern), "|")
	if hasTopLevelAlternatives {
		return ".*(?:" + pattern + ").*" // In "^a|b$", each anchor belongs to only one alternative, so the anchors must stay.
	}
	body, isAnchoredAtStart := strings.CutPrefix(pattern, "^")
	isAnchoredAtEnd := strings.HasSuffix(body, "$") && !strings.HasSuffix(body, `\$`)
	endsWithWildcard := strings.HasSuffix(body, ".*") || strings.HasSuffix(body, ".*)")
	if isAnchoredAtEnd {
		body = strings.TrimSuffix(body, "$")
	} else if !endsWithWildcard {
		body += ".*"
	}
	if isAnchoredAtStart {
		return body
	}
	return ".*" + body
}

// innermostGroup matches an escaped character, a character class, or a group with nothing nested in it.
var innermostGroup = lazyregexp.New(`\\.|\[[^\]]*\]|\([^()\\\[]*\)`)

func withoutGroups(pattern string) string {
	for {
		next := innermostGroup.ReplaceAllString(pattern, "")
		if next == pattern {
			return pattern
		}
		pattern = next
	}
}

var (
	// prefixThenGroup matches a pattern such as `/app(/|$)(.*)`: a literal prefix, an optional separator, and a group for the rest of the
	// path. It captures the prefix and the separator.
	prefixThenGroup = lazyregexp.New(`^\^?` +
		`((?:/[\w~-]+)*)` + // 1: the prefix
		`(/|/\?|\(/\|\$\)|\(\?:/\|\$\))?` + // 2: the separator, which is /, /?, (/|$) or (?:/|$)
		`\(/?\.[*+]\)` + // the group: (.*), (.+), (/.*) or (/.+)
		`\$?$`)
	// wholeSegments matches the rest of such a pattern if it demands a slash after the prefix.
	wholeSegments = lazyregexp.New(`^(/\(|\((\?:)?/[|.])`)
	// endsInGroup matches a rewrite target such as `/v2/$2`. It captures the literal part and the group number.
	endsInGroup = lazyregexp.New(`^([^$?]*)\$(\d)$`)
)

// A target that refers to a capture group can be converted only if it amounts to replacing a prefix, as with the pattern `/app/(.*)` and
// the target `/v2/$1`.
func (l *location) rewritePath(field framework.Field, target string) {
	isFixedPath := !strings.ContainsAny(target, "$?")
	if isFixedPath {
		l.Rewrite().Path = framework.ReplacePath(target)
		return
	}
	prefix, replacement, ok := asPrefixReplacement(l.pattern, target)
	if !ok {
		field.FailClosed("a route can rewrite a prefix or the whole path, but cannot use capture groups or variables; " +
			"simplify the rewrite, or use an Ingress with headgate.io/rewrites")
		return
	}
	const message = "the regular expression becomes the case-sensitive prefix %s, which matches only whole segments"
	_, regex := framework.PathOf(l.Matches[0])
	ignoresCase := strings.HasPrefix(regex, "(?i)")
	endsAtSegment := wholeSegments.MatchString(strings.TrimPrefix(l.pattern, "^"+prefix))
	if prefix == "" || !ignoresCase && endsAtSegment {
		field.Note(message, cmp.Or(prefix, "/"))
	} else {
		field.Differs(message, prefix)
	}
	// Gateway API can replace a prefix only after a prefix match, so turn the regular expression into one.
	l.Matches[0].Path = framework.Prefix(cmp.Or(prefix, "/")).Path
	// The location is not a regular expression any more, but keeps the precedence that it had as one.
	l.pattern = ""
	l.priorityPrefix = prefix + "/"
	l.wasRegex = true
	l.replacePrefix(cmp.Or(replacement, "/"))
}

// asPrefixReplacement returns "/app" and "/v2/" for the pattern `/app/(.*)` and the target `/v2/$1`. ok is false for other forms.
func asPrefixReplacement(pattern, target string) (prefix, replacement string, ok bool) {
	patternParts := prefixThenGroup.FindStringSubmatch(pattern)
	targetParts := endsInGroup.FindStringSubmatch(target)
	if patternParts == nil || targetParts == nil {
		return "", "", false
	}
	prefix, separator := patternParts[1], patternParts[2]
	replacement, groupInTarget := targetParts[1], targetParts[2]
	return prefix, replacement, groupInTarget == restGroupNumber(separator)
}

// restGroupNumber returns the number of the group that captures the rest of the path, given the separator before that group.
// It is "1" in `/app/(.*)`, and "2" in `/app(/|$)(.*)`, where the separator is a capture group too.
func restGroupNumber(separator string) string {
	if strings.Contains(separator, "(/") {
		return "2"
	}
	return "1"
}

// replacePrefix replaces the matched prefix, like nginx's proxy_pass with a path.
func (l *location) replacePrefix(replacement string) {
	if kind := l.Matches[0].Path.Type; kind == nil || *kind == gatewayv1.PathMatchPathPrefix { // A prefix is the default.
		l.Rewrite().Path = framework.ReplacePrefix(replacement)
	} else {
		l.Rewrite().Path = framework.ReplacePath(replacement)
	}
}

func (l *location) setRequestHeader(field framework.Field, name, value string) {
	// For each header that headgate sends by default, these nginx variables give the same value.
	sentByDefault := map[string][]string{
		"host": {"$host", "$http_host"}, "x-real-ip": {"$remote_addr"}, "x-forwarded-for": {"$proxy_add_x_forwarded_for", "$remote_addr"},
		"x-forwarded-proto": {"$scheme"}, "x-forwarded-host": {"$host", "$http_host"}, "x-forwarded-port": {"$server_port"},
	}
	lowerName := strings.ToLower(name)
	withoutBraces := strings.NewReplacer("{", "", "}", "").Replace(value) // "${host}" means the same as "$host".
	managedByHeadgate := lowerName == "connection" || lowerName == "upgrade"
	isDefaultValue := slices.Contains(sentByDefault[lowerName], withoutBraces)
	forwardsClientValue := withoutBraces == "$http_"+strings.ReplaceAll(lowerName, "-", "_") // such as X-Foo with $http_x_foo
	switch {
	case managedByHeadgate || isDefaultValue || forwardsClientValue:
		return
	case strings.Contains(value, "$"):
		field.Differs(
			"headgate does not support variables in header values, so the header %s is not set; if a client sends it, it is removed", name)
		// The backend may trust this header because nginx always overwrote it, so a client must not be able to supply it.
		if lowerName != "host" {
			framework.SetHeader(l.RequestHeaders(), name, "")
		}
	case lowerName == "host":
		l.Rewrite().Hostname = new(gatewayv1.PreciseHostname(value))
	default:
		framework.SetHeader(l.RequestHeaders(), name, value)
	}
}

func (l *location) addResponseHeader(field framework.Field, name, value string) {
	if strings.Contains(value, "$") {
		field.Differs("headgate does not support variables in header values, so the header %s is not set", name)
	} else if value != "" {
		framework.SetHeader(l.ResponseHeaders(), name, value)
	}
}

// Without the flag "always", nginx adds a header only to successful responses and redirects. headgate adds it to errors too, which changes
// what clients do only if the header lets them store something.
func reportHeaderOnErrors(field framework.Field, name string) {
	if slices.Contains([]string{"cache-control", "expires", "set-cookie"}, strings.ToLower(name)) {
		field.Differs("headgate also adds %s to error responses, so clients may store them", name)
	}
}

func (l *location) setHSTS(seconds int, directives ...string) {
	parts := append([]string{fmt.Sprint("max-age=", seconds)}, directives...)
	framework.SetHeader(l.ResponseHeaders(), "Strict-Transport-Security", strings.Join(parts, "; "))
}

// defaultHeaderBuffer is the size of response headers, in bytes, that headgate accepts without a setting.
const defaultHeaderBuffer = 32 << 10

// directive is its name in nginx, such as "client_max_body_size". The read and send timeouts are merged into one idle timeout, for which
// the longer value wins.
func (l *location) applyProxySetting(field framework.Field, directive, value string) {
	const maxIdleTimeout = 24 * time.Hour
	size, isSize := parseSize(value)
	timeout, isTime := parseTime(value)
	switch {
	case value == "":
		return
	case directive == "client_max_body_size" && isSize:
		l.maxBody = units.FormatSize(size)
	case directive == "proxy_buffer_size" && isSize:
		if size > defaultHeaderBuffer {
			l.headerBuffer = units.FormatSize(size)
		}
	case strings.HasSuffix(directive, "_timeout") && isTime:
		l.idleTimeout = min(max(l.idleTimeout, timeout, time.Second), maxIdleTimeout)
	default:
		field.Differs("the value of %s is not a valid size or time in nginx's syntax", directive)
		return
	}
	l.proxySource = field
}

func (l *location) annotateBackend(field framework.Field, backend gatewayv1.HTTPBackendRef, name, value string) {
	l.AnnotateService(field, l.namespaceOf(backend), string(backend.Name), "headgate.io/"+name, value)
}

func (l *location) namespaceOf(backend gatewayv1.HTTPBackendRef) string {
	if backend.Namespace != nil {
		return string(*backend.Namespace)
	}
	return l.source.Namespace
}

// get looks up a setting by its name, which is the same in annotations and in VirtualServers.
func (l *location) convertLoadBalancing(backend gatewayv1.HTTPBackendRef, get func(name string) framework.Field) {
	if method := get("lb-method"); balancingAlgorithm(method) != "" {
		l.annotateBackend(method, backend, "load-balance", balancingAlgorithm(method))
	} else if method.Exists() {
		method.Differs("a route cannot balance by a hash of the request, so it uses headgate's default algorithm; " +
			"to keep a client on one pod, set sessionPersistence, or sessionAffinity in the Service")
	}
	if fails := get("max-fails"); fails.Int() > 0 {
		l.annotateBackend(fails, backend, "eject-failures", fails.Text())
	} else if fails.Exists() { // max-fails: 0 turns the failure detection off
		l.annotateBackend(fails, backend, "eject", "off")
	}
	if failTimeout := get("fail-timeout"); failTimeout.Text() != "" {
		l.annotateBackend(failTimeout, backend, "eject-time", timeText(failTimeout))
	}
	if maxConns := get("max-conns"); maxConns.Int() > 0 {
		l.annotateBackend(maxConns, backend, "max-requests-per-peer", maxConns.Text())
	}
}

// settingWithSuffix looks up one of the proxy_next_upstream settings by the end of its name: "", "-tries" or "-timeout". A retry after a
// status, such as http_503, is converted. A retry after an error or a timeout needs no conversion, because headgate, like nginx, then tries
// another pod by default.
func (l *location) convertRetries(settingWithSuffix func(suffix string) framework.Field) {
	conditions := settingWithSuffix("")
	tries := settingWithSuffix("-tries")
	var codes []int
	for word := range strings.FieldsSeq(conditions.Text()) {
		if code, err := strconv.Atoi(strings.TrimPrefix(word, "http_")); err == nil {
			codes = append(codes, code)
		} else if word != "error" && word != "timeout" && word != "invalid_header" {
			conditions.Differs("%s is not converted; a request whose connection fails is sent to another pod", word)
		}
	}
	if limit, _ := parseTime(settingWithSuffix("-timeout").Text()); limit > 0 {
		settingWithSuffix("-timeout").Differs("headgate limits only the number of tries, not their total time")
	}
	const defaultTries = 3 // used if the input sets no number, which in nginx means no limit
	if n := tries.Int(); codes != nil || n > 0 {
		retries := cmp.Or(n, defaultTries) - 1 // nginx counts the first try too, and Gateway API does not.
		l.SetRetry(tries, retries, codes)
	}
}

// tls and grpc are the input fields that enable these protocols; pass an empty field for a protocol that is off.
func (l *location) setBackendProtocol(backend gatewayv1.HTTPBackendRef, tls, grpc framework.Field) {
	namespace := l.namespaceOf(backend)
	name := string(backend.Name)
	port := int(*backend.Port)
	switch {
	case tls.Exists():
		l.RequestAppProtocol(tls, namespace, name, port, "https")
		if grpc.Exists() {
			grpc.Differs("the pod gets HTTP/1.1 over TLS; for gRPC, give it a BackendTLSPolicy and the appProtocol kubernetes.io/h2c")
		}
	case grpc.Exists():
		l.RequestAppProtocol(grpc, namespace, name, port, "kubernetes.io/h2c")
	}
}

func (l *location) addProxyPolicy() {
	proxy := framework.Map{}
	for key, value := range map[string]string{"maxBodySize": l.maxBody, "headerBuffer": l.headerBuffer} {
		if value != "" {
			proxy[key] = value
		}
	}
	if l.idleTimeout > 0 {
		proxy["idleTimeout"] = units.FormatDuration(l.idleTimeout)
	}
	if len(proxy) > 0 {
		l.Policies = append(l.Policies, l.PolicyIn(l.source.Namespace, l.proxySource, l.source.Name+"-proxy", framework.Map{"proxy": proxy}))
	}
}
