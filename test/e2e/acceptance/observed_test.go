package acceptance

import (
	"bytes"
	"crypto/tls"
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/prometheus/client_golang/prometheus/testutil/promlint"
	"github.com/prometheus/common/expfmt"
	"github.com/prometheus/common/model"

	"headgate/test/kit/backend"
	"headgate/test/kit/httpclient"
	"headgate/test/kit/product"
)

// serveFakeGRPC imitates a gRPC server. It echoes the message, and sends trailers. In the header X-Metadata, it reports the request's
// protocol, its metadata and its TE header.
func serveFakeGRPC(w http.ResponseWriter, r *http.Request) {
	w.Header().Set("Content-Type", "application/grpc")
	w.Header().Set("Trailer", "Grpc-Status, Grpc-Message")
	w.Header().Set("X-Metadata", r.Proto+" "+r.Header.Get("X-Metadata")+" "+r.Header.Get("Te"))
	_, _ = io.Copy(w, r.Body)
	w.Header().Set("Grpc-Status", "0")
	w.Header().Set("Grpc-Message", "well")
}

func startGRPC(t *testing.T, name string, tlsConfig *tls.Config) *backend.Backend {
	t.Helper()
	server := httptest.NewUnstartedServer(http.HandlerFunc(serveFakeGRPC))
	server.Config.ReadHeaderTimeout = 10 * time.Second
	server.Config.Protocols = new(http.Protocols)
	if tlsConfig == nil {
		server.Config.Protocols.SetUnencryptedHTTP2(true)
		server.Start()
	} else {
		server.Config.Protocols.SetHTTP2(true)
		server.TLS = tlsConfig
		server.EnableHTTP2 = true
		server.StartTLS()
	}
	t.Cleanup(server.Close)
	return &backend.Backend{Name: name, Address: server.Listener.Addr().String()}
}

func (g *gateway) callGRPC(host, message string) httpclient.Response {
	return httpclient.Client{HTTPS: g.HTTPS, Protocol: httpclient.HTTP2}.Do(g.t.Context(), httpclient.Request{
		Method: http.MethodPost, URL: "https://" + host + "/pkg.Service/Method", Body: message,
		Header: []string{"Content-Type: application/grpc", "Te: trailers", "X-Metadata: mine"},
	})
}

// With backend-protocol GRPC or GRPCS, messages, metadata and trailers pass through unchanged.
func TestGRPCBackend(t *testing.T) {
	t.Parallel()
	g := startGateway(t, "")
	g.backends["rpc"] = startGRPC(t, "rpc", nil)
	g.backends["rpcs"] = startGRPC(t, "rpcs", &tls.Config{MinVersion: tls.VersionTLS12})
	g.apply(join(g.service("rpc"), ingress("rpc", "rpc.test", "/", "Prefix", "rpc", annotations("backend-protocol", "GRPC")),
		g.service("rpcs"), ingress("rpcs", "rpcs.test", "/", "Prefix", "rpcs", annotations("backend-protocol", "GRPCS"))))
	const message = "\x00\x00\x00\x00\x05hello" // a gRPC frame: a flag byte, a 32-bit length and the payload
	for _, host := range []string{"rpc.test", "rpcs.test"} {
		res := g.callGRPC(host, message).Must(t)
		if res.Status != 200 || res.Body != message {
			t.Errorf("%s: want the message echoed, got %d %q", host, res.Status, res.Body)
		}
		if got, want := res.Header.Get("X-Metadata"), "HTTP/2.0 mine trailers"; got != want {
			t.Errorf("%s: the backend saw the protocol, metadata and TE header %q, want %q", host, got, want)
		}
		if res.Trailer.Get("Grpc-Status") != "0" || res.Trailer.Get("Grpc-Message") != "well" {
			t.Errorf("%s: want the backend's trailers, got %v", host, res.Trailer)
		}
	}
}

