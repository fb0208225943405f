package acceptance

import (
	"fmt"
	"slices"
	"strings"
	"testing"

	"headgate/test/kit/httpclient"
)

func (g *gateway) awaitProblem(ingress, reason, text string) {
	g.t.Helper()
	g.await(ingress+" has the problem "+reason+": "+text, func() bool {
		return slices.ContainsFunc(g.problemsOf(ingress), func(p problem) bool { return p.reason == reason && strings.Contains(p.message, text) })
	})
}

func (g *gateway) explainSays(url, want string) {
	g.t.Helper()
	out, err := g.Command("explain", "-o", "json", url).CombinedOutput()
	if !strings.Contains(string(out), want) {
		g.t.Errorf("explain %s lacks %q (%v):\n%s", url, want, err, out)
	}
}

func canaryIngress(host, service string, pairs ...string) string {
	return ingress(host+"-"+service, host+".test", "/", "Prefix", service, created("2020-01-01T00:00:00Z"),
		annotations(append(pairs, "canary", "true")...))
}

// The tolerance of 10 percentage points is over six standard deviations. A single expected backend must get every request.
func (g *gateway) expectTrafficSplit(host string, wantPercent map[string]int, header ...string) {
	g.t.Helper()
	requests, tolerance := 1000, 10
	if len(wantPercent) == 1 {
		requests, tolerance = 50, 0
	}
	got := map[string]int{}
	for range requests {
		response := g.mustRequest(httpclient.Request{URL: "http://" + host + ".test/", Header: header})
		backend := response.Echo.Name
		got[backend]++
	}
	for name, percent := range wantPercent {
		deviation := 100*got[name]/requests - percent
		outOfTolerance := deviation > tolerance || deviation < -tolerance
		if outOfTolerance || len(got) != len(wantPercent) {
			g.t.Fatalf("%s %q: got %v of %d requests, want %v percent", host, header, got, requests, wantPercent)
		}
	}
}

