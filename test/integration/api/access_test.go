package api

import (
	"crypto/sha256"
	"fmt"
	"io"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"headgate/api"
	"headgate/api/dashboard"
	"headgate/daemon"
	"headgate/test/kit/httpclient"
	"headgate/test/kit/product"
)

// sessionHeader returns the header that sends back the session of a login response.
func sessionHeader(t *testing.T, response httpclient.Response) string {
	t.Helper()
	if cookies := response.Cookies(); len(cookies) > 0 {
		t.Errorf("the login sets %v, which a browser would also send to other ports", cookies)
	}
	return "X-Headgate-Session: " + decode[dashboard.Login](t, response.Body).Secret
}

// loginBody returns what the page of a login link posts.
func loginBody(link string) string {
	_, code, _ := strings.Cut(link, "=")
	return `{"code": "` + code + `"}`
}

func TestAuthenticationAndAuthorization(t *testing.T) {
	t.Parallel()
	h := newHost(t, standalone).start(t)
	sameOrigin := "Origin: http://" + h.dashboardAddr
	viewerToken := h.runCLI(t, 0, "token", "create", "wall")
	loginLink := h.runCLI(t, 0, "dashboard")
	// Neither a link preview nor a browser's prerendering may use up the one-time link.
	assertContains(t, sendRequest(t, 200, "GET", loginLink, "").Body, "<script")
	sendRequest(t, 503, "GET", loginLink, "", "Sec-Purpose: prefetch;prerender")
	session := sessionHeader(t, h.callAPI(t, 200, "POST /session", loginBody(loginLink), noToken))

	t.Run("every operation asks for its role", func(t *testing.T) {
		for _, operation := range append(daemon.Operations(), api.Stream()) {
			if operation.IsEvent() || operation.ID == "getOpenAPI" {
				continue
			}
			route := operation.Method + " " + regexp.MustCompile(`\{.*?\}`).ReplaceAllString(operation.Path, "x")
			h.callAPI(t, 401, route, "", noToken)
			h.callAPI(t, 401, route, "", bearer(h.token+"x"))
			viewerMayCall := operation.Method == http.MethodGet || operation.Path == "/explain" || operation.Path == "/session"
			if !viewerMayCall {
				h.callAPI(t, 403, route, "", bearer(viewerToken))
			}
		}
		h.callAPI(t, 200, "GET /status", "", bearer(viewerToken))
		// Even an admin token cannot create further credentials.
		h.callAPI(t, 403, "POST /tokens", `{"name": "more", "role": "admin"}`)
		h.callAPI(t, 403, "POST /links", `{"role": "admin"}`)
		// The log records the viewer's rejected calls from the loop above.
		h.awaitLog(t, `who="token wall" action=drain err=`)
		// The dashboard's port does not expose the daemon's other endpoints.
		for _, path := range []string{"/v1/status", "/debug/pprof/", "/metrics"} {
			sendRequest(t, 404, "GET", "http://"+h.dashboardAddr+path, "", bearer(h.token))
		}
	})

	t.Run("a link works once", func(t *testing.T) {
		assertContains(t, h.callAPI(t, 200, "GET /session", "", noToken, session).Body, "for alice", `"role":"admin"`)
		assertContains(t, h.callAPI(t, 401, "POST /session", loginBody(loginLink), noToken).Body, "the link has been used")
	})

	t.Run("Host and Origin are checked", func(t *testing.T) {
		for _, header := range []string{
			"Host: other.test", "Host: 127.0.0.1.other.test", "Host: :80", "Origin: null", "Origin: http://127.0.0.1:1",
			"Origin: https://other.test",
		} {
			h.callAPI(t, 403, "GET /status", "", header)
			assertContains(t, sendRequest(t, 403, "GET", "http://"+h.dashboardAddr+"/", "", header).Header.Get("Content-Security-Policy"),
				"default-src 'none'")
		}
		// localhost is accepted with another port, as with an SSH tunnel.
		h.callAPI(t, 200, "GET /status", "", "Host: localhost:2222", "Origin: http://localhost:2222")
		h.callAPI(t, 401, "GET /status", "", noToken, session, "Host: localhost:2222")
		h.callAPI(t, 200, "POST /accept", "", noToken, session, sameOrigin)
	})

	t.Run("revoking a token ends what it opened", func(t *testing.T) {
		token := h.runCLI(t, 0, "token", "create", "brief")
		session := sessionHeader(t, h.callAPI(t, 200, "POST /session", `{"token": "`+token+`"}`, noToken, sameOrigin))
		stream := openStream(t, "GET", "http://"+h.dashboardAddr+"/api/v1/events", "", session)
		awaitLine(t, stream, "retry") // the first line of the server-sent event stream
		h.runCLI(t, 0, "token", "revoke", "brief")
		rest, err := io.ReadAll(stream.Body)
		product.Must(t, err)
		assertNotContains(t, string(rest), "revokeToken") // the stream ends before the audit event of the revocation
		h.callAPI(t, 401, "GET /status", "", bearer(token))
		h.callAPI(t, 401, "GET /status", "", noToken, session)
	})

	t.Run("tokens of the configuration follow a reload", func(t *testing.T) {
		token := strings.Repeat("fleet", 8)
		h.configure(fmt.Sprintf("  tokens: [{name: fleet, role: viewer, sha256: %x}]\n%s", sha256.Sum256([]byte(token)), standalone))
		h.runCLI(t, 0, "reload")
		assertContains(t, h.callAPI(t, 200, "GET /session", "", bearer(token)).Body, "token fleet", "viewer")
		h.configure(standalone)
		h.runCLI(t, 0, "reload")
		h.callAPI(t, 401, "GET /session", "", bearer(token))
	})

	// No token, login code or session ID may appear in the credentials file, the log or the token list.
	stored, err := os.ReadFile(filepath.Join(h.Dir, "state", "credentials.json"))
	product.Must(t, err)
	_, loginCode, _ := strings.Cut(loginLink, "=")
	_, sessionID, _ := strings.Cut(session, " ")
	assertNotContains(t, string(stored)+h.Log.String()+h.runCLI(t, 0, "token", "list"), h.token, viewerToken, loginCode, sessionID)

	// Restart the daemon while the dashboard's port is in use. The daemon binds the port once it is free, and the old session still works.
	h.Stop()
	portBlocker, err := net.Listen("tcp", h.dashboardAddr)
	product.Must(t, err)
	h.start(t)
	assertContains(t, h.runCLI(t, 1, "dashboard"), "address already in use", "dashboard.listen")
	assertContains(t, h.runCLI(t, 0, "status"), "DashboardPortTaken", fmt.Sprintf("PID %d", os.Getpid()), h.dashboardAddr)
	product.Must(t, portBlocker.Close())
	h.awaitLog(t, "the dashboard is served")
	assertNotContains(t, h.runCLI(t, 0, "status"), "DashboardPortTaken")
	h.callAPI(t, 200, "DELETE /session", "", noToken, session, sameOrigin)
	h.callAPI(t, 401, "GET /session", "", noToken, session)
}

