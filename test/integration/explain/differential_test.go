package explain

import (
	"context"
	"fmt"
	"strconv"
	"strings"
	"testing"

	"pgregory.net/rapid"

	"headgate/ops/explain"
	"headgate/test/kit/product"
)

// siteManifests returns Services and Ingresses that cover every kind of path rule, hostname and backend failure. It starts a backend
// for each working Service, which reports the Service's name in its responses.
func siteManifests(t *testing.T) string {
	t.Helper()
	var b strings.Builder
	for _, name := range []string{"root", "one", "two", "three", "any", "wild"} {
		b.WriteString(product.Service{Name: name}.At(startBackend(t, name)))
	}
	b.WriteString(`
---
apiVersion: v1
kind: Service
metadata: {name: empty}
spec: {ports: [{port: 80}]}
`)
	// The Service "empty" has no endpoints, and "nobody" does not exist.
	for _, site := range []struct{ name, annotations, tls, host, paths string }{
		{
			name: "plain", host: "plain.test",
			paths: "Prefix / root, Exact /exact one, Prefix /one one, Prefix /one/two two, Prefix /sla/sh/ three, Prefix /empty empty, " +
				"Prefix /missing nobody",
		},
		{name: "narrow", host: "narrow.test", paths: "Exact /only one, Prefix /a b two"},
		{
			name: "odd", host: "odd.test",
			paths: "Exact /%41 one, Prefix /é two, Exact /a%20b three, Prefix /;x one, Exact /.. two, Prefix /$uri three",
		},
		{
			name: "secure", host: "secure.test", tls: "secure.test",
			paths: "Prefix / root, Prefix /sub/ one, Exact /.well-known/acme-challenge/x two",
		},
		{name: "forced", host: "forced.test", annotations: `force-ssl-redirect: "true"`, paths: "Prefix / two"},
		{name: "kept", host: "kept.test", tls: "kept.test", annotations: `ssl-redirect: "false"`, paths: "Prefix / three"},
		{
			name: "regex", host: "regex.test", annotations: `use-regex: "true"`,
			paths: `ImplementationSpecific /v[0-9]+/x one, ImplementationSpecific /(a+)+$ two, ImplementationSpecific /.*\.php three`,
		},
		{
			name: "rewrite", host: "rewrite.test", annotations: `rewrite-target: /new/$2?from=$1&page=2`,
			paths: `ImplementationSpecific /(old)/(.*) one, ImplementationSpecific /(.*) two`,
		},
		{name: "fixed", host: "fixed.test", annotations: `rewrite-target: "/fixed path"`, paths: "Prefix /any one"},
		{name: "wild", host: "*.wild.test", paths: "Prefix / wild"},
	} {
		b.WriteString(ingressYAML(site.name, site.annotations, site.tls, site.host, site.paths))
	}
	return b.String()
}

func ingressYAML(name, annotations, tlsHost, host, paths string) string {
	var b strings.Builder
	fmt.Fprintf(&b, "---\napiVersion: networking.k8s.io/v1\nkind: Ingress\nmetadata:\n  name: %s\n  annotations:\n"+
		"    kubernetes.io/ingress.class: headgate\n", name)
	if annotations != "" {
		fmt.Fprintf(&b, "    nginx.ingress.kubernetes.io/%s\n", annotations)
	}
	b.WriteString("spec:\n")
	if tlsHost != "" {
		fmt.Fprintf(&b, "  tls: [{hosts: [%q]}]\n", tlsHost)
	}
	fmt.Fprintf(&b, "  rules:\n  - host: %q\n    http:\n      paths:\n", host)
	for p := range strings.SplitSeq(paths, ", ") {
		pathType, rest, _ := strings.Cut(p, " ")
		lastSpace := strings.LastIndexByte(rest, ' ') // the path itself may contain a space
		fmt.Fprintf(&b, "      - {path: %q, pathType: %s, backend: {service: {name: %s, port: {number: 80}}}}\n",
			rest[:lastSpace], pathType, rest[lastSpace+1:])
	}
	return b.String()
}

const catchAll = `
---
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata: {name: any, annotations: {kubernetes.io/ingress.class: headgate}}
spec:
  rules:
  - http:
      paths: [{path: /any, pathType: Prefix, backend: {service: {name: any, port: {number: 80}}}}]
`