// scrape fetches the daemon's metrics. The keys of series look like "name label=value label=value".
// The value of a histogram is its number of observations.
func scrape(t *testing.T, address string) (text []byte, series map[string]float64) {
	t.Helper()
	client := httpclient.Client{Gzip: true, Timeout: 10 * time.Second}
	text = []byte(client.Get(t.Context(), "http://"+address+"/metrics").Must(t).Body)
	parser := expfmt.NewTextParser(model.LegacyValidation)
	families, err := parser.TextToMetricFamilies(bytes.NewReader(text))
	if err != nil {
		t.Fatalf("%v\n%s", err, text)
	}
	series = map[string]float64{}
	for name, f := range families {
		for _, m := range f.GetMetric() {
			key := name
			for _, l := range m.GetLabel() {
				key += " " + l.GetName() + "=" + l.GetValue()
			}
			// A metric has only one type, so two of these terms are 0.
			series[key] = m.GetCounter().GetValue() + m.GetGauge().GetValue() + float64(m.GetHistogram().GetSampleCount())
		}
	}
	return text, series
}

// Requests are counted by host, Ingress, Service and status. All unknown hosts share one series, so that clients cannot create labels.
func TestMetricsAfterTraffic(t *testing.T) {
	t.Parallel()
	accessLogPath := filepath.Join(product.PublicDir(t), "access.log")
	g := startGateway(t, fmt.Sprintf("accessLog: {path: %q, format: json}\n", accessLogPath))
	address := g.Metrics
	g.apply(join(g.service("shop"), ingress("shop", "shop.test", "/", "Prefix", "shop"),
		ingress("quiet", "quiet.test", "/", "Prefix", "shop", annotations("enable-access-log", "false"))))
	for range 3 {
		g.expectResponse("http://shop.test/cart?token=s3cret", "200 shop")
		g.expectResponse("http://quiet.test/", "200 shop")
	}
	for i := range 10 {
		g.expectResponse(fmt.Sprintf("http://unknown%d.test/", i), "404")
	}
	const shop = "headgate_proxy_requests_total host=shop.test ingress=default/shop kind=Ingress method=GET " +
		"namespace=default port=80 service=shop status=200"
	const unknownSeries = "headgate_proxy_requests_total host= ingress= kind= method=GET namespace= port= service= status=404"
	var text []byte
	var series map[string]float64
	g.await("the requests are counted", func() bool {
		text, series = scrape(t, address)
		return series[shop] >= 3 && series[unknownSeries] >= 10
	}, &series)
	for name, want := range map[string]float64{shop: 3, "headgate_proxy_up": 1, "headgate_reconcile_ready": 1} {
		if series[name] != want {
			t.Errorf("%s is %v, want %v", name, series[name], want)
		}
	}
	if n := strings.Count(string(text), "unknown1.test"); n != 0 {
		t.Errorf("a hostname that a client chose appears in the metrics %d times", n)
	}
	// headgate's own metrics must follow the naming rules of Prometheus.
	problems, err := promlint.New(bytes.NewReader(text)).Lint()
	if err != nil {
		t.Error(err)
	}
	for _, p := range problems {
		if strings.HasPrefix(p.Metric, "headgate_") {
			t.Errorf("%s: %s", p.Metric, p.Text)
		}
	}
	g.expectAccessLog(accessLogPath, "shop.test", 3)
}

// expectAccessLog waits until the access log has n lines for a host. It checks that all lines are JSON,
// and that they contain neither the query's token nor the host whose logging is off.
func (g *gateway) expectAccessLog(path, host string, n int) {
	g.t.Helper()
	var text []byte
	g.await("the requests are logged", func() bool {
		var err error
		if text, err = os.ReadFile(path); err != nil {
			g.t.Fatal(err)
		}
		return strings.Count(string(text), `"host":"`+host+`"`) == n && bytes.HasSuffix(text, []byte("\n"))
	})
	for line := range strings.Lines(string(text)) {
		var object map[string]any
		if err := json.Unmarshal([]byte(line), &object); err != nil {
			g.t.Errorf("%v: %q", err, line)
		}
	}
	if bytes.Contains(text, []byte("s3cret")) || bytes.Contains(text, []byte("quiet.test")) {
		g.t.Errorf("the access log has the token, or the host whose logging is off: %s", text)
	}
}
