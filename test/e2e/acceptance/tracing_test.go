package acceptance

import (
	"encoding/json"
	"fmt"
	"net"
	"net/http"
	"net/http/httptest"
	"os"
	"regexp"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"headgate/ops/overview"
	"headgate/sync/telemetry/traffic"
	"headgate/test/kit/product"
)

// These constants are the W3C trace context that a client sends. The format is 00-<trace ID>-<parent span ID>-<flags>, and the flags
// 01 mean "sampled".
const (
	clientTrace     = "4bf92f3577b34da6a3ce929d0e0e4736"
	clientSpan      = "00f067aa0ba902b7"
	sampledParent   = "traceparent: 00-" + clientTrace + "-" + clientSpan + "-01"
	unsampledParent = "traceparent: 00-" + clientTrace + "-" + clientSpan + "-00"
)

// serviceWithEndpoints returns the manifests of a Service that has an endpoint at each host:port address.
func serviceOfAddresses(name string, addresses ...string) string {
	text := fmt.Sprintf("apiVersion: v1\nkind: Service\nmetadata: {name: %s}\nspec: {ports: [{name: web, port: 80}]}\n", name)
	for i, address := range addresses {
		host, port, _ := net.SplitHostPort(address)
		text += slice(fmt.Sprint(name, i), name, fmt.Sprintf("ports: [{name: web, port: %s}]\nendpoints: [{addresses: [%s]}]\n", port, host))
	}
	return text
}

// startFlakyService starts two backends and returns the manifests of their Service, "moody". The request path selects a fault, such as
// /fail or /hang. The response header Seen holds the traceparent header that the backend received.
func moodyService(t *testing.T) string {
	var seen sync.Map
	handler := http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		_, again := seen.LoadOrStore(r.URL.Path, true)
		w.Header().Set("Seen", r.Header.Get("Traceparent"))
		switch path := r.URL.Path; {
		case strings.HasPrefix(path, "/fail"):
			w.WriteHeader(http.StatusInternalServerError)
		case path == "/busy-once" && !again:
			w.WriteHeader(http.StatusServiceUnavailable)
		case path == "/hang":
			<-r.Context().Done()
		case path == "/slow":
			<-time.After(100 * time.Millisecond)
		}
	})
	a, b := httptest.NewServer(handler), httptest.NewServer(handler)
	t.Cleanup(a.Close)
	t.Cleanup(b.Close)
	return serviceOfAddresses("moody", a.Listener.Addr().String(), b.Listener.Addr().String())
}