func TestManagedDaemonsMayShareTheDashboardsPort(t *testing.T) {
	t.Parallel()
	first := newHost(t, standalone).start(t)
	second := newHost(t, "")
	second.dashboardAddr = first.dashboardAddr
	second.configure(standalone)
	assertContains(t, second.start(t).runCLI(t, 1, "dashboard"), "address already in use")
	assertNotContains(t, second.runCLI(t, 0, "status"), "DashboardPortTaken")
}

func TestProxyListenerWinsPortConflictWithDashboard(t *testing.T) {
	t.Parallel()
	h := newHost(t, "")
	h.dashboardAddr = h.HTTP // give the dashboard the address of the proxy's HTTP listener
	h.configure(standalone)
	h.start(t).expectProxyStatus(t, "localhost", 404)
	assertContains(t, h.runCLI(t, 1, "dashboard"), "for something else")
}

func TestDashboardPublishedThroughIngress(t *testing.T) {
	t.Parallel()
	const hostHeader = "Host: edge.test"
	h := newHost(t, `  url: https://edge.test/
  service: edge/dashboard
standalone: true
upstreams: {}`).start(t)
	h.callAPI(t, 200, "PUT /manifests/dashboard", `apiVersion: v1
kind: Service
metadata: {name: dashboard, namespace: edge}
spec: {ports: [{port: 80}]}
---
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata: {name: dashboard, namespace: edge}
spec: {rules: [{host: edge.test, http: {paths: [{path: /, pathType: Prefix, backend: {service: {name: dashboard, port: {number: 80}}}}]}}]}
`)
	public := "https://" + h.HTTPS
	sendRequest(t, 401, "GET", public+"/api/v1/status", "", hostHeader)
	// If basic authentication occupies the Authorization header, the token can be sent in X-Headgate-Token.
	sendRequest(t, 200, "GET", public+"/api/v1/status", "", hostHeader, "Authorization: Basic eDp5", "X-Headgate-Token: "+h.token)
	sendRequest(t, 403, "GET", "http://"+h.HTTP+"/api/v1/status", "", hostHeader, bearer(h.token))

	link := decode[dashboard.Link](t, h.runCLI(t, 0, "dashboard", "-o", "json"))
	login := sendRequest(t, 200, "POST", public+"/api/v1/session", loginBody(link.PublicURL), hostHeader)
	stream := openStream(t, "GET", public+"/api/v1/events?types=audit", "", hostHeader, sessionHeader(t, login))
	sendRequest(t, 200, "POST", public+"/api/v1/accept", "", hostHeader, sessionHeader(t, login), "Origin: https://edge.test")
	awaitLine(t, stream, `for alice from 127.0.0.1","action":"accept"`)

	// Another namespace cannot add a path to the dashboard's hostname.
	const foreignIngress = `---
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata: {name: other}
spec: {rules: [{host: edge.test, http: {paths: [{path: /api, pathType: Prefix, backend: {service: {name: web, port: {number: 80}}}}]}}]}
`
	assertContains(t, h.callAPI(t, 200, "PUT /manifests/other?force", foreignIngress).Body, "reserved for the dashboard")
	sendRequest(t, 401, "GET", public+"/api/v1/status", "", hostHeader)
	// Only edge/dashboard may lead to a loopback address. A Service of that name in another namespace is refused.
	loopbackService := startBackend(t, "dashboard")
	refusal := h.callAPI(t, 422, "PUT /manifests/other", loopbackService+ingress("other", "other.test", "dashboard"))
	assertContains(t, refusal.Body, "loopback")
}

