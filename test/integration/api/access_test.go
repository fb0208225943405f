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

// sessionCookieHeader checks the attributes of the session cookie in a login response, and returns a Cookie header that sends it back.
func cookieOf(t *testing.T, a httpclient.Response) string {
	t.Helper()
	has(t, a.Header.Get("Set-Cookie"), "HttpOnly", "SameSite=Strict")
	pair, _, _ := strings.Cut(a.Header.Get("Set-Cookie"), ";")
	return "Cookie: " + pair
}

// Clients of the REST API authenticate with a bearer token or with a session cookie. `headgate dashboard` prints a one-time login link
// that starts a session.
// In the helper calls, the number after t is the expected HTTP status or exit code. callAPI sends an admin token by default.
func TestWhoMayLook(t *testing.T) {
	t.Parallel()
	h := newHost(t, standalone).start(t)
	own := "Origin: http://" + h.dashboard
	viewer := h.run(t, 0, "token", "create", "wall")
	link := h.run(t, 0, "dashboard")
	// A HEAD request must not use up the one-time link.
	send(t, anyStatus, "HEAD", link, "")
	cookie := cookieOf(t, send(t, 303, "GET", link, ""))

	t.Run("every operation asks for its role", func(t *testing.T) {
		for _, o := range append(daemon.Operations(), api.Stream()) {
			if o.IsEvent() {
				continue
			}
			route := o.Method + " " + regexp.MustCompile(`\{.*?\}`).ReplaceAllString(o.Path, "x")
			h.call(t, 401, route, "", noToken)
			h.call(t, 401, route, "", bearer(h.token+"x"))
			// A viewer may only read, explain a request, and log in or out.
			if o.Method != http.MethodGet && !strings.Contains("/explain /session", o.Path) {
				h.call(t, 403, route, "", bearer(viewer))
			}
		}
		h.call(t, 200, "GET /status", "", bearer(viewer))
		// Even an admin token cannot create further credentials.
		h.call(t, 403, "POST /tokens", `{"name": "more", "role": "admin"}`)
		h.call(t, 403, "POST /links", `{"role": "admin"}`)
		h.logs(t, `who="token wall" action=drain err=`)
		for _, path := range []string{"/v1/status", "/debug/pprof/", "/metrics"} {
			send(t, 404, "GET", "http://"+h.dashboard+path, "", bearer(h.token))
		}
	})

	t.Run("a link works once", func(t *testing.T) {
		has(t, h.call(t, 200, "GET /session", "", noToken, cookie).Body, "for alice", `"role":"admin"`)
		if again := send(t, 303, "GET", link, ""); len(again.Cookies()) > 0 {
			t.Error("the link opened a second session")
		}
	})

	t.Run("Host and Origin are checked", func(t *testing.T) {
		for _, header := range []string{"Host: other.test", "Host: 127.0.0.1.other.test", "Host: :80", "Origin: null", "Origin: http://127.0.0.1:1", "Origin: https://other.test"} {
			h.call(t, 403, "GET /status", "", header)
			has(t, send(t, 403, "GET", "http://"+h.dashboard+"/", "", header).Header.Get("Content-Security-Policy"), "default-src 'none'")
		}
		h.call(t, 200, "GET /status", "", "Host: localhost:2222", "Origin: http://localhost:2222")
		h.call(t, 403, "POST /accept", "", noToken, cookie)
		h.call(t, 403, "GET /status", "", noToken, cookie, "Sec-Fetch-Site: same-site")
		h.call(t, 200, "POST /accept", "", noToken, cookie, own)
	})

	t.Run("revoking a token ends what it opened", func(t *testing.T) {
		token := h.run(t, 0, "token", "create", "brief")
		session := cookieOf(t, h.call(t, 200, "POST /session", `{"token": "`+token+`"}`, noToken, own))
		stream := open(t, "GET", "http://"+h.dashboard+"/api/v1/events", "", session)
		awaitLine(t, stream, "retry")
		h.run(t, 0, "token", "revoke", "brief")
		rest, err := io.ReadAll(stream.Body)
		product.Must(t, err)
		lacks(t, string(rest), "revokeToken")
		h.call(t, 401, "GET /status", "", bearer(token))
		h.call(t, 401, "GET /status", "", noToken, session)
	})

	t.Run("tokens of the configuration follow a reload", func(t *testing.T) {
		token := strings.Repeat("fleet", 8)
		h.configure(fmt.Sprintf("  tokens: [{name: fleet, role: viewer, sha256: %x}]\n%s", sha256.Sum256([]byte(token)), standalone))
		h.run(t, 0, "reload")
		has(t, h.call(t, 200, "GET /session", "", bearer(token)).Body, "token fleet", "viewer")
		h.configure(standalone)
		h.run(t, 0, "reload")
		h.call(t, 401, "GET /session", "", bearer(token))
	})

	// No token, login code or session ID may appear in the credentials file, the log or the token list.
	stored, err := os.ReadFile(filepath.Join(h.Dir, "state", "credentials.json"))
	product.Must(t, err)
	_, code, _ := strings.Cut(link, "=")
	_, session, _ := strings.Cut(cookie, "=")
	lacks(t, string(stored)+h.Log.String()+h.run(t, 0, "token", "list"), h.token, viewer, code, session)

	// Restart the daemon while the dashboard's port is in use. The daemon binds the port once it is free, and the old session still works.
	h.Stop()
	other, err := net.Listen("tcp", h.dashboard)
	product.Must(t, err)
	h.start(t)
	has(t, h.run(t, 1, "dashboard"), "address already in use", "dashboard.listen")
	product.Must(t, other.Close())
	h.logs(t, "the dashboard is served")
	h.call(t, 200, "DELETE /session", "", noToken, cookie, own)
	h.call(t, 401, "GET /session", "", noToken, cookie)
}