var (
	hosts = []string{
		"plain.test", "narrow.test", "odd.test", "secure.test", "forced.test", "kept.test", "regex.test",
		"rewrite.test", "fixed.test", "a.wild.test", "a.b.wild.test", "wild.test", "nobody.test",
	}
	segments = []string{
		"exact", "one", "two", "sla", "sh", "empty", "missing", "only", "v1", "x", "v12", "b.php", "old", "new", "any", "sub", ".well-known",
		"acme-challenge",
	}
	oddSegments = []string{
		"a%20b", "%41", "A", "é", "%C3%A9", ";x", "..", ".", "%2e%2e", "%2E", "%2f", "%2F..", "", "$uri", "aaaaaaaaaaaaaaaaaaaaaaaaaaaaaa!",
		"B.PHP", "%3f", "%23", "\\", "\"", "<x>", "|", "{}", "%25", "%252e%252e", "~", "+", "a=b", strings.Repeat("long", 32),
	}
	badSegments = []string{"a b", "%00", "%", "%zz"}
	queries     = []string{"", "?", "?a=b", "??", "?a=%zz", "?/../x", "#frag", "?x#y", "?é", "?a=b&c;d"}
	oddHeaders  = []string{
		"X-Forwarded-Proto: https", "X-Forwarded-Proto: http", "X-Forwarded-Proto: odd", "X-Forwarded-Host: other.test",
		"X-Forwarded-Host: a b", "X-Forwarded-Host: one.test, two.test", "X-Forwarded-For: 1.2.3.4", "Host: second.test",
		"X-Headgate-Explain: {}", "X-Headgate-Sent: {}", "Upgrade: websocket", "X_Under: score", "Bad Header: x", ": empty",
		"Expect: 100-continue",
		"Cookie: " + strings.Repeat("c", 18_000),
	}
)

// About one in oddOneIn calls picks from odd.
func drawMostlyUsual(rt *rapid.T, label string, oddOneIn int, usual, odd []string) string {
	candidates := usual
	if rapid.IntRange(1, oddOneIn).Draw(rt, label+" is odd") == oddOneIn {
		candidates = odd
	}
	return rapid.SampledFrom(candidates).Draw(rt, label)
}

func drawRequest(rt *rapid.T, overTLS bool) request {
	host := rapid.SampledFrom(hosts).Draw(rt, "host")
	r := request{
		tls: overTLS, sni: host,
		method: drawMostlyUsual(rt, "method", 10, []string{"GET", "HEAD", "POST", "PUT", "PATCH", "DELETE", "OPTIONS", "PURGE"},
			[]string{"TRACE", "CONNECT", "get", "G@T"}),
		target: drawTarget(rt, host),
	}
	r.header = append(r.header, "Host: "+drawHostHeader(rt, host))
	length := drawMostlyUsual(rt, "length", 6, []string{""}, []string{"0", "5", "2000000", "300000000", "x"})
	if length != "" {
		r.header = append(r.header, "Content-Length: "+length)
	}
	// The length of 300 MB is only announced. The request does not carry such a body.
	if n, err := strconv.Atoi(length); err == nil && n <= 2_000_000 {
		r.body = strings.Repeat("b", n)
	}
	if odd := drawMostlyUsual(rt, "header", 3, []string{""}, oddHeaders); odd != "" {
		r.header = append(r.header, odd)
	}
	return r
}

func drawTarget(rt *rapid.T, host string) string {
	path := "/"
	for i := range rapid.IntRange(0, 4).Draw(rt, "segments") {
		if i > 0 {
			path += "/"
		}
		// Two thirds of the segments are usual ones. The others come from oddSegments plus one extra candidate, possiblyBad, which is invalid
		// a quarter of the time. So only about 1 segment in 360 is invalid. They must be rare, because one spoils the whole request.
		possiblyBad := drawMostlyUsual(rt, "bad segment", 4, oddSegments, badSegments)
		path += drawMostlyUsual(rt, "segment", 3, segments, append(oddSegments, possiblyBad))
	}
	path += drawMostlyUsual(rt, "query", 20, queries, []string{"?a b"})
	switch rapid.IntRange(0, 19).Draw(rt, "form") {
	case 0:
		return "http://" + host + path
	case 1:
		return "https://plain.test" + path
	case 2:
		return "*"
	case 3:
		return strings.TrimPrefix(path, "/") + "x"
	case 4:
		return "HTTP://PLAIN.test:99" + path
	}
	return path
}

