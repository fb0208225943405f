package compare

import (
	"bytes"
	"compress/gzip"
	"slices"
	"strconv"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"

	"headgate/sync/source/manifests"
	"headgate/test/kit/growth"
)

const testManifests = `
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata:
  name: web
  namespace: shop
  annotations: {nginx.ingress.kubernetes.io/from-to-www-redirect: "true"}
spec:
  ingressClassName: nginx
  tls: [{hosts: [shop.test, spare.test]}]
  rules:
    - host: shop.test
      http: {paths: [{path: /cart, pathType: Exact, backend: {service: {name: web, port: {name: http}}}}]}
---
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata: {name: api, namespace: shop}
spec:
  rules:
    - host: "*.api.test"
      http: {paths: [{path: "/v1(/|$)(.*)", pathType: ImplementationSpecific, backend: {service: {name: api, port: {number: 80}}}}]}
    - http: {paths: [{path: /café, pathType: Prefix, backend: {service: {name: cafe, port: {number: 80}}}}]}
---
apiVersion: gateway.networking.k8s.io/v1
kind: Gateway
metadata: {name: edge, namespace: blog}
spec:
  gatewayClassName: envoy
  listeners: [{name: a, port: 80, protocol: HTTP, hostname: blog.test}, {name: b, port: 80, protocol: HTTP, hostname: other.test}]
---
apiVersion: gateway.networking.k8s.io/v1
kind: HTTPRoute
metadata: {name: posts, namespace: blog}
spec:
  parentRefs: [{name: edge, sectionName: a}]
  rules:
    - matches:
        - path: {type: Exact, value: /feed}
          headers: [{name: x-beta, value: "yes"}]
          queryParams: [{name: page, type: RegularExpression, value: '\d+'}]
        - {path: {type: Exact, value: /new}, method: POST}
      backendRefs: [{name: posts, port: 80}]
`

func newTestPlan(p Plan, text string) *Plan {
	p.AnnotationPrefix = "nginx.ingress.kubernetes.io"
	if p.Methods == nil {
		p.Methods = []string{"GET", "HEAD"}
	}
	p.AddObjects(manifests.Decode("objects.yaml", []byte(text)))
	return &p
}

// describePlan returns one line for each planned HTTPS request, followed by the plan's notes. A line has the method, the host and path, and
// the object from which the request was derived, for example "GET shop.test/cart Ingress shop/web". If the request has the header X-Beta,
// its value comes before the object.
func describePlan(p *Plan) (lines []string) {
	for _, r := range p.requests.Values() {
		if r.scheme == schemeHTTPS {
			line := r.method + " " + r.host + r.target + " " + r.header.Get("X-Beta") + " " + r.object
			lines = append(lines, strings.Join(strings.Fields(line), " ")) // removes the extra spaces that empty parts leave
		}
	}
	return append(lines, p.Notes()...)
}

// A plan requests each path of each host, one path below each prefix, and the root of each host.
func TestFromObjects(t *testing.T) {
	const (
		postSkippedNote = "HTTPRoute blog/posts: its matches for the method POST are not compared; " +
			"add that method to --methods to compare them"
		classlessSkippedNote = "Ingresses that are compared only if you add --class=-: 1"
		nginxSkippedNote     = "Ingresses that are compared only if you add --class=nginx: 1"
	)
	for name, c := range map[string]struct {
		plan Plan
		want []string
	}{
		// www.shop.test comes from the annotation from-to-www-redirect, and spare.test from spec.tls.
		"by class": {Plan{Classes: []string{"nginx"}}, []string{
			"GET shop.test/cart Ingress shop/web", "GET www.shop.test/cart Ingress shop/web", "GET spare.test/ Ingress shop/web",
			"GET shop.test/ Ingress shop/web", "GET www.shop.test/ Ingress shop/web", classlessSkippedNote,
		}},
		// The class "-" selects the Ingress without a class. The word "headgate-compare" fills the wildcard of *.api.test, and the rule without a
		// host gets the host headgate-compare.invalid. Paths such as /v1/x are samples of the regular expression.
		"wildcards and regular expressions": {Plan{Classes: []string{"-"}}, []string{
			"GET headgate-compare.api.test/v1/ Ingress shop/api", "GET headgate-compare.api.test/v1/x Ingress shop/api",
			"GET headgate-compare.api.test/v1 Ingress shop/api",
			"GET headgate-compare.invalid/caf%C3%A9 Ingress shop/api", "GET headgate-compare.invalid/caf%C3%A9/headgate-compare Ingress shop/api",
			"GET headgate-compare.api.test/ Ingress shop/api", "GET headgate-compare.invalid/ Ingress shop/api", nginxSkippedNote,
		}},
		"by host": {Plan{Hosts: []string{"eu.api.test"}, Methods: []string{"HEAD"}}, []string{
			"HEAD eu.api.test/v1/ Ingress shop/api", "HEAD eu.api.test/v1/x Ingress shop/api", "HEAD eu.api.test/v1 Ingress shop/api",
			"HEAD eu.api.test/ Ingress shop/api",
		}},
		// The request has the query parameter and the header (X-Beta: yes) that the route's first match requires.
		"a route": {
			Plan{Classes: []string{"envoy"}},
			[]string{
				"GET blog.test/feed?page=1 yes HTTPRoute blog/posts", "GET blog.test/ HTTPRoute blog/posts", classlessSkippedNote,
				nginxSkippedNote, postSkippedNote,
			},
		},
		"other methods": {Plan{Hosts: []string{"blog.test"}, Methods: []string{"POST"}}, []string{
			"POST blog.test/feed?page=1 yes HTTPRoute blog/posts", "POST blog.test/new HTTPRoute blog/posts", "POST blog.test/ HTTPRoute blog/posts",
		}},
	} {
		p := newTestPlan(c.plan, testManifests)
		p.FromObjects()
		if diff := cmp.Diff(c.want, describePlan(p)); diff != "" {
			t.Errorf("%s (-want +got):\n%s", name, diff)
		}
	}
}

