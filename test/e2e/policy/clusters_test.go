package policy_test

import (
	"net/http"
	"strings"
	"sync/atomic"
	"testing"

	"headgate/test/kit/product"
)

// clusterSettings puts the gateway in front of two clusters. The home cluster blue, which supplies the routes, is the test's folder of
// manifests. Green is unreachable, so it has no endpoints.
const clusterSettings = cacheSettings + `
clusters: [{name: blue, home: true}, {name: green, kubeconfig: /nonexistent/green, namespaces: ["*"]}]
clusterTestNetworks: [127.0.0.1/32]
upstreamKeepAlive: {timeout: 5s}`

// A client in clusterTestNetworks can send a test request to a specific cluster with these headers.
const toBlue, toGreen = "Headgate-Cluster: blue", "Headgate-Cluster: green"

func TestSeveralClusters(t *testing.T) {
	t.Parallel()
	d := newDaemon(t, clusterSettings)
	d.Start()
	t.Run("the response cache", func(t *testing.T) { clusterHeaderSkipsTheCache(d.site(t)) })
	t.Run("authentication", func(t *testing.T) { clusterHeaderSkipsNoCheck(d.site(t)) })
	t.Run("failed test requests", func(t *testing.T) { clusterHeaderEjectsNoEndpoint(d.site(t)) })
	t.Run("a Service that stays home", func(t *testing.T) { explainSaysWhyAServiceStaysHome(d.site(t)) })
	t.Run("a shift", func(t *testing.T) { clusterDrainsAfterAShift(d.site(t)) })
}

func clusterHeaderSkipsTheCache(s *site) {
	s.backend("web", &cacheOrigin{})
	s.policy("cached", "cache: {ttl: 1h}")
	s.ingress("web", "/", "cached")
	c := cacheClient{site: s, base: "http://" + s.host}
	s.await(get(c.base+"/ready"), "200")
	c.gets("BYPASS", "/", toBlue)
	stored := c.stores("/")
	c.gets("BYPASS", "/", toBlue)
	s.expect(get(c.base+"/", toGreen), "503")
	c.via = s.transport("127.0.0.2")
	if got := c.gets("HIT", "/", toGreen); got != stored {
		s.t.Errorf("a client outside the test networks got %q, want %q", got, stored)
	}
}

// A test request must still pass authentication, and does not use the cache of authentication decisions.
func clusterHeaderSkipsNoCheck(s *site) {
	var asked atomic.Int32
	s.backend("auth", http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		asked.Add(1)
		if r.Header.Get("X-Badge") == "" {
			w.WriteHeader(http.StatusUnauthorized)
		}
	}))
	s.ingress("web", "/", "", "auth-url", "http://auth."+s.namespace+".svc/", "auth-cache-key", "$http_x_badge")
	url := "http://" + s.host + "/"
	s.await(get(url, toBlue), "401")
	s.expect(get(url, toGreen), "401")
	asked.Store(0)
	for range 3 {
		s.expect(get(url, "X-Badge: 1"), "web")
		s.expect(get(url, "X-Badge: 1", toBlue), "web")
	}
	if got := asked.Load(); got != 4 {
		s.t.Errorf("the server was asked %d times, want once for the plain requests and once for each of the three tests", got)
	}
}

// Administrators send test requests to clusters that do not work yet. Those failures must not eject endpoints from load balancing, or
// the cluster would miss its share of the traffic after it is repaired.
func clusterHeaderEjectsNoEndpoint(s *site) {
	s.backend("web", http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.URL.Path == "/broken" {
			panic(http.ErrAbortHandler)
		}
		w.Header().Set("Connection", "close")
	}))
	s.ingress("web", "/", "")
	s.await(get("/"), "200")
	ejects := func(header ...string) bool {
		for range 5 {
			s.expect(get("/broken", header...), "502")
		}
		return strings.Contains(s.Output("backends", s.namespace+"/web"), "ejected for")
	}
	if ejects(toBlue) {
		s.t.Error("failed test requests have ejected the endpoint")
	}
	product.Until(s.t, "other failed requests eject the endpoint", func() bool { return ejects() })
}

func explainSaysWhyAServiceStaysHome(s *site) {
	s.apply("service-web", product.Service{Name: "web", Annotations: "headgate.io/clusters: home"}.At("127.0.0.1:9"))
	s.ingress("web", "/", "")
	product.Until(s.t, "explain names the annotation", func() bool {
		return strings.Contains(s.Output("explain", "http://"+s.host+"/"), "it has the annotation headgate.io/clusters: home")
	})
}

// After `headgate clusters shift` moves all traffic to green, `clusters wait blue` must wait for open requests and recent sticky
// sessions, but not for idle connections.
func clusterDrainsAfterAShift(s *site) {
	prints := func(want string, args ...string) {
		s.t.Helper()
		if got := s.Output(args...); !strings.Contains(got, want) {
			s.t.Errorf("%q does not print %q:\n%s", args, want, got)
		}
	}
	s.backend("web", &cacheOrigin{})
	s.gateway("")
	s.route("web", "", "{backendRefs: [{name: web, port: 80}], sessionPersistence: {type: Header, sessionName: X-Session}}")
	url := "http://" + s.routeHost + "/"
	session := "X-Session: " + s.await(get(url), "200").Header.Get("X-Session")
	s.expect(get(url, session), "200")
	s.expect(get(url, session, toGreen), "503")
	prints("blue 100%, green 0% (no endpoints)", "explain", url)
	prints(`no endpoint in a cluster named "green"`, "explain", url, "-H", toGreen, "--client", "127.0.0.1")
	prints(" in blue", "backends", s.namespace+"/web")
	prints("still has a share", "clusters", "wait", "blue")

	stream := s.httpClient().Open(s.t, get(url+"?live")) // the backend keeps this response open
	s.expect(get(url), "200")                            // leaves an idle keepalive connection
	prints("100", "clusters", "shift", "green=100", "--force")
	s.expect(get(url), "503")
	prints("only clusters at weight 0", "explain", url)
	product.Until(s.t, "only the stream and the session are left", func() bool {
		got := s.Output("clusters", "wait", "blue", "--timeout=1ms", "--session-idle=1h")
		return strings.Contains(got, "open requests and connections: 1; requests of sticky sessions")
	})
	stream.Body.Close()
	prints("has drained on all hosts", "clusters", "wait", "blue", "--session-idle=0", "--timeout=90s")
}
