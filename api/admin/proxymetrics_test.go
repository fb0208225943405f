package admin

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/prometheus/client_golang/prometheus/testutil/promlint"
	dto "github.com/prometheus/client_model/go"
	"github.com/prometheus/common/expfmt"
	"github.com/prometheus/common/model"

	"headgate/api/proxymetrics"
)

// headgate_proxy_up must also be 0 if the response has a metric that belongs to the daemon, such as go_goroutines.
func TestProxyMetrics(t *testing.T) {
	// The fields are the numbers of all, ejected and down endpoints, the panic flag, the requests in flight (empty), and the upstream's ID.
	const upstreamLine = "#upstream\t1\t0\t0\t0\t\tshop/cart/80\n"
	// The host label contains an escaped quote, backslash and newline, which must all reach the scraper unchanged.
	const validMetrics = "# HELP headgate_proxy_requests_total Requests.\n# TYPE headgate_proxy_requests_total counter\n" +
		"headgate_proxy_requests_total{host=\"a\\\"\\\\b\\n.test\"} 7\n"
	for name, c := range map[string]struct {
		proxyResponse string
		err           error
		wantUp        bool
	}{
		"valid metrics":      {proxyResponse: validMetrics, wantUp: true},
		"nothing counted":    {proxyResponse: "", wantUp: true},
		"no response":        {err: errors.New("the control socket is gone")},
		"garbage":            {proxyResponse: "<html>503</html>"},
		"compact lines":      {proxyResponse: string(routeLines(2)) + upstreamLine, wantUp: true},
		"a bad compact line": {proxyResponse: "#route/2\tx\n"},
		"cut in a line":      {proxyResponse: validMetrics[:len(validMetrics)-10]},
		"a foreign family":   {proxyResponse: validMetrics + "# TYPE go_goroutines gauge\ngo_goroutines 1\n"},
		"forged proxy_up":    {proxyResponse: "# TYPE headgate_proxy_up gauge\nheadgate_proxy_up 1\n"},
		"duplicate series":   {proxyResponse: validMetrics + "headgate_proxy_requests_total{host=\"a\\\"\\\\b\\n.test\"} 8\n", wantUp: true},
	} {
		t.Run(name, func(t *testing.T) {
			m := NewMetrics(healthyStatus)
			m.IncludeProxy(func(context.Context) ([]byte, error) { return []byte(c.proxyResponse), c.err })
			w := httptest.NewRecorder()
			m.serveDaemonScrape(w, httptest.NewRequestWithContext(t.Context(), http.MethodGet, "/metrics", nil))
			body := w.Body.String()
			if w.Code != http.StatusOK || !strings.Contains(body, "\nheadgate_reconcile_ready 1\n") || !strings.Contains(body, "\ngo_goroutines ") {
				t.Fatalf("want 200 with the daemon's metrics, got %d %s", w.Code, body)
			}
			if got := strings.Contains(body, "\nheadgate_proxy_up 1\n"); got != c.wantUp {
				t.Errorf("up: %v, want %v", got, c.wantUp)
			}
			if c.proxyResponse == validMetrics && !strings.Contains(body, `{host="a\"\\b\n.test"} 7`) {
				t.Errorf("what the proxy counted is missing:\n%s", body)
			}
			parser := expfmt.NewTextParser(model.LegacyValidation)
			if _, err := parser.TextToMetricFamilies(strings.NewReader(body)); err != nil {
				t.Errorf("the whole cannot be parsed: %v", err)
			}
			problems, err := promlint.New(strings.NewReader(body)).Lint()
			if err != nil {
				t.Error(err)
			}
			for _, p := range problems {
				if strings.HasPrefix(p.Metric, "headgate_") {
					t.Errorf("%s: %s", p.Metric, p.Text)
				}
			}
		})
	}
}

func TestLargeProxyMetrics(t *testing.T) {
	// The daemon parses at most maxParsedBytes. The repeated line has more than 30 bytes, so the text exceeds that limit.
	text := strings.Repeat("# a comment, which a parser would drop\n", maxParsedBytes/30) + "headgate_proxy_workers 2\n"
	m := NewMetrics(healthyStatus)
	m.IncludeProxy(func(context.Context) ([]byte, error) { return []byte(text), nil })
	server := httptest.NewServer(http.HandlerFunc(m.serveDaemonScrape))
	defer server.Close()
	for _, disableCompression := range []bool{true, false} {
		req, _ := http.NewRequestWithContext(t.Context(), http.MethodGet, server.URL, nil)
		res, err := (&http.Transport{DisableCompression: disableCompression, DisableKeepAlives: true}).RoundTrip(req)
		if err != nil {
			t.Fatal(err)
		}
		body, err := io.ReadAll(res.Body)
		_ = res.Body.Close()
		if err != nil {
			t.Fatal(err)
		}
		daemonMetricsText, unchanged := strings.CutSuffix(string(body), text)
		if !unchanged {
			t.Fatal("the response does not end with the proxy's unchanged text")
		}
		wasCompressed := res.Uncompressed // set if the transport has decompressed the body
		if wantCompressed := !disableCompression; wasCompressed != wantCompressed {
			t.Fatalf("compressed: %t, want %t", wasCompressed, wantCompressed)
		}
		if expfmt.ResponseFormat(res.Header).FormatType() != expfmt.TypeTextPlain {
			t.Fatalf("want the text format, got the headers %v", res.Header)
		}
		if !strings.Contains(daemonMetricsText, "\nheadgate_proxy_up 1\n") ||
			!strings.Contains(daemonMetricsText, "\nheadgate_reconcile_ready 1\n") {
			t.Errorf("the daemon's metrics are missing:\n%s", daemonMetricsText)
		}
	}
}