// If a line has no host, the plan infers it from --host, from the upstream name in brackets, or from the path.
func TestFromLog(t *testing.T) {
	logLine := func(request, extraFields string) string {
		return `198.51.100.7 - - [26/Dec/2026:10:00:00 +0000] "` + request + ` HTTP/1.1" 200 5 "-" "curl/8"` + extraFields + "\n"
	}
	const unknownHostNote = "log: lines left out because their host is unknown (give --host, or the objects): 1"
	shopOnly := Plan{Hosts: []string{"shop.test"}}
	for name, c := range map[string]struct {
		plan Plan
		log  string
		want []string
	}{
		// The upstream "shop-web-http" is the port http of the Service shop/web, so the request belongs to the hosts of the Ingress web.
		"ingress-nginx": {
			Plan{}, "[pod/controller-1/controller] " + logLine("GET /cart?id=1", " 80 0.002 [shop-web-http] [] 10.244.0.5:80 5 0.002 200 ab12"),
			[]string{"GET shop.test/cart?id=1 Ingress shop/web", "GET www.shop.test/cart?id=1 Ingress shop/web"},
		},
		"wrapped by Docker": {
			Plan{}, `{"stream":"stdout","log":` + strconv.Quote(logLine("GET /v1", " 80 0.002 [shop-api-80] [] - - - - ab12")) + "}",
			[]string{"GET headgate-compare.api.test/v1 Ingress shop/api"},
		},
		"an unknown upstream": {Plan{}, logLine("GET /cart", " 80 0.002 [upstream-default-backend] [] - - - - ab12"), []string{unknownHostNote}},
		"headgate": {Plan{}, logLine("HEAD /v1/users", " 80 0.002 [shop/api/80#1f] [] 10.244.0.5:80 5 0.002 200 ab12"),
			[]string{"HEAD headgate-compare.api.test/v1/users Ingress shop/api"}},
		// The second line is for plain HTTP, which describePlan does not list.
		"headgate's JSON": {Plan{}, `{"scheme":"https","method":"GET","host":"shop.test","path":"/cart","status":200}` + "\n" +
			`{"scheme":"http","method":"GET","host":"shop.test","path":"/plain"}`, []string{"GET shop.test/cart Ingress shop/web"}},
		"ingress-nginx's JSON": {
			Plan{}, `{"vhost":"a.test:443","path":"/a b","request_query":"q=1","method":"GET"}`, []string{"GET a.test/a%20b?q=1"},
		},
		"combined with --host": {shopOnly, logLine(`GET /caf\xC3\xA9`, ""), []string{"GET shop.test/caf%C3%A9"}},
		"combined with its host": {
			shopOnly, "shop.test:443 " + logLine("GET /a", "") + "b.test " + logLine("GET /b", ""), []string{"GET shop.test/a"},
		},
		// The line names neither a host nor an upstream, but only *.api.test has the path /v1.
		"a path of one host": {Plan{}, logLine("GET /v1", ""), []string{"GET headgate-compare.api.test/v1 Ingress shop/api"}},
		// Both shop.test and www.shop.test have the path /cart, so the host is ambiguous.
		"a path of several hosts": {Plan{}, logLine("GET /cart?token=1", ""), []string{unknownHostNote}},
		"the absolute form":       {Plan{}, logLine("GET https://b.test:8443/x?y=1", ""), []string{"GET b.test/x?y=1"}},
		// Lines that differ only in their query values give one request.
		"only other query values": {
			shopOnly, logLine("GET /?a=1", "") + logLine("GET /?a=2", "") + logLine("GET /?b=1", ""),
			[]string{"GET shop.test/?a=1", "GET shop.test/?b=1"},
		},
		// MaxFromLog counts requests, not lines. The first line uses up both, because it is planned once for HTTP and once for HTTPS.
		"more than --max-requests": {
			Plan{Hosts: shopOnly.Hosts, MaxFromLog: 2}, logLine("GET /a", "") + logLine("GET /b", ""),
			[]string{"GET shop.test/a", "log: lines left out because of --max-requests: 1"},
		},
		// The two lines in an unknown format are the controller's own message, and the bytes of a TLS handshake. The empty line is not counted.
		"other lines": {
			shopOnly, logLine("DELETE /a", "") + "I1226 10:00:00 controller.go:1] reloading {\n\n" + logLine(`\x16\x03`, ""), []string{
				"log: lines left out because their method is not listed in --methods: 1",
				"log: lines left out because they are not requests in a known format: 2",
			},
		},
	} {
		var gzipped bytes.Buffer
		w := gzip.NewWriter(&gzipped)
		if _, err := w.Write([]byte(c.log)); err != nil || w.Close() != nil {
			t.Fatal(err)
		}
		for _, log := range []string{c.log, gzipped.String()} {
			p := newTestPlan(c.plan, testManifests)
			if err := p.FromLog("log", strings.NewReader(log)); err != nil {
				t.Fatal(err)
			}
			if diff := cmp.Diff(c.want, describePlan(p)); diff != "" {
				t.Errorf("%s (-want +got):\n%s", name, diff)
			}
		}
	}
}

