package nginxinc

import (
	"cmp"
	"fmt"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"time"

	gatewayv1 "sigs.k8s.io/gateway-api/apis/v1"

	"headgate/gateway/snapshot"
	"headgate/internal/units"
	"headgate/migrate/framework"
)

// location is a rule in the making. Ingresses, VirtualServers, policies and snippets all say the same things about it.
type location struct {
	*converter
	*framework.Rule
	// of is the object that the rule comes from.
	of *framework.Object
	// pattern is that of a regular expression, as it was written.
	pattern string
	// The block proxy, and a field that it comes from.
	maxBody, headerBuffer string
	idle                  time.Duration
	tuned                 framework.Field
	// beforeRegexes is the prefix if it goes before regular expressions; with wasRegex, only before later ones.
	beforeRegexes string
	wasRegex      bool
	// verifies is the policy that asks for client certificates.
	verifies  framework.Field
	authority snapshot.Key
	mode      gatewayv1.FrontendValidationModeType
}

// from returns a field, and has the findings about it reach the rule.
func (l *location) from(field framework.Field) framework.Field {
	if field.Exists() {
		l.From = append(l.From, field)
	}
	return field
}

// check gives the rule a policy in the namespace of a field.
func (l *location) check(field framework.Field, name string, spec framework.Map) {
	l.Policies = append(l.Policies, l.Policy(field, name, spec))
}

// close is for what restricts access and cannot be converted.
func (l *location) close(field framework.Field, format string, args ...any) {
	l.from(field).Close(format, args...)
}

