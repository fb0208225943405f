package protection_test

import (
	"crypto/tls"
	"fmt"
	"io"
	"log"
	"net"
	"net/http"
	"net/netip"
	"slices"
	"strings"
	"sync"
	"testing"
)

const (
	backendPort, backendTLSPort = 9080, 9443
	authAddress                 = "10.244.127.1"

	publicHost = "public.test" // the authentication server admits everybody there
	rewritten  = "/rewritten"
	signIn     = "/sign-in"
)

// services are in each namespace. One server plays all of them, and tells them apart by address.
var services = []string{"app", "web", "canary", "pages"}

func (w *world) addressOf(service string) string {
	namespace, name, _ := strings.Cut(service, "/")
	return fmt.Sprintf("10.244.%d.%d", w.number, 1+slices.Index(w.namespaces[:], namespace)*len(services)+slices.Index(services, name))
}

func serviceAt(address netip.Addr) string {
	world, n := address.As4()[2], int(address.As4()[3])-1
	return fmt.Sprintf("w%d-%c/%s", world, 'a'+n/len(services), services[n%len(services)])
}

// arrival is a request that has reached a backend.
type arrival struct {
	service      string // namespace/name
	host, target string
	errorPage    bool
}

// backends record what reaches them, by the ID of the request: the client may get another answer than theirs.
type backends struct {
	mu       sync.Mutex // guards arrivals
	arrivals map[string][]arrival
}

func startBackends(t *testing.T) *backends {
	t.Helper()
	b := &backends{arrivals: map[string][]arrival{}}
	server := &http.Server{Handler: b, ErrorLog: log.New(io.Discard, "", 0)} //nolint:forbidigo // probes end handshakes early
	t.Cleanup(func() { _ = server.Close() })
	for _, listener := range []net.Listener{
		must(net.Listen("tcp4", fmt.Sprint(":", backendPort))),
		must(tls.Listen("tcp4", fmt.Sprint(":", backendTLSPort), &tls.Config{Certificates: []tls.Certificate{*pki().server}})),
	} {
		go func() { _ = server.Serve(listener) }()
	}
	return b
}

func (b *backends) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	address := r.Context().Value(http.LocalAddrContextKey).(*net.TCPAddr).AddrPort().Addr().Unmap()
	if address.String() == authAddress {
		authenticate(w, r)
		return
	}
	b.mu.Lock()
	defer b.mu.Unlock()
	id := r.Header.Get("X-Request-ID")
	b.arrivals[id] = append(b.arrivals[id], arrival{serviceAt(address), r.Host, r.RequestURI, r.Header.Get("X-Code") != ""})
}

func (b *backends) take(id string) []arrival {
	b.mu.Lock()
	defer b.mu.Unlock()
	defer delete(b.arrivals, id)
	return b.arrivals[id]
}

// authenticate admits sessions for the realm that its path begins with, and everybody if any header says that the host is public.
func authenticate(w http.ResponseWriter, r *http.Request) {
	realm := strings.Split(r.URL.Path, "/")[1]
	first, _, _ := strings.Cut(r.Header.Get("Cookie"), ";")
	_, session, _ := strings.Cut(first, "=")
	public := strings.Contains(r.Host+r.Header.Get("X-Original-URL")+r.Header.Get("X-Forwarded-Host"), publicHost)
	if !public && !slices.Contains(strings.Split(session, "."), realm) {
		w.WriteHeader(http.StatusUnauthorized)
	}
}
