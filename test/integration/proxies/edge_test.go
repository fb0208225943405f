// Package proxies_test checks behaviour that differs between releases of nginx, of its Lua module, and of OpenResty.
// `make test-proxy` runs it, along with parts of other suites, against a chosen nginx binary.
package proxies_test

import (
	"context"
	"crypto/tls"
	"fmt"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"regexp"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/quic-go/quic-go"
	"github.com/quic-go/quic-go/http3"

	"headgate/sync/nginx/nginxproc"
	"headgate/test/kit/httpclient"
	"headgate/test/kit/product"
	"headgate/test/kit/testcert"
)

func TestMain(m *testing.M) { os.Exit(product.Isolate(m.Run, product.Headgate)) }

// workerConnections is small, so that a test can fill a worker.
const workerConnections = 256

// edge is the gateway under test. It also listens for HTTP/3 if its nginx supports that.
type edge struct {
	*product.Gateway
	client   httpclient.Client
	hasHTTP3 bool
}

func newEdge(t *testing.T, workers int) edge {
	t.Helper()
	found, err := nginxproc.Detect(t.Context(), nginxproc.Search{Binary: product.Proxy()})
	product.Must(t, err)
	g := product.NewGateway(t, "")
	g.Configure(fmt.Sprintf(`listeners: {http: [%q], https: [%q], http3: %t}
proxy: {mode: managed, stopWithDaemon: true, workerProcesses: %d, workerConnections: %d}`,
		g.HTTP, g.HTTPS, found.Features.HTTP3, workers, workerConnections))
	g.Write("class.yaml", product.Class("headgate"))
	return edge{Gateway: g, client: httpclient.Client{HTTP: g.HTTP, HTTPS: g.HTTPS}, hasHTTP3: found.Features.HTTP3}
}

func (e edge) serve(t *testing.T, manifests ...string) {
	t.Helper()
	e.Write("site.yaml", manifests...)
	e.Start()
	e.Settle(t)
}

// newHTTP3Transport returns a transport with its own QUIC connection. It skips the test if nginx lacks HTTP/3.
func (e edge) newHTTP3Transport(t *testing.T) *http3.Transport {
	t.Helper()
	if !e.hasHTTP3 {
		t.Skip("this proxy has no HTTP/3; run make test-proxy")
	}
	transport := &http3.Transport{
		TLSClientConfig: httpclient.SNI(""),
		QUICConfig:      &quic.Config{HandshakeIdleTimeout: product.WaitTimeout, MaxIdleTimeout: product.WaitTimeout},
		Dial: func(ctx context.Context, _ string, tlsConfig *tls.Config, config *quic.Config) (*quic.Conn, error) {
			return quic.DialAddr(ctx, e.HTTPS, tlsConfig, config)
		},
	}
	t.Cleanup(func() { _ = transport.Close() })
	return transport
}

func (e edge) forEachProtocol(t *testing.T, run func(*testing.T, http.RoundTripper)) {
	t.Helper()
	for i, protocol := range []httpclient.Protocol{httpclient.HTTP1, httpclient.HTTP2} {
		transport := httpclient.Client{HTTPS: e.HTTPS, Protocol: protocol}.Transport()
		t.Run(fmt.Sprint("HTTP", i+1), func(t *testing.T) { run(t, transport) })
		transport.CloseIdleConnections()
	}
	t.Run("HTTP3", func(t *testing.T) { run(t, e.newHTTP3Transport(t)) })
}

func (e edge) sendRaw(t *testing.T, text string) net.Conn {
	t.Helper()
	conn, err := new(net.Dialer).DialContext(t.Context(), "tcp", e.HTTP)
	product.Must(t, err)
	t.Cleanup(func() { _ = conn.Close() })
	_, _ = conn.Write([]byte(text)) // a full worker may have closed the connection already
	return conn
}

func (e edge) queryControlSocket(t *testing.T, path string) httpclient.Response {
	t.Helper()
	return httpclient.Unix(filepath.Join(e.RuntimeDir, "proxy", "control.sock")).Get(t.Context(), "http://proxy"+path).Must(t)
}

func (e edge) upstreamStat(t *testing.T, application, field string) int {
	t.Helper()
	report := e.queryControlSocket(t, fmt.Sprintf("/v1/peers?upstream=%[1]s/%[1]s/80", application)).Body
	match := regexp.MustCompile(`"` + field + `":(\d+)`).FindStringSubmatch(report)
	if match == nil {
		t.Fatalf("no %s in %s", field, report)
	}
	n, err := strconv.Atoi(match[1])
	product.Must(t, err)
	return n
}

func (e edge) awaitUpstreamStat(t *testing.T, application, field string, want int) {
	t.Helper()
	product.Within(t, 50*time.Second, func() error {
		if got := e.upstreamStat(t, application, field); got != want {
			return fmt.Errorf("%s of %s is %d, want %d", field, application, got, want)
		}
		return nil
	})
}

func (e edge) httpRoute(t *testing.T, name, ruleFields string) string {
	t.Helper()
	_, port, _ := net.SplitHostPort(e.HTTPS)
	selfSigned := testcert.Issue(nil, name, name+".test")
	secret := product.TLSSecret("tls, namespace: "+name, selfSigned)
	return secret + strings.NewReplacer("$NAME", name, "$PORT", port, "$RULE_FIELDS", ruleFields).Replace(`---
apiVersion: gateway.networking.k8s.io/v1
kind: GatewayClass
metadata: {name: $NAME}
spec: {controllerName: headgate.io/ingress}
---
apiVersion: gateway.networking.k8s.io/v1
kind: Gateway
metadata: {name: edge, namespace: $NAME}
spec:
  gatewayClassName: $NAME
  listeners: [{name: https, protocol: HTTPS, port: $PORT, hostname: $NAME.test, tls: {certificateRefs: [{name: tls}]}}]
---
apiVersion: gateway.networking.k8s.io/v1
kind: HTTPRoute
metadata: {name: web, namespace: $NAME}
spec: {parentRefs: [{name: edge}], rules: [{backendRefs: [{name: $NAME, port: 80}], $RULE_FIELDS}]}
`)
}
