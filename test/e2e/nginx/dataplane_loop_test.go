package nginx_test

import (
	"fmt"
	"net/netip"
	"strings"
	"testing"

	"headgate/gateway/model"
	"headgate/internal/sorted"
)

// externalUpstream returns an upstream with one endpoint that is marked as possibly outside the cluster. Such an endpoint could lead
// back to the gateway, so the proxy enables loop detection for it.
func dpBack(id model.UpstreamID, to netip.AddrPort) *model.Upstream {
	return &model.Upstream{ID: id, Algorithm: model.RoundRobin, Peers: []model.Peer{{Address: to, Weight: 1}}, Outside: true}
}

// Each gateway appends "headgate" to the CDN-Loop header, and returns 508 Loop Detected if the header already has five such entries.
// Here two proxies forward to each other, and the gRPC route forwards to its own proxy. Every request must end on its sixth pass.
func TestLoopEnds(t *testing.T) {
	t.Parallel()
	settings := dpSettings()
	settings.RequestMetrics = true
	grpc := model.Profile{Protocol: model.ProtocolGRPCS}
	a, b := dpStart(t, settings, grpc), dpStart(t, settings)
	over := dpProtocolRoute("/grpc", "d/tls/80", grpc)
	a.model.Upstreams = sorted.Of(dpBack("d/b/80", b.http), dpBack("d/tls/80", a.https))
	a.model.Hosts = []*model.Host{dpHost("loop.test", over, dpRoute(model.PathPrefix, "/", "d/b/80"))}
	b.model.Upstreams = sorted.Of(dpBack("d/a/80", a.http))
	b.model.Hosts = []*model.Host{dpHost("loop.test", dpRoute(model.PathPrefix, "/", "d/a/80"))}
	a.push()
	b.push()
	for name, r := range map[string]dpRequest{
		"HTTP/1":                       {path: "/"},
		"HTTP/2":                       {path: "/", tls: true, http2: true},
		"gRPC":                         {path: "/grpc", tls: true, http2: true, method: "POST", header: map[string]string{"Content-Type": "application/grpc"}},
		"WebSocket":                    {path: "/", header: map[string]string{"Connection": "Upgrade", "Upgrade": "websocket"}},
		"a client that drops the mark": {path: "/", header: map[string]string{"Connection": "close, CDN-Loop"}},
		"a CDN in front":               {path: "/", header: map[string]string{"CDN-Loop": "cdn.example; v=1"}},
	} {
		r.host = "loop.test"
		if got := a.do(r); got.Status != 508 || !strings.Contains(got.Body, "leads back to the gateway") {
			t.Errorf("%s: %d %s", name, got.Status, got.Body)
		}
	}
	a.eventually("each request is counted in each gateway that it went through", func() error {
		n := 0.0
		for _, p := range []*dpProxy{a, b} {
			for series, count := range dpSeries(p.metrics()[dpRequestsTotal]) {
				if strings.Contains(series, "status=508") {
					n += count
				}
			}
		}
		if n != 6*6 {
			return fmt.Errorf("%v times, want 6 for each of 6 requests", n)
		}
		return nil
	})
}

// A chain of up to five gateways is allowed. Entries of other proxies in CDN-Loop, even with similar names, do not count.
func TestGatewaysInARow(t *testing.T) {
	t.Parallel()
	p, _ := dpServe(t, dpSettings(), dpHost("a.test", dpRoute(model.PathPrefix, "/", "d/a/80")))
	for u := range p.model.Upstreams.All() {
		outside := *u
		outside.Outside = true
		p.model.Upstreams = p.model.Upstreams.With(&outside)
	}
	p.push()
	for sent, want := range map[string]string{
		"":                             "headgate",
		"cdn.example; v=1":             "cdn.example; v=1, headgate",
		strings.Repeat("a, ", 9) + "a": strings.Repeat("a, ", 9) + "a, headgate",
		"my-headgate, headgate.test":   "my-headgate, headgate.test, headgate",
		"headgate, headgate; v=1, headgate, headgate": "headgate, headgate; v=1, headgate, headgate, headgate",
	} {
		r := dpRequest{host: "a.test", path: "/", header: map[string]string{}}
		if sent != "" {
			r.header["CDN-Loop"] = sent
		}
		got := p.do(r)
		if !got.Echoed() || got.Echo.Header.Get("CDN-Loop") != want {
			t.Errorf("%q: %d %s", sent, got.Status, got.Body)
		}
	}
	if got := p.do(dpRequest{host: "a.test", path: "/",
		header: map[string]string{"CDN-Loop": strings.Repeat("headgate,", 5)}}); got.Status != 508 {
		t.Errorf("status after five gateways: %d", got.Status)
	}
}