// An Ingress of another namespace must not capture the dashboard's hostname with an alias, a www redirect, a wildcard or a catch-all rule.
func TestDashboardHostnameIsReserved(t *testing.T) {
	t.Parallel()
	const hostHeader = "Host: edge.test"
	h := newHost(t, "  url: https://Edge.test/\n  service: edge/dashboard\n"+standalone).start(t)
	annotated := func(annotation string) string {
		return "other, annotations: {nginx.ingress.kubernetes.io/" + annotation + "}"
	}
	for _, c := range []struct {
		metadata    string
		ruleHost    string
		allowedHost string // a hostname that the Ingress may serve
	}{
		{metadata: annotated("server-alias: edge.test"), ruleHost: "other.test", allowedHost: "other.test"},
		{metadata: annotated("from-to-www-redirect: 'true'"), ruleHost: "www.edge.test", allowedHost: "www.edge.test"},
		{metadata: "other", ruleHost: "'*.test'", allowedHost: "other.test"},
		{metadata: "other", ruleHost: "''", allowedHost: "other.test"},
	} {
		// The Ingress serves its own hostname, but must not get a request for the dashboard's hostname, which could carry a login code.
		h.callAPI(t, 200, "PUT /manifests/other?force", startBackend(t, "web")+ingress(c.metadata, c.ruleHost, "web"))
		sendRequest(t, 200, "GET", "http://"+h.HTTP+"/login", "", "Host: "+c.allowedHost)
		sendRequest(t, 404, "GET", "http://"+h.HTTP+"/login?code=abc", "", hostHeader)
	}
}
