package protection_test

import (
	"crypto/tls"
	"fmt"
	"io"
	"log"
	"maps"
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
	vaultName  = "vault.test"  // the name in the certificate of the Service vault
	rewritten  = "/rewritten"
	signIn     = "/sign-in"
)

// One server plays all Services, and tells them apart by address. The namespaces of a world have only the first ones.
var (
	services      = []string{"app", "web", "canary", "pages", "auth", "mirror", "vault", "solver"}
	worldServices = services[:4]
)

// addressOf takes a name such as w7-b/app.
func (w *world) addressOf(service string) string {
	namespace, name, _ := strings.Cut(service, "/")
	team := int(namespace[len(namespace)-1] - 'a')
	return fmt.Sprintf("10.244.%d.%d", w.number, 1+team*len(services)+slices.Index(services, name))
}

func serviceAt(address netip.Addr) string {
	if address.String() == authAddress {
		return "common/auth"
	}
	world, n := address.As4()[2], int(address.As4()[3])-1
	return fmt.Sprintf("w%d-%c/%s", world, 'a'+n/len(services), services[n%len(services)])
}

// arrival is a request that the gateway has sent to any server.
type arrival struct {
	service              string // namespace/name
	method, host, target string
	header               http.Header
}

// The roles in which a server gets a request.
const (
	application = "backends"
	errorPages  = "error pages"
	mirror      = "mirrors"
	authServer  = "authentication servers"
)

func (a arrival) role() string {
	switch {
	case strings.HasSuffix(a.service, "/auth"):
		return authServer
	case strings.HasSuffix(a.service, "/mirror"):
		return mirror
	case a.header.Get("X-Code") != "":
		return errorPages
	}
	return application
}

func (a arrival) namespace() string { return strings.Split(a.service, "/")[0] }
func (a arrival) path() string      { return pathOf(request{target: a.target}) }

// askedBy returns the owner of the check that has called an authentication server. See authURL.
func (a arrival) askedBy() owner {
	if a.namespace() == "common" {
		return byConfiguration
	}
	return owner(strings.Split(a.target, "/")[2][0] - '0')
}

// isServerOfOuterCheck reports whether the request went to an authentication server that no tenant has chosen, and whose check does
// not run behind those of an owner. Such a server may need any credential of the client.
func (a arrival) isServerOfOuterCheck(of owner) bool {
	return a.role() == authServer && a.askedBy() < byRoute && a.askedBy() <= of
}

// find says where the request contains a text, or returns "".
func (a arrival) find(text string) string {
	for _, name := range slices.Sorted(maps.Keys(a.header)) {
		if strings.Contains(strings.Join(a.header[name], ","), text) {
			return "the header " + name
		}
	}
	return either(strings.Contains(a.host+a.target, text), "the URL", "")
}

// String shows the headers that carry identities and credentials.
func (a arrival) String() string {
	text := fmt.Sprintf("%s: %s %s%s", a.service, a.method, a.host, a.target)
	for name := range strings.FieldsSeq("X-Code X-User Remote-User Authorization X-Api-Key Cookie X-Seen X-Saved X-Early") {
		if values := a.header.Values(name); values != nil {
			text += fmt.Sprintf(" %s=%q", name, values)
		}
	}
	return text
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
	server.Protocols = new(http.Protocols)
	server.Protocols.SetHTTP1(true)
	server.Protocols.SetUnencryptedHTTP2(true)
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
	a := arrival{service: serviceAt(address), method: r.Method, host: r.Host, target: r.RequestURI, header: r.Header}
	id := r.Header.Get("X-Request-ID")
	b.mu.Lock()
	b.arrivals[id] = append(b.arrivals[id], a)
	b.mu.Unlock()

	_, _ = io.Copy(io.Discard, r.Body) // an HTTP/2 server resets a stream that it has not read to the end
	if a.role() == authServer {
		checkSession(w, r)
		return
	}
	// With these headers, a client can tell that a response was made for an earlier request.
	w.Header().Set("X-Served-By", a.service)
	w.Header().Set("X-Served-For", id)
	switch {
	case strings.HasSuffix(r.URL.Path, "missing"):
		w.WriteHeader(http.StatusNotFound)
	case r.Header.Get("Upgrade") == "websocket" && a.role() == application:
		if conn, _, err := http.NewResponseController(w).Hijack(); err == nil {
			_, _ = io.WriteString(conn, "HTTP/1.1 101 Switching Protocols\r\nConnection: Upgrade\r\nUpgrade: websocket\r\n\r\n")
			_ = conn.Close()
		}
		return
	}
	_, _ = io.WriteString(w, a.service)
	if r.ProtoMajor == 2 { // like a gRPC server: no Content-Length, and the status in a trailer
		_ = http.NewResponseController(w).Flush()
		w.Header().Set(http.TrailerPrefix+"Grpc-Status", "0")
	}
}

// takeRest returns the arrivals that nobody has asked for.
func (b *backends) takeRest() []arrival {
	b.mu.Lock()
	defer b.mu.Unlock()
	defer clear(b.arrivals)
	return slices.Concat(slices.Collect(maps.Values(b.arrivals))...)
}

func (b *backends) take(id string) []arrival {
	b.mu.Lock()
	defer b.mu.Unlock()
	defer delete(b.arrivals, id)
	return b.arrivals[id]
}

// checkSession admits sessions for the realm that its path begins with, and everybody if any header says that the host is public.
func checkSession(w http.ResponseWriter, r *http.Request) {
	realm := strings.Split(r.URL.Path, "/")[1]
	first, _, _ := strings.Cut(r.Header.Get("Cookie"), ";")
	_, session, _ := strings.Cut(first, "=")
	public := strings.Contains(r.Host+r.Header.Get("X-Original-URL")+r.Header.Get("X-Forwarded-Host"), publicHost)
	if !public && !slices.Contains(strings.Split(session, "."), realm) {
		w.WriteHeader(http.StatusUnauthorized)
		return
	}
	w.Header().Set("X-User", "ann")
	w.Header().Set("X-Auth-Request-User", "ann")
}