// The main Ingresses lead to the Service "main", and the canaries to "new" and "next".
func TestCanaries(t *testing.T) {
	t.Parallel()
	g := startGateway(t, "")
	metricsAddress := g.Metrics
	services := join(g.service("main"), g.service("new"), g.service("next"),
		"apiVersion: v1\nkind: Service\nmetadata: {name: empty}\nspec: {ports: [{port: 80}]}")
	mainIngress := func(host string, pairs ...string) string {
		return ingress(host, host+".test", "/", "Prefix", "main", annotations(pairs...))
	}
	g.subtest("K01 K02 header and cookie", func(*testing.T) {
		g.apply(join(services,
			mainIngress("a"), canaryIngress("a", "new", "canary-by-header", "X-Try", "canary-by-cookie", "Try"),
			mainIngress("b"),
			canaryIngress("b", "new", "canary-by-header", "X", "canary-by-header-value", "DoCanary", "canary-by-header-pattern", "."),
			mainIngress("c"), canaryIngress("c", "new", "canary-by-header", "X", "canary-by-header-pattern", "^be(?!e)"),
			canaryIngress("c", "next", "canary-weight", "100"),
			mainIngress("d"), canaryIngress("d", "new", "canary-by-header", "X", "canary-by-cookie", "c", "canary-weight", "100")))
		// Each case is {host, expected backend, request headers...}.
		for _, c := range [][]string{
			{"a", "new", "X-Try: always"}, {"a", "main", "X-Try: never"}, {"a", "main", "X-Try: other"}, {"a", "main"},
			{"a", "new", "X-Try: other", "Cookie: x=1; Try=always"}, {"a", "main", "X-Try: never", "Cookie: Try=always"},
			// With canary-by-header-value, only that value counts. "always" and the pattern are then ignored.
			{"b", "new", "X: DoCanary"}, {"b", "main", "X: always"}, {"b", "main", "X: never"},
			// The pattern is case-sensitive. A request that does not match it goes to the second canary, which has the weight 100.
			{"c", "new", "X: beta"}, {"c", "next", "X: bee"}, {"c", "next", "X: Beta"},
			// "never" in the header or the cookie overrides the weight 100.
			{"d", "new"}, {"d", "main", "X: never"}, {"d", "main", "Cookie: c=never"},
		} {
			host, wantBackend, requestHeaders := c[0], c[1], c[2:]
			g.expectResponse("http://"+host+".test/", "200 "+wantBackend, requestHeaders...)
		}
		g.explainSays("http://d.test/", "gets this request by chance")
	})
	g.subtest("I06 only a canary may repeat a path", func(*testing.T) {
		// There is no admission webhook to reject the duplicate Ingress, so it gets a problem instead.
		g.apply(join(services, mainIngress("a"), canaryIngress("a", "new", "canary-by-header", "X"),
			ingress("copy", "a.test", "/", "Prefix", "next", created("2099-01-01T00:00:00Z"))))
		g.awaitProblem("copy", "PathConflict", "belongs to Ingress default/a")
		g.expectResponse("http://a.test/", "200 main")
		g.expectResponse("http://a.test/", "200 new", "X: always")
	})
	g.subtest("K05 weights", func(*testing.T) {
		g.apply(join(services,
			mainIngress("a"), canaryIngress("a", "new", "canary-weight", "0"), mainIngress("b"), canaryIngress("b", "new", "canary-weight", "100"),
			mainIngress("c"), canaryIngress("c", "new", "canary-weight", "100", "canary-weight-total", "200"),
			canaryIngress("c", "next", "canary-weight", "25"),
			mainIngress("d"), canaryIngress("d", "new", "canary-weight", "100"), canaryIngress("d", "next", "canary-weight", "100")))
		g.expectTrafficSplit("a", map[string]int{"main": 100})
		g.expectTrafficSplit("b", map[string]int{"new": 100})
		g.expectTrafficSplit("c", map[string]int{"new": 50, "next": 25, "main": 25})
		g.expectTrafficSplit("d", map[string]int{"new": 50, "next": 50}) // weights that add up to more than 100% are scaled down
		g.await("requests are counted for the canary", func() bool {
			_, series := scrape(g.t, metricsAddress)
			return series["headgate_proxy_requests_total host=b.test ingress=default/b-new kind=Ingress method=GET namespace=default port=80 "+
				"service=new status=200"] >= 50 // the requests that expectTrafficSplit has sent to b.test
		})
	})
	g.subtest("a path with the same Service on both Ingresses has no canary", func(t *testing.T) {
		g.apply(join(services, mainIngress("same"), canaryIngress("same", "main", "canary-weight", "100"),
			mainIngress("pin"), canaryIngress("pin", "main", "canary-by-header", "X"), canaryIngress("pin", "new", "canary-weight", "100")))
		g.expectTrafficSplit("same", map[string]int{"main": 100})
		g.await("the requests are counted for the main Ingress", func() bool {
			_, series := scrape(t, metricsAddress)
			return series["headgate_proxy_requests_total host=same.test ingress=default/same kind=Ingress method=GET namespace=default port=80 "+
				"service=main status=200"] >= 50
		})
		g.expectResponse("http://pin.test/", "200 new")
		g.expectResponse("http://pin.test/", "200 main", "X: always")
	})
	g.subtest("K06 a canary that cannot be used costs only itself", func(*testing.T) {
		// The canary of "alone" has no main Ingress. The others have a Service without endpoints, a missing Service, and an invalid regex.
		g.apply(join(services, canaryIngress("alone", "new", "canary-weight", "100"),
			mainIngress("a"), canaryIngress("a", "empty", "canary-weight", "100"), mainIngress("b"),
			canaryIngress("b", "missing", "canary-weight", "100"),
			mainIngress("e"), canaryIngress("e", "new", "canary-weight", "100", "canary-by-header", "X", "canary-by-header-pattern", "(")))
		g.expectResponse("http://alone.test/", "404")
		for _, host := range []string{"a", "b", "e"} {
			g.expectResponse("http://"+host+".test/", "200 main")
		}
		g.awaitProblem("alone-new", "CanaryUnmatched", "gets no requests")
		g.awaitProblem("e-new", "InvalidRegex", "the canary gets no requests")
	})
	g.subtest("the settings of the main Ingress apply", func(t *testing.T) {
		g.apply(join(services,
			mainIngress("a", "allowlist-source-range", "192.0.2.0/24"),
			canaryIngress("a", "new", "canary-weight", "100", "allowlist-source-range", "0.0.0.0/0"),
			mainIngress("b", "rewrite-target", "/main", "server-alias", "alias.test", "default-backend", "next"),
			canaryIngress("b", "new", "canary-weight", "100", "rewrite-target", "/canary")))
		g.expectResponse("http://a.test/", "403")
		g.expectResponse("http://alias.test/", "200 new")
		if uri := g.expectResponse("http://b.test/x", "200 new").Echo.URI; uri != "/main" {
			t.Errorf("the canary got %s", uri)
		}
	})
	// A cookie that only the canary sets would draw every client to it in the end, whatever its weight.
	g.subtest("only the canary asks for sticky sessions", func(t *testing.T) {
		g.apply(join(services, mainIngress("a"), canaryIngress("a", "new", "canary-by-header", "X", "affinity", "cookie")))
		if cookie := g.expectResponse("http://a.test/", "200 new", "X: always").Header.Get("Set-Cookie"); cookie != "" {
			t.Errorf("the canary sets the cookie %s", cookie)
		}
		g.expectContains(fmt.Sprint(g.Status(t).Problems), "session affinity on a canary has no effect")
	})
	for _, mode := range []string{"balanced", "persistent"} {
		g.subtest("sticky sessions, "+mode, func(t *testing.T) {
			sticky := join(services, mainIngress("a", "affinity", "cookie", "affinity-mode", mode, "session-cookie-name", "route"))
			fetchSessionCookie := func(backend string, header ...string) string {
				response := g.expectResponse("http://a.test/", "200 "+backend, header...)
				cookie, _, _ := strings.Cut(response.Header.Get("Set-Cookie"), ";")
				return cookie
			}
			g.apply(join(sticky, canaryIngress("a", "new", "canary-weight", "50", "canary-by-header", "X")))
			mainCookie, canaryCookie := "Cookie: "+fetchSessionCookie("main", "X: never"), "Cookie: "+fetchSessionCookie("new", "X: always")
			// An existing session takes precedence over the canary's header and weight.
			g.expectTrafficSplit("a", map[string]int{"main": 100}, mainCookie, "X: always")
			g.expectTrafficSplit("a", map[string]int{"new": 100}, canaryCookie)
			if again := fetchSessionCookie("new", canaryCookie); again != "" {
				t.Errorf("the canary does not recognise its cookie and sets %s", again)
			}
			// With "legacy", the canary has no affinity. It sets no cookie, and its old cookie leads to a new session on the main backend.
			g.apply(join(sticky, canaryIngress("a", "new", "canary-by-header", "X", "affinity-canary-behavior", "legacy")))
			if fetchSessionCookie("new", "X: always") != "" || fetchSessionCookie("main", canaryCookie) == "" {
				t.Error("with legacy, only the main backend must begin sessions")
			}
		})
	}
}
