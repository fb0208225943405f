package controlplane

import (
	"context"
	"log/slog"
	"net"
	"net/http"
	"net/http/httptest"
	"net/netip"
	"strconv"
	"testing"
	"time"

	"headgate/config"
)

// startSlowServer starts an API server that responds with status, but too late to count as healthy.
func startSlowServer(t *testing.T, address netip.AddrPort, status int) netip.AddrPort {
	listener, err := net.ListenTCP("tcp", net.TCPAddrFromAddrPort(address))
	must(t, err)
	server := httptest.NewUnstartedServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		select {
		case <-time.After(timeout + 100*time.Millisecond): // just after the health check's timeout
		case <-r.Context().Done():
		}
		w.WriteHeader(status)
	}))
	must(t, server.Listener.Close())
	server.Listener = listener
	server.StartTLS()
	t.Cleanup(server.Close)
	return netip.MustParseAddrPort(listener.Addr().String())
}

// Both API servers are so slow that they are marked as down. The balancer must still prefer the server that is ready over the server that
// is shutting down.
func TestStoppingServerIsAvoidedWhileAllServersAreSlow(t *testing.T) {
	// All API servers share one port, so the second server uses the next IP address. Its status 500 says that it is shutting down.
	ready := startSlowServer(t, netip.MustParseAddrPort("127.0.0.21:0"), http.StatusOK)
	stopping := startSlowServer(t, netip.AddrPortFrom(ready.Addr().Next(), ready.Port()), http.StatusInternalServerError)
	nodes := []string{ready.Addr().String(), stopping.Addr().String()}
	b := New(config.ControlPlane{Address: "192.0.2.9", Nodes: nodes, Port: int(ready.Port())}, slog.New(slog.DiscardHandler))
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()

	onlyReadyServerUsed := false
	err := b.Run(ctx, func(context.Context) {
		bothDown := b.isDown(ready) && b.isDown(stopping)
		peers := b.selectPeers(ready.Port())
		if bothDown && len(peers) == 1 && peers[0].Address == ready {
			onlyReadyServerUsed = true
			cancel()
		}
	})
	if !onlyReadyServerUsed {
		t.Errorf("connections go to %v, want only %v; status: %v; Run returned %v", b.selectPeers(ready.Port()), ready, b.Status(), err)
	}
}

func TestUncheckedServersAreUsedOnlyWhileNoneIsReady(t *testing.T) {
	server := httptest.NewTLSServer(http.HandlerFunc(func(http.ResponseWriter, *http.Request) {}))
	defer server.Close()
	ready := netip.MustParseAddrPort(server.Listener.Addr().String())
	absent := netip.MustParseAddrPort("127.0.0.22:" + strconv.Itoa(int(ready.Port())))
	nodes := []string{ready.Addr().String(), absent.Addr().String(), "127.0.0.23"}
	b := New(config.ControlPlane{Address: "192.0.2.9", Nodes: nodes, Port: int(ready.Port())}, slog.New(slog.DiscardHandler))
	if peers := b.selectPeers(ready.Port()); len(peers) != len(nodes) {
		t.Errorf("before any check, connections go to %v", peers)
	}
	if b.probe(t.Context(), absent) == nil { // One failure does not mark a server as down.
		t.Fatalf("%s has passed its check", absent)
	}
	must(t, b.probe(t.Context(), ready))
	if peers := b.selectPeers(ready.Port()); len(peers) != 1 || peers[0].Address != ready {
		t.Errorf("connections go to %v, want only %v", peers, ready)
	}
	if len(b.changed) == 0 {
		t.Error("the change is not signalled")
	}
}
