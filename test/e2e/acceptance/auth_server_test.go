package acceptance

import (
	"cmp"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"strconv"
	"strings"
	"testing"

	"headgate/test/kit/seed"
)

func (g *gateway) startAuthServer(name string, start func(http.Handler) *httptest.Server) backendServer {
	return g.startBackend(name, start, respondWithVerdict)
}

// respondWithVerdict is an authentication server that the client's headers control. "Verdict" is the status (401 without it) or "hang".
// Each "Reply" is a response header, and each "Large" names one with 16 KiB. "Raw" is a whole response, with "|" for the line ends.
func respondWithVerdict(w http.ResponseWriter, r *http.Request) {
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
func runAuthCases(t *testing.T, extra string, cases map[string]func(*gateway, backendServer)) {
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
