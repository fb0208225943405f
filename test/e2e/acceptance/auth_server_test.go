package acceptance

import (
	"cmp"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"strconv"
	"strings"
	"sync/atomic"
	"testing"

	"headgate/test/kit/seed"
)

// authServer answers as the client's headers say: "Verdict" is the status (401 without it) or "hang", each "Reply" a header, each "Large"
// the name of one with 16 KiB, and "Raw" a whole answer with "|" for the ends of lines.
type authServer struct {
	*httptest.Server
	asked atomic.Int64
	last  atomic.Pointer[http.Request]
}

// startAuthServer starts the endpoint of g.service(name).
func (g *gateway) startAuthServer(name string, start func(http.Handler) *httptest.Server) *authServer {
	s := &authServer{}
	s.Server = start(s)
	g.owner.Cleanup(s.Close)
	g.echoes[name] = &echo{name: name, address: s.Listener.Addr().String()}
	return s
}

func (s *authServer) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	s.asked.Add(1)
	s.last.Store(r.Clone(r.Context()))
	if raw := r.Header.Get("Raw"); raw != "" {
		if conn, _, err := http.NewResponseController(w).Hijack(); err == nil {
			_, _ = io.WriteString(conn, strings.ReplaceAll(raw, "|", "\r\n"))
			_ = conn.Close()
		}
		return
	}
	status, err := strconv.Atoi(cmp.Or(r.Header.Get("Verdict"), "401"))
	if err != nil {
		<-r.Context().Done()
		return
	}
	for _, line := range r.Header.Values("Reply") {
		name, value, _ := strings.Cut(line, ": ")
		w.Header().Add(name, value)
	}
	for _, name := range r.Header.Values("Large") {
		w.Header().Add(name, strings.Repeat("x", 16<<10))
	}
	w.WriteHeader(status)
	_, _ = fmt.Fprint(w, "not for the client")
}

// protected is an Ingress for NAME.test with annotations, in front of Service echo.
func protected(name string, pairs ...string) string {
	return ingress(name, name+".test", "/", "Prefix", "echo", annotations(pairs...))
}

// runAuthCases runs each case against the same gateway and server.
func runAuthCases(t *testing.T, extra string, cases map[string]func(*gateway, *authServer)) {
	t.Helper()
	g := start(t, extra)
	server := g.startAuthServer("auth", httptest.NewServer)
	for _, name := range seed.Keys(t, cases) {
		g.scene(name, func(*testing.T) { cases[name](g, server) })
	}
}

// applyAuth serves manifests beside the Services echo and auth.
func (g *gateway) applyAuth(manifests ...string) {
	g.t.Helper()
	g.apply(join(append(manifests, g.service("echo"), g.service("auth"))...))
}