// This test checks the trace context that backends receive, and the spans that the gateway exports to an OpenTelemetry collector.
//
// awaitSpans takes a request path and the expected span names. "GET /cart, pick, GET" stands for the server span (spans[0]), the
// choice of an endpoint (spans[1]) and the request to that endpoint (spans[2]). A retry adds another "pick, GET". A suffix such as
// "!503" is the error type of a failed span.
//
// The word "hush" marks secrets, and "quiet" marks requests that must not be traced. Neither word may reach the collector.
func TestTracing_Integration(t *testing.T) {
	t.Parallel()
	c := startCollector(t)
	settings := func(more string) string {
		return fmt.Sprintf("tracing: {endpoint: 'http://%s', interval: 20ms, %s}", c.address, more)
	}
	// share is the sampling rate. At 0%, a request is only exported for a special reason, such as a sampled parent or an error.
	g := start(t, settings("share: 0%, propagateUnsampled: true"))
	_, port, _ := net.SplitHostPort(g.echo("echo").Address)
	// hostIngress routes <name>.test to a Service. pairs holds annotation names and values.
	site := func(name, service string, pairs ...string) string {
		return ingress(name, name+".test", "/", "Prefix", service, annotations(pairs...))
	}
	g.apply(join(g.service("echo"), moodyService(t), serviceOfAddresses("closed", "127.0.0.77:"+port), serviceOfAddresses("empty"),
		ingress("shop", "shop.test", "/cart", "Prefix", "echo"), site("closed", "closed"), site("empty", "empty"),
		site("moody", "moody", "proxy-next-upstream", "error timeout http_503"),
		site("late", "moody", "proxy-read-timeout", "2", "proxy-next-upstream-timeout", "1"),
		site("untraced", "moody", "enable-opentelemetry", "false"),
		site("named", "echo", "enable-opentelemetry", "true", "opentelemetry-operation-name", "$request_method ${service_name} $other"),
		site("trusting", "echo", "enable-opentelemetry", "true", "opentelemetry-trust-incoming-span", "true"),
		site("guarded", "echo", "auth-url", "http://moody.default.svc/", "auth-response-headers", "Seen"),
		site("wary", "echo", "opentelemetry-trust-incoming-span", "false")))
	// contextAtBackend sends a request and returns the trace headers that the backend received.
	sent := func(url string, header ...string) (traceparent, tracestate string) {
		h := g.wants(url, "200 echo", header...).Echo.Header
		return strings.Join(h.Values("Traceparent"), ","), h.Get("Tracestate")
	}
	file := g.Config
	configuration, err := os.ReadFile(file)
	product.Must(t, err)
	reload := func(tracing string) {
		product.Must(g.t, os.WriteFile(file, []byte(strings.Replace(string(configuration), settings("share: 0%, propagateUnsampled: true"), tracing, 1)), 0o600))
		if out, err := g.Command("reload").CombinedOutput(); err != nil {
			g.t.Fatalf("reload: %v: %s", err, out)
		}
		g.Settle(g.t)
	}
	scrape := func() string {
		return g.Scrape(g.t.Context(), "Accept: application/openmetrics-text;version=1.0.0,text/plain;q=0.5").Must(g.t).Body
	}

	g.scene("unsampled requests get a context, or keep theirs", func(t *testing.T) {
		if got, state := sent("http://shop.test/cart/quiet", unsampledParent, "tracestate: a=1"); "traceparent: "+got != unsampledParent || state != "a=1" {
			t.Errorf("the backend got %q and %q", got, state)
		}
		// Each row is an Ingress name, followed by request headers. The trace context is missing, malformed or not trusted, so each request
		// must get a new trace ID, which is got[3:35].
		seen := map[string]bool{clientTrace: true}
		for _, r := range [][]string{
			{"shop"}, {"shop"}, {"shop"}, {"shop", sampledParent + "0", "tracestate: a=1"}, {"wary", sampledParent, "tracestate: a=1"},
		} {
			got, state := sent("http://"+r[0]+".test/cart/quiet", r[1:]...)
			if !regexp.MustCompile(`^00-[0-9a-f]{32}-[0-9a-f]{16}-00$`).MatchString(got) || seen[got[3:35]] || state != "" {
				t.Fatalf("%q: the backend got %q and %q", r, got, state)
			}
			seen[got[3:35]] = true
		}
		if got := g.wants("http://untraced.test/fail/quiet", "500", sampledParent).Header.Get("Seen"); "traceparent: "+got != sampledParent {
			t.Errorf("without tracing, the backend got %q", got)
		}
	})
	g.scene("a sampled trace is continued", func(t *testing.T) {
		got, state := sent("http://shop.test/cart/7?token=hush", sampledParent, "tracestate: a=1", "Authorization: hush", "Cookie: a=hush", "User-Agent: a\xffb")
		s := c.await(g, "/cart/7", "GET /cart, pick, GET")
		if got != "00-"+clientTrace+"-"+s[2].ID+"-01" || state != "a=1" || s[0].Trace != clientTrace || s[0].Parent != clientSpan || s[0].State != state ||
			s[0].Kind+s[1].Kind+s[2].Kind != "ServerInternalClient" || s[0].Resource["service.name"] != "headgate" {
			t.Errorf("the backend got %q and %q; spans: %+v", got, state, s)
		}
		s[0].has(t, "http.route=/cart", "server.address=shop.test", "http.response.status_code=200", "headgate.source.name=default/shop",
			"headgate.sampling.reason=parent", "user_agent.original=a\uFFFDb", "network.protocol.version=1.1")
		s[2].has(t, "network.peer.address=127.0.0.1", "network.peer.port="+port, "headgate.try.reason=first")
		exemplar := regexp.MustCompile(`request_duration_seconds_bucket{host="shop.test",.* # {trace_id="` + clientTrace + `"}`)
		g.await("an exemplar", func() bool { return exemplar.MatchString(scrape()) })
	})
	g.scene("an auth server gets the same context", func(t *testing.T) {
		h := g.wants("http://guarded.test/guarded", "200 echo", sampledParent).Echo.Header
		s := c.await(g, "/guarded", "GET /, pick, GET")
		if want := "00-" + clientTrace + "-" + s[2].ID + "-01"; h.Get("Seen") != want || !slices.Equal(h["Traceparent"], []string{want}) {
			t.Errorf("the backend got %v, want %s", h, want)
		}
	})
	g.scene("each try says how it ended", func(t *testing.T) {
		got := g.wants("http://moody.test/busy-once", "200", sampledParent).Header.Get("Seen")
		s := c.await(g, "/busy-once", "GET /, pick, GET !503, pick, GET")
		s[4].has(t, "http.request.resend_count=1", "headgate.try.reason=503")
		if !strings.Contains(got, s[4].ID) || s[2].Attributes["server.port"] == s[4].Attributes["server.port"] {
			t.Errorf("the backend got %q; spans: %+v", got, s)
		}
		g.wants("http://closed.test/closed", "502")
		const failed = "GET / !502, pick, GET !connect_failed"
		// OpenResty calls the balancer once more after the last attempt (see spare_try.lua), which adds a span.
		c.await(g, "/closed", failed, failed+", pick !retry_refused")
		g.wants("http://late.test/hang", "504", sampledParent)
		c.await(g, "/hang", "GET / !504, pick, GET !timeout, pick !retry_refused")
		// A request without a route has only a server span, and an overlong User-Agent is omitted from it.
		g.wants("http://unknown.test/nowhere", "404", sampledParent, "User-Agent: "+strings.Repeat("a", 5000))
		c.await(g, "/nowhere", "GET")[0].has(t, "user_agent.original=<nil>")
	})
	g.scene("errors are exported under the ID that the backend got", func(t *testing.T) {
		got := g.wants("http://moody.test/fail", "500").Header.Get("Seen")
		s := c.await(g, "/fail", "GET / !500, pick, GET !500")
		s[0].has(t, "headgate.sampling.reason=error")
		if got != "00-"+s[2].Trace+"-"+s[2].ID+"-00" {
			t.Errorf("the backend got %q; spans: %+v", got, s)
		}
		g.wants("http://empty.test/empty", "503", unsampledParent)
		if s := c.await(g, "/empty", "GET / !503"); s[0].Trace != clientTrace || s[0].Parent != clientSpan {
			t.Errorf("spans: %+v", s)
		}
	})
	// `headgate top` is the live overview of a host's traffic.
	g.scene("top names the route that fails", func(*testing.T) {
		var o overview.Overview
		g.await("traffic figures for shop.test and a warning about empty.test", func() bool {
			g.wants("http://empty.test/", "503")
			g.wants("http://shop.test/cart", "200 echo")
			out, err := g.Command("top", "-o", "json").Output()
			return err == nil && json.Unmarshal(out, &o) == nil &&
				slices.ContainsFunc(o.Attention, func(a overview.Attention) bool { return a.Remedy == "headgate backends default/empty/80" }) &&
				slices.ContainsFunc(o.Traffic.Busiest, func(r traffic.RouteFigures) bool {
					return r.Object == "default/shop" && r.ErrorShare == 0 && r.P99Ms > 0 && r.SentBytesPerSecond > r.ReceivedBytesPerSecond
				})
		}, &o)
	})
	g.scene("slow requests are exported without having had a context", func(t *testing.T) {
		reload(settings("share: 0%, slow: 50ms"))
		if got := g.wants("http://moody.test/slow", "200").Header.Get("Seen"); got != "" {
			t.Errorf("the backend got %q", got)
		}
		c.await(g, "/slow", "GET /, pick, GET")[0].has(t, "headgate.sampling.reason=slow")
	})
	g.scene("annotations win over the configuration", func(t *testing.T) {
		reload(settings("share: 100%, allRoutes: false, trustIncoming: false"))
		if got, _ := sent("http://shop.test/cart/quiet"); got != "" {
			t.Errorf("the backend of a route that is not traced got %q", got)
		}
		sent("http://named.test/on", sampledParent)
		if s := c.await(g, "/on", "GET echo $other, pick, GET"); s[0].Trace == clientTrace || s[0].Parent != "" {
			t.Errorf("spans: %+v", s)
		}
		sent("http://trusting.test/trusting", sampledParent)
		if s := c.await(g, "/trusting", "GET /, pick, GET"); s[0].Parent != clientSpan {
			t.Errorf("spans: %+v", s)
		}
	})
	g.scene("off", func(t *testing.T) {
		reload("")
		// Only exemplars need the OpenMetrics format, which ends with "# EOF".
		if got, _ := sent("http://named.test/quiet"); got != "" || strings.Contains(scrape(), "# EOF") {
			t.Errorf("the backend got %q, or the metrics are still OpenMetrics", got)
		}
	})
	if found := regexp.MustCompile(`.*(hush|quiet).*`).FindString(c.output.String()); found != "" {
		t.Errorf("this must not be exported: %s", found)
	}
}