func TestAListenerKeepsThePortOfTheDashboard(t *testing.T) {
	t.Parallel()
	h := newHost(t, "")
	h.dashboard = h.HTTP
	h.configure(standalone)
	h.start(t).serves(t, "localhost", 404)
	has(t, h.run(t, 1, "dashboard"), "for something else")
}

// With dashboard.url and dashboard.service, an Ingress can publish the dashboard through the gateway's own proxy, over HTTPS only.
func TestPublishing(t *testing.T) {
	t.Parallel()
	const name = "Host: edge.test"
	h := newHost(t, "  url: https://edge.test/\n  service: edge/dashboard\nstandalone: true\nupstreams: {}").start(t)
	h.call(t, 200, "PUT /manifests/dashboard", `{apiVersion: v1, kind: Service, metadata: {name: dashboard, namespace: edge},
	    spec: {ports: [{port: 80}]}}
`+ingress("dashboard, namespace: edge", "edge.test", "dashboard"))
	public := "https://" + h.HTTPS
	send(t, 401, "GET", public+"/api/v1/status", "", name)
	send(t, 200, "GET", public+"/api/v1/status", "", name, "Authorization: Basic eDp5", "X-Headgate-Token: "+h.token)
	send(t, 403, "GET", "http://"+h.HTTP+"/api/v1/status", "", name, bearer(h.token))

	link := decode[dashboard.Link](t, h.run(t, 0, "dashboard", "-o", "json"))
	login := send(t, 303, "GET", public+strings.TrimPrefix(link.PublicURL, "https://edge.test"), "", name)
	has(t, login.Header.Get("Set-Cookie"), "__Host-", "Secure")
	stream := open(t, "GET", public+"/api/v1/events?types=audit", "", name, cookieOf(t, login))
	send(t, 200, "POST", public+"/api/v1/accept", "", name, cookieOf(t, login), "Origin: https://edge.test")
	awaitLine(t, stream, `for alice from 127.0.0.1","action":"accept"`)

	// Other namespaces can neither add a path to the dashboard's hostname nor route to a loopback address.
	path := strings.Replace(ingress("other", "edge.test", "web"), "path: /", "path: /api", 1)
	has(t, h.call(t, 200, "PUT /manifests/other?force", path).Body, "reserved for the dashboard")
	send(t, 401, "GET", public+"/api/v1/status", "", name)
	has(t, h.call(t, 422, "PUT /manifests/other", backend(t, "dashboard")+ingress("other", "other.test", "dashboard")).Body, "loopback")
}

// An Ingress of another namespace must not capture the dashboard's hostname with an alias, a www redirect, a wildcard or a catch-all rule.
func TestNobodyElseGetsTheHostOfTheDashboard(t *testing.T) {
	t.Parallel()
	const name = "Host: edge.test"
	h := newHost(t, "  url: https://Edge.test/\n  service: edge/dashboard\n"+standalone).start(t)
	annotated := func(annotation string) string {
		return "other, annotations: {nginx.ingress.kubernetes.io/" + annotation + "}"
	}
	for _, c := range [][3]string{
		// Columns: the Ingress's name and metadata, the host of its rule, and a hostname that it may serve.
		{annotated("server-alias: edge.test"), "other.test", "other.test"},
		{annotated("from-to-www-redirect: 'true'"), "www.edge.test", "www.edge.test"},
		{"other", "'*.test'", "other.test"},
		{"other", "''", "other.test"},
	} {
		h.call(t, 200, "PUT /manifests/other?force", backend(t, "web")+ingress(c[0], c[1], "web"))
		send(t, 200, "GET", "http://"+h.HTTP+"/login", "", "Host: "+c[2])
		send(t, 404, "GET", "http://"+h.HTTP+"/login?code=abc", "", name)
	}
}
