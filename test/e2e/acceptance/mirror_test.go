package acceptance

import (
	"crypto/sha256"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"strings"
	"sync"
	"testing"

	"headgate/test/kit/product"
)

// copies records the requests of a server by their target. Requests for /stall wait for released.
type copies struct {
	sync.Map
	released <-chan struct{}
}

func copyText(method, host, client, body string) string {
	return fmt.Sprintf("%s %s from %s, %d bytes %.4x", method, host, client, len(body), sha256.Sum256([]byte(body)))
}

func (c *copies) ServeHTTP(_ http.ResponseWriter, r *http.Request) {
	body, _ := io.ReadAll(r.Body) // a short one fails the comparison
	c.Store(r.RequestURI, copyText(r.Method, r.Host, r.Header.Get("X-Forwarded-For"), string(body)))
	if r.URL.Path == "/stall" {
		<-c.released
	}
}

func (c *copies) await(g *gateway, target, method, host, body string) {
	g.t.Helper()
	g.await("a request for "+target, func() bool { _, seen := c.Load(target); return seen })
	if got, _ := c.Load(target); got != copyText(method, host, "127.0.0.1", body) {
		g.t.Errorf("%s: got %s, want %s", target, got, copyText(method, host, "127.0.0.1", body))
	}
}

func TestMirror(t *testing.T) {
	t.Parallel()
	var originals, mirrored copies
	mirrored.released = t.Context().Done()
	backend, shadow, secure := httptest.NewServer(&originals), httptest.NewServer(&mirrored), httptest.NewTLSServer(&mirrored)
	for _, s := range []*httptest.Server{backend, shadow, secure} {
		t.Cleanup(s.Close)
	}
	g := start(t, "modsecurity: {block: true}")
	g.echoes["main"], g.echoes["shadow"] = &echo{address: backend.Listener.Addr().String()}, &echo{address: shadow.Listener.Addr().String()}
	mirroring := func(host, target string, pairs ...string) string {
		return ingress(host, host+".test", "/", "Prefix", "main", annotations(append(pairs, "mirror-target", target)...))
	}
	const name = "shadow.default.svc.cluster.local"
	g.apply(join(g.service("main"), g.service("shadow"), mirroring("a", "http://"+name+"$request_uri", "proxy-body-size", "8m"),
		mirroring("b", secure.URL+"/copy$request_uri", "mirror-host", "other.test", "mirror-request-body", "off"),
		mirroring("closed", shadow.URL, "allowlist-source-range", "192.0.2.0/24"), mirroring("inspected", shadow.URL, "enable-modsecurity", "true"),
		mirroring("dead", "http://"+product.FreeAddress(t)), mirroring("missing", "http://missing.default.svc"), mirroring("wrong", "x y"),
		mirroring("slow", shadow.URL+"/stall")))
	post := func(url, body string, want int) {
		g.t.Helper()
		if a := g.ask(request{url: url, method: "POST", body: body, header: []string{"Content-Type: application/json"}}); a.status != want {
			g.t.Errorf("POST %s: %d, want %d", url, a.status, want)
		}
	}
	g.scene("target, host and body", func(*testing.T) {
		g.wants("http://a.test/x%2Fy?z", "200", "X-Forwarded-For: 192.0.2.1")
		mirrored.await(g, "/x%2Fy?z", "GET", name, "")
		for target, body := range map[string]string{"/small": "abc", "/large": strings.Repeat("0123456789", 300_000)} {
			post("http://a.test"+target, body, 200)
			originals.await(g, target, "POST", "a.test", body)
			mirrored.await(g, target, "POST", name, body)
		}
		post("http://b.test/b", "abc", 200)
		originals.await(g, "/b", "POST", "b.test", "abc")
		mirrored.await(g, "/copy/b", "POST", "other.test", "")
	})
	g.scene("senders that take one copy after another", func(*testing.T) {
		target := func(i int) string { return fmt.Sprintf("/%s/%d", strings.Repeat("p", 300), i) }
		for i := range 50 {
			post("http://a.test"+target(i), target(i), 200)
		}
		for i := range 50 {
			mirrored.await(g, target(i), "POST", name, target(i))
		}
	})
	g.scene("bodies of unknown length", func(*testing.T) {
		for target, http2 := range map[string]bool{"/chunked": false, "/http2": true} {
			g.overTLS(tlsClient{http2: http2, body: io.MultiReader(strings.NewReader("abc"))}, "a.test"+target, 200)
			originals.await(g, target, "POST", "a.test", "abc")
			mirrored.await(g, target, "POST", name, "abc")
		}
	})
	g.scene("refused requests are not copied", func(t *testing.T) {
		needDebianModule(t, "ModSecurity")
		g.wants("http://closed.test/refused", "403")
		post("http://inspected.test/refused", "{", 400)
		g.explainSays("http://a.test/refused", "a copy of the request goes to default/shadow/80")
		post("http://inspected.test/admitted", "{}", 200)
		mirrored.await(g, "/admitted", "POST", "127.0.0.1", "{}")
		if got, copied := mirrored.Load("/refused"); copied {
			t.Errorf("the mirror got %s", got)
		}
	})
	g.scene("a mirror that fails breaks nothing", func(*testing.T) {
		for _, host := range []string{"dead", "missing", "wrong"} {
			post("http://"+host+".test/", "abc", 200)
		}
		g.awaitProblem("missing", "BackendNotFound", "not mirrored")
		// Copies can only pile up if requests do not wait for them.
		g.await("copies are dropped", func() bool {
			for range 50 {
				g.wants("http://slow.test/", "200")
			}
			return strings.Contains(product.ErrorLogs(g.Dir), "too many copies")
		})
	})
}