// matchRegex turns a pattern that nginx searches for into one for the whole path.
func (l *location) matchRegex(flags, pattern string) {
	l.pattern = pattern
	inner, anchored := strings.CutPrefix(pattern, "^")
	switch whole, ends := strings.CutSuffix(inner, "$"); {
	case strings.Contains(withoutGroups(pattern), "|"):
		inner = "(?:" + pattern + ").*"
		anchored = false
	case ends && !strings.HasSuffix(whole, `\`):
		inner = whole
	case !strings.HasSuffix(strings.TrimSuffix(inner, ")"), ".*"):
		inner += ".*"
	}
	if !anchored {
		inner = ".*" + inner
	}
	l.Matches = []gatewayv1.HTTPRouteMatch{framework.Regex(flags + inner)}
}

var innermost = regexp.MustCompile(`\\.|\[[^\]]*\]|\([^()\\\[]*\)`)

func withoutGroups(pattern string) string {
	for {
		next := innermost.ReplaceAllString(pattern, "")
		if next == pattern {
			return pattern
		}
		pattern = next
	}
}

var (
	// restInGroup finds a pattern that keeps the rest behind a prefix in its last group.
	restInGroup = regexp.MustCompile(`^\^?((?:/[\w~-]+)*)(/|/\?|\(/\|\$\)|\(\?:/\|\$\))?\(/?\.[*+]\)\$?$`)
	endsInGroup = regexp.MustCompile(`^([^$?]*)\$(\d)$`)
)

// rewrite replaces the whole path. A target with a group must come to replacing a prefix.
func (l *location) rewrite(field framework.Field, target string) {
	from := restInGroup.FindStringSubmatch(l.pattern)
	to := endsInGroup.FindStringSubmatch(target)
	switch {
	case !strings.ContainsAny(target, "$?"):
		l.Rewrite().Path = framework.ReplacePath(target)
	case from != nil && to != nil && to[2] == strconv.Itoa(1+strings.Count(from[2], "(/")):
		l.Matches[0].Path = framework.Prefix(cmp.Or(from[1], "/")).Path
		l.pattern = ""
		l.beforeRegexes = from[1] + "/"
		l.wasRegex = true
		field.Note("the regular expression becomes the prefix %s, in which letter case counts", cmp.Or(from[1], "/"))
		l.replacePrefix(cmp.Or(to[1], "/"))
	default:
		field.Close("a route can replace a prefix or the whole path, but cannot use groups or variables; write such a rewrite, or an Ingress with headgate.io/rewrites")
	}
}

// replacePrefix does what proxy_pass does with a path.
func (l *location) replacePrefix(replacement string) {
	l.Rewrite().Path = framework.ReplacePrefix(replacement)
	if kind := l.Matches[0].Path.Type; kind != nil && *kind != gatewayv1.PathMatchPathPrefix {
		l.Rewrite().Path = framework.ReplacePath(replacement)
	}
}

// setRequestHeader leaves alone what the proxy sends anyway.
func (l *location) setRequestHeader(field framework.Field, name, value string) {
	usual := map[string][]string{
		"host": {"$host", "$http_host"}, "x-real-ip": {"$remote_addr"}, "x-forwarded-for": {"$proxy_add_x_forwarded_for", "$remote_addr"},
		"x-forwarded-proto": {"$scheme"}, "x-forwarded-host": {"$host", "$http_host"}, "x-forwarded-port": {"$server_port"},
	}
	lower := strings.ToLower(name)
	bare := strings.NewReplacer("{", "", "}", "").Replace(value)
	switch {
	case lower == "connection" || lower == "upgrade" || slices.Contains(usual[lower], bare) || bare == "$http_"+strings.ReplaceAll(lower, "-", "_"):
	case strings.Contains(value, "$"):
		field.Differs("a value cannot have variables, so the header %s is not set, and what a client sends under that name is removed", name)
		if lower != "host" {
			framework.SetHeader(l.RequestHeaders(), name, "")
		}
	case lower == "host":
		l.Rewrite().Hostname = new(gatewayv1.PreciseHostname(value))
	default:
		framework.SetHeader(l.RequestHeaders(), name, value)
	}
}

func (l *location) addResponseHeader(field framework.Field, name, value string) {
	if strings.Contains(value, "$") {
		field.Differs("a value cannot have variables, so the header %s is not set", name)
	} else if value != "" {
		framework.SetHeader(l.ResponseHeaders(), name, value)
	}
}

// setHSTS takes the directives behind max-age as they are to be written.
func (l *location) setHSTS(seconds int, directives ...string) {
	framework.SetHeader(l.ResponseHeaders(), "Strict-Transport-Security", strings.Join(append([]string{fmt.Sprint("max-age=", seconds)}, directives...), "; "))
}

// tune reads a size or a time. name is that of the directive.
func (l *location) tune(field framework.Field, name, value string) {
	const usualHeader, longestIdle = 32 << 10, 24 * time.Hour
	size, isSize := parseSize(value)
	wait, isTime := parseTime(value)
	switch {
	case value == "":
		return
	case name == "client_max_body_size" && isSize:
		l.maxBody = units.Size(size)
	case name == "proxy_buffer_size" && isSize:
		if size > usualHeader {
			l.headerBuffer = units.Size(size)
		}
	case strings.HasSuffix(name, "_timeout") && isTime:
		l.idle = min(max(l.idle, wait, time.Second), longestIdle)
	default:
		field.Differs("the value of %s is neither a size nor a time as nginx writes it", name)
		return
	}
	l.tuned = field
}

// annotate sets an annotation on the Services of the rule.
func (l *location) annotate(field framework.Field, backend gatewayv1.HTTPBackendRef, name, value string) {
	l.AnnotateService(field, l.namespaceOf(backend), string(backend.Name), "headgate.io/"+name, value)
}

func (l *location) namespaceOf(backend gatewayv1.HTTPBackendRef) string {
	if backend.Namespace != nil {
		return string(*backend.Namespace)
	}
	return l.of.Namespace
}

// balance reads the settings of an upstream, which have the same names in annotations and in VirtualServers.
func (l *location) balance(backend gatewayv1.HTTPBackendRef, get func(name string) framework.Field) {
	if method := get("lb-method"); algorithm(method) != "" {
		l.annotate(method, backend, "load-balance", algorithm(method))
	} else if method.Exists() {
		method.Differs("a route cannot hash requests, so its pods take turns; to keep a client on one pod, write sessionPersistence, or sessionAffinity in the Service")
	}
	if fails := get("max-fails"); fails.Int() > 0 {
		l.annotate(fails, backend, "eject-failures", fails.Text())
	} else if fails.Exists() {
		l.annotate(fails, backend, "eject", "off")
	}
	if pause := get("fail-timeout"); pause.Text() != "" {
		l.annotate(pause, backend, "eject-time", timeText(pause))
	}
	if most := get("max-conns"); most.Int() > 0 {
		l.annotate(most, backend, "max-requests-per-peer", most.Text())
	}
}

// retry reads proxy_next_upstream. get takes the rest of a name. Both proxies try another pod after an error or a time-out anyway.
func (l *location) retry(get func(rest string) framework.Field) {
	on := get("")
	tries := get("-tries")
	var codes []int
	for word := range strings.FieldsSeq(on.Text()) {
		if code, err := strconv.Atoi(strings.TrimPrefix(word, "http_")); err == nil {
			codes = append(codes, code)
		} else if word != "error" && word != "timeout" && word != "invalid_header" {
			on.Differs("%s is not converted; a request whose connection fails is sent to another pod", word)
		}
	}
	if limit, _ := parseTime(get("-timeout").Text()); limit > 0 {
		get("-timeout").Differs("only the number of tries is limited")
	}
	const usualTries = 3 // nginx has no limit
	if n := tries.Int(); codes != nil || n > 0 {
		l.SetRetry(tries, cmp.Or(n, usualTries)-1, codes)
	}
}

// speak sets the protocol of a backend. Either field is missing unless it asks for TLS, or for gRPC.
func (l *location) speak(backend gatewayv1.HTTPBackendRef, tls, grpc framework.Field) {
	switch namespace, name, port := l.namespaceOf(backend), string(backend.Name), int(*backend.Port); {
	case tls.Exists():
		if l.AppProtocol(tls, namespace, name, port, "https"); grpc.Exists() {
			grpc.Differs("the backend gets HTTP/1.1 over TLS; for gRPC, give it a BackendTLSPolicy and the appProtocol kubernetes.io/h2c")
		}
	case grpc.Exists():
		l.AppProtocol(grpc, namespace, name, port, "kubernetes.io/h2c")
	}
}

// finish writes the block proxy.
func (l *location) finish() {
	proxy := framework.Map{}
	for key, value := range map[string]string{"maxBodySize": l.maxBody, "headerBuffer": l.headerBuffer} {
		if value != "" {
			proxy[key] = value
		}
	}
	if l.idle > 0 {
		proxy["idleTimeout"] = units.Duration(l.idle)
	}
	if len(proxy) > 0 {
		l.Policies = append(l.Policies, l.PolicyIn(l.of.Namespace, l.tuned, l.of.Name+"-proxy", framework.Map{"proxy": proxy}))
	}
}
