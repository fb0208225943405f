package episodes

import (
	"crypto/tls"
	"log/slog"
	"net"
	"net/http"
	"net/http/httputil"
	"net/netip"
	"net/url"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"k8s.io/client-go/rest"
	"k8s.io/client-go/tools/clientcmd"

	"headgate/internal/retry"
	"headgate/test/kit/apiserver"
	"headgate/test/kit/netns"
	"headgate/test/kit/product"
	"headgate/test/kit/testcert"
	"headgate/test/kit/viplab"
)

// apiFront is the reverse proxy through which the hosts reach the API server. The test bypasses it, and so can change objects while the
// hosts see a slow or absent server.
type apiFront struct {
	node        *netns.Namespace
	certificate *tls.Certificate
	proxy       http.Handler
	server      *http.Server
	// delay applies to each request, and delayByName only to the watches of single objects. Both are a time.Duration.
	delay, delayByName atomic.Int64
}

const apiName = "api.test"

func apiAddress() string { return netip.AddrPortFrom(viplab.Address4(nodeNumber), 6443).String() }

func startAPIFront(t *testing.T, cluster *apiserver.Cluster, node *netns.Namespace) *apiFront {
	target, err := url.Parse(cluster.URL)
	product.Must(t, err)
	transport, err := rest.TransportFor(rest.AnonymousClientConfig(cluster.Config()))
	product.Must(t, err)
	f := &apiFront{node: node, certificate: testcert.Issue(nil, apiName, apiName)}
	f.proxy = &httputil.ReverseProxy{
		Rewrite: func(r *httputil.ProxyRequest) { r.SetURL(target) }, Transport: transport, FlushInterval: -1,
		ErrorLog:     slog.NewLogLogger(slog.DiscardHandler, slog.LevelError),
		ErrorHandler: func(http.ResponseWriter, *http.Request, error) { panic(http.ErrAbortHandler) },
	}
	f.open(t)
	t.Cleanup(f.close)
	return f
}

func (f *apiFront) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	delay := f.delay.Load()
	if query := r.URL.Query(); query.Has("watch") && strings.Contains(query.Get("fieldSelector"), "metadata.name=") {
		delay += f.delayByName.Load()
	}
	if retry.Sleep(r.Context(), time.Duration(delay)) {
		f.proxy.ServeHTTP(w, r)
	}
}

func (f *apiFront) open(t *testing.T) {
	f.server = serve(t, f.node, apiAddress(), f, f.certificate)
}

// close makes the hosts' connections break, and new ones be refused.
func (f *apiFront) close() { _ = f.server.Close() }

// kubeconfig returns the text of a kubeconfig that reaches the cluster through the front.
func (f *apiFront) kubeconfig(t *testing.T, directPath string) string {
	config, err := clientcmd.LoadFromFile(directPath)
	product.Must(t, err)
	for _, c := range config.Clusters {
		c.Server, c.TLSServerName, c.CertificateAuthorityData = "https://"+apiAddress(), apiName, testcert.CertificatePEM(f.certificate)
	}
	text, err := clientcmd.Write(*config)
	product.Must(t, err)
	return string(text)
}

// serve starts an HTTP server in a namespace, with TLS unless certificate is nil.
func serve(t *testing.T, n *netns.Namespace, address string, handler http.Handler, certificate *tls.Certificate) *http.Server {
	var listener net.Listener
	product.Must(t, n.Do(func() (err error) {
		listener, err = new(net.ListenConfig).Listen(t.Context(), "tcp", address)
		return err
	}))
	server := &http.Server{Handler: handler, ErrorLog: slog.NewLogLogger(slog.DiscardHandler, slog.LevelError)}
	if certificate == nil {
		go func() { _ = server.Serve(listener) }()
	} else {
		server.TLSConfig = &tls.Config{Certificates: []tls.Certificate{*certificate}}
		go func() { _ = server.ServeTLS(listener, "", "") }()
	}
	t.Cleanup(func() { _ = server.Close() })
	return server
}