func TestSamples(t *testing.T) {
	for pattern, want := range map[string][]string{
		`/(shop|blog)/[0-9]{2,}$`: {"/shop/11", "/blog/11"},
		`/(?!admin(/|$))(.+)`:     {"/x"}, // the lookahead is ignored, and "x" stands for any character
		`(?i)/Files/?`:            {"/files", "/files/"},
		`/[^/]+\.(css|js)`:        {"/x.css", "/x.js"},
		`/(a)\1`:                  nil,   // backreferences are not supported
		`/(?!`:                    {"/"}, // a lookahead is removed, even if it is not closed
	} {
		if got := samples(pattern); !slices.Equal(got, want) {
			t.Errorf("%s: %q, want %q", pattern, got, want)
		}
	}
}

// Port 0 means that the scheme is not used, and an empty Address means that the input must be rejected.
func TestParseAddress(t *testing.T) {
	for text, want := range map[string]Address{
		"192.0.2.10":        {"192.0.2.10", 80, 443},
		"Node1:30080,30443": {"node1", 30080, 30443},
		"2001:db8::1":       {"2001:db8::1", 80, 443},
		"[::1]":             {"::1", 80, 443},
		"[::1]:1,2":         {"::1", 1, 2},
		"a:8080":            {"a", 8080, 0},
		"a:443":             {"a", 0, 443},
		"http://a/":         {"a", 80, 0},
		"https://a":         {"a", 0, 443},
		"https://a:8443":    {"a", 0, 8443},

		"": {}, "a:": {}, "a:0": {}, "a:70000": {}, "a:1,2,3": {}, "https://a:1,2": {}, "ftp://a": {}, "http://a/b": {}, "user@a": {},
	} {
		got, err := ParseAddress(text)
		gotError := err != nil
		wantError := want == Address{}
		if got != want || gotError != wantError {
			t.Errorf("%q: %v, %v; want %v", text, got, err, want)
		}
	}
}

func TestPlanningManyRulesOfOneHostTakesLinearTime(t *testing.T) {
	growth.ExpectLinear(t, 16_000, func(size int) func() {
		p := Plan{Methods: []string{"GET"}}
		for i := range size {
			// Each rule gets a note, because its method is not compared.
			p.addRule(rule{object: "HTTPRoute shop/" + strconv.Itoa(i), host: "shop.test", path: "/" + strconv.Itoa(i), method: "POST"})
		}
		return p.FromObjects
	})
}