// When all of headgate's processes hang, a scrape must take only as long as the longest timeout. Here the status and two collectors
// take 3 s each, and the request to the proxy ends after proxyTimeout (5 s).
//
// The scrape must still contain the daemon's metrics and the output of the translator.
func TestHungProcessesAreScrapedConcurrently(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		hang := func(context.Context) Collector { <-time.After(3 * time.Second); return nil }
		m := NewMetrics(func() Status {
			hang(t.Context())
			s := healthyStatus()
			s.VIPProcess = &Process{Error: "it has been silent"}
			return s
		})
		m.Include(hang)
		m.IncludeForHost(hang)
		m.IncludeProxy(func(ctx context.Context) ([]byte, error) { <-ctx.Done(); return nil, ctx.Err() })
		m.SetTranslator(func(w *proxymetrics.Writer, _ proxymetrics.Report) { w.Sample("translated", 1) })
		w := httptest.NewRecorder()
		began := time.Now()
		m.ServeHostScrape(w, httptest.NewRequestWithContext(t.Context(), http.MethodGet, "/metrics", nil))
		if took := time.Since(began); took != proxyTimeout {
			t.Errorf("the scrape took %s", took)
		}
		for _, line := range []string{"headgate_proxy_up 0", `headgate_unit_up{unit="vip"} 0`, "headgate_reconcile_ready 1", "translated{} 1"} {
			if !strings.Contains(w.Body.String(), "\n"+line+"\n") {
				t.Errorf("no %s in:\n%s", line, w.Body)
			}
		}
	})
}

// routeLines returns a response of the proxy in its compact format, with one tab-separated line of counters per route.
// Each route has had one request. The fields are:
//
//	90, 1200          the bytes received and sent
//	"2 1", "1 1"      the request and upstream durations: the sum in milliseconds, and the count of the first histogram bucket
//	GET/200=1         the requests by method and status
//	(empty)           the failures by reason
//	h0.test, shop/h0  the host and the Ingress
//	cart, 80          the Service and its port
func routeLines(routes int) (text []byte) {
	for i := range routes {
		text = fmt.Appendf(text, "#route/2\t90\t1200\t2 1\t1 1\tGET/200=1 \t\th%d.test\tshop/h%[1]d\tcart\t80\n", i)
	}
	return text
}

func scrapeRoutes(tb testing.TB, proxyResponse []byte, header http.Header) *httptest.ResponseRecorder {
	m := NewMetrics(healthyStatus)
	m.IncludeProxy(func(context.Context) ([]byte, error) { return proxyResponse, nil })
	request := httptest.NewRequestWithContext(tb.Context(), http.MethodGet, "/metrics", nil)
	request.Header = header
	w := httptest.NewRecorder()
	m.serveDaemonScrape(w, request)
	return w
}

func TestProtobufHasTheSameSeriesAsText(t *testing.T) {
	protobuf := expfmt.NewFormat(expfmt.TypeProtoDelim)
	accept := http.Header{"Accept": {string(protobuf)}}
	text := scrapeRoutes(t, routeLines(3), nil).Body.String()
	decoder := expfmt.NewDecoder(scrapeRoutes(t, routeLines(3), accept).Body, protobuf)
	compared := 0
	family := new(dto.MetricFamily)
	for decoder.Decode(family) == nil {
		if !strings.HasPrefix(family.GetName(), proxyPrefix) {
			continue
		}
		compared++
		var want strings.Builder
		if _, err := expfmt.MetricFamilyToText(&want, family); err != nil || !strings.Contains(text, want.String()) {
			t.Errorf("the text lacks this (%v):\n%s", err, &want)
		}
	}
	const minFamilies = 6 // keeps the test from passing if both formats lack the route metrics
	if want := strings.Count(text, "# TYPE "+proxyPrefix); compared != want || compared < minFamilies {
		t.Errorf("protobuf has %d families of the proxy, and the text %d", compared, want)
	}
	// Protobuf requires parsing the proxy's metrics. With too many routes for that, the daemon falls back to the text format.
	if large := scrapeRoutes(t, routeLines(5000), accept); expfmt.ResponseFormat(large.Header()).FormatType() != expfmt.TypeTextPlain {
		t.Errorf("a site that is too large to parse gets %v", large.Header())
	}
}

// Each route expands to 31 series, and parsing them would take about 1,000 allocations. A scrape in the text format must avoid that.
func TestAScrapeAllocatesLittleForEachRoute(t *testing.T) {
	const routes = 2000
	response := routeLines(routes)
	allocations := testing.AllocsPerRun(1, func() { scrapeRoutes(t, response, nil) })
	if perRoute := allocations / routes; perRoute > 15 {
		t.Errorf("%.0f allocations for each route, want at most 15", perRoute)
	}
}

func TestAScrapeIsCompressedOnlyOnRequest(t *testing.T) {
	for accepted, want := range map[string]string{"": "", "gzip": "gzip", "br, gzip; q=0.5": "gzip", "gzip;q=0": "", "gzip;q=0.0, br": ""} {
		if got := scrapeRoutes(t, routeLines(1), http.Header{"Accept-Encoding": {accepted}}).Header().Get("Content-Encoding"); got != want {
			t.Errorf("Accept-Encoding %q: got %q, want %q", accepted, got, want)
		}
	}
}

func BenchmarkScrape(b *testing.B) {
	response := routeLines(3000)
	for b.Loop() {
		scrapeRoutes(b, response, http.Header{"Accept-Encoding": {"gzip"}})
	}
}
