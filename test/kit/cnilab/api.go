package cnilab

import (
	"errors"
	"log/slog"
	"net"
	"net/http"
	"net/http/httptest"
	"net/netip"
	"strings"
	"sync"
	"syscall"

	"k8s.io/client-go/tools/clientcmd"
)

// The real API server listens on loopback in the test's network namespace. The edge hosts, which run headgate, have namespaces of their
// own, and reach the server through a TCP relay on the first node. A test closes that relay to simulate an outage of the API server.

// apiAddress is the address of the relay. As with k3s, the edge hosts find the API server on a node that also runs pods.
func (l *Lab) apiAddress() string { return netip.AddrPortFrom(l.Nodes[0].IPv4, 6443).String() }

func (l *Lab) loopbackAPI() string { return strings.TrimPrefix(l.API.URL, "https://") }

// CloseAPI closes the relay and all connections through it. To the edge hosts, it looks as if the API server had been killed. The
// test and the nodes can still use the server, and undoing this with OpenAPI is much faster than a restart.
func (l *Lab) CloseAPI() { l.must(l.apiListener.Close()) }

func (l *Lab) OpenAPI() {
	l.apiListener = &trackingListener{Listener: l.Nodes[0].Listen(l.apiAddress())}
	l.API.Relay(l.t, l.apiListener)
}

// ReplaceAPI puts a server with another CA in the place of the API server, as a rebuild of the cluster does. CloseAPI removes it.
func (l *Lab) ReplaceAPI() {
	l.CloseAPI()
	l.apiListener = &trackingListener{Listener: l.Nodes[0].Listen(l.apiAddress())}
	quiet := slog.NewLogLogger(slog.DiscardHandler, slog.LevelError) // every handshake fails
	server := &httptest.Server{Listener: l.apiListener, Config: &http.Server{ErrorLog: quiet}}
	server.StartTLS()
	l.t.Cleanup(server.Close)
}

// Bootstrap runs `headgate bootstrap` as the cluster's administrator, with the configuration of an edge host.
func (l *Lab) Bootstrap(e *Edge, flags ...string) {
	l.t.Helper()
	command := []string{l.config.Headgate, "bootstrap", "--kubeconfig", l.API.KubeconfigPath, "--config", e.configPath}
	_, err := l.Nodes[0].Exec(append(command, flags...)...)
	l.must(err)
}

// WriteKubeconfig writes the file with which an edge host reads this cluster. headgate's ServiceAccount must exist.
func (l *Lab) WriteKubeconfig(path string) {
	kubeconfig, err := clientcmd.LoadFromFile(l.API.ServiceAccountKubeconfig(l.t, "headgate-system", "headgate"))
	l.must(err)
	for _, cluster := range kubeconfig.Clusters {
		cluster.Server = "https://" + l.apiAddress()
		cluster.TLSServerName = "127.0.0.1" // The certificate is for the API server's real address, on loopback.
	}
	l.must(clientcmd.WriteToFile(*kubeconfig, path))
}

// trackingListener is a listener whose Close also closes the connections that it has accepted.
type trackingListener struct {
	net.Listener

	mu       sync.Mutex // guards the rest
	accepted []net.Conn
	closed   bool
}

func (tl *trackingListener) Accept() (net.Conn, error) {
	conn, err := tl.Listener.Accept()
	if err != nil {
		return nil, err
	}
	tl.mu.Lock()
	defer tl.mu.Unlock()
	if tl.closed {
		_ = conn.Close()
		return nil, net.ErrClosed
	}
	tl.accepted = append(tl.accepted, conn)
	return conn, nil
}

func (tl *trackingListener) Close() error {
	tl.mu.Lock()
	defer tl.mu.Unlock()
	tl.closed = true
	for _, conn := range tl.accepted {
		_ = conn.Close()
	}
	return errors.Join(stopListening(tl.Listener), tl.Listener.Close())
}

// stopListening frees the port at once. Close alone does not, while a child that another test has just forked has a copy of the socket.
func stopListening(listener net.Listener) error {
	socket, ok := listener.(syscall.Conn)
	if !ok {
		return nil
	}
	raw, err := socket.SyscallConn()
	if err != nil {
		return err
	}
	var shutdownErr error
	err = raw.Control(func(fd uintptr) { shutdownErr = syscall.Shutdown(int(fd), syscall.SHUT_RD) })
	return errors.Join(err, shutdownErr)
}