func drawHostHeader(rt *rapid.T, host string) string {
	switch rapid.IntRange(0, 15).Draw(rt, "spelling") {
	case 0:
		return strings.ToUpper(host)
	case 1:
		return host + "."
	case 2:
		return host + ":8080"
	case 3:
		return rapid.SampledFrom(
			[]string{"", "127.0.0.1", "[::1]:80", "a b", "a/b", "a..b", "-", "*.wild.test", ".wild.test", "é.test", "x@plain.test",
				"plain.test:", "plain.test:x", strings.Repeat("a", 300), "plain.test\t"}).Draw(rt, "odd host")
	}
	return host
}

// In the case "trusted", the gateway believes the client's X-Forwarded-* headers, because 127.0.0.1 is a trusted proxy. In the case
// "untrusted", only other addresses are trusted proxies.
func TestExplainMatchesRealResponses(t *testing.T) {
	outcomeCounts := map[string]int{}
	for _, c := range []struct{ name, extraManifests, settings string }{
		{name: "plain"},
		{name: "trusted", extraManifests: catchAll, settings: "useForwardedHeaders: true\ntrustedProxies: [127.0.0.0/8]\nmaxBodySize: 20MiB\n"},
		{name: "untrusted", settings: "useForwardedHeaders: true\ntrustedProxies: [10.0.0.0/8]\n"},
	} {
		t.Run(c.name, func(t *testing.T) {
			g := startGateway(t, siteManifests(t)+c.extraManifests, c.settings)
			for _, overTLS := range []bool{false, true} {
				t.Run(fmt.Sprintf("tls=%t", overTLS), func(t *testing.T) {
					rapid.Check(t, func(rt *rapid.T) {
						// rapid runs this function 100 times. That is too few for the rarest outcome (1 request in 220), so send 6 requests per run.
						for range 6 {
							outcomeCounts[g.compare(rt, t.Context(), drawRequest(rt, overTLS))]++
						}
					})
				})
			}
		})
	}
	t.Logf("outcomes: %v", outcomeCounts)
	// The random requests must have covered each kind of outcome. The capitalized names are the reasons of failures.
	for _, kind := range []string{
		"backend", "rewritten", "redirect", "Refused", "HostNotFound", "PathNotFound", "RouteUnavailable", "NoEndpoints", "BodyTooLarge",
	} {
		if outcomeCounts[kind] == 0 {
			t.Errorf("no request was made whose outcome is %s: the generator tests less than it should", kind)
		}
	}
}

type tester interface {
	Fatalf(format string, args ...any)
}

//nolint:revive // context-as-argument: test helpers take t first
func (g *gateway) compare(t tester, ctx context.Context, r request) string {
	actual, err := g.send(ctx, r)
	if err != nil {
		t.Fatalf("%s: the gateway: %v", r, err)
	}
	explanation, err := g.explain(ctx, r)
	if err != nil {
		t.Fatalf("%s: explain: %v", r, err)
	}
	predicted := observedResponse{status: explanation.Status, location: explanation.Location}
	if explanation.Certificate != nil {
		predicted.subject = explanation.Certificate.Subject
	}
	if explanation.Outcome == explain.Backend {
		predicted.status = 200                                 // the test's backends always respond with 200
		name := strings.Split(explanation.Upstream.ID, "/")[1] // the ID is "namespace/service/port"
		predicted.backend = &receivedRequest{Name: name, Method: explanation.Sent.Method, URI: explanation.Sent.URI, Host: explanation.Sent.Host}
	}
	if predicted.String() != actual.String() {
		t.Fatalf("%s:\nexplain says %s\nand it is    %s\n%+v", r, predicted, actual, explanation)
	}
	if explanation.Outcome == explain.Failure && explanation.Reason == explain.Unexplained {
		t.Fatalf("%s: no reason for %d", r, explanation.Status)
	}
	switch {
	case explanation.Outcome == explain.Failure:
		return string(explanation.Reason)
	case explanation.Sent != nil && explanation.Sent.Rewritten:
		return "rewritten"
	}
	return string(explanation.Outcome)
}
