package nginx_test

import (
	"fmt"
	"net/http"
	"net/netip"
	"strings"
	"testing"

	"headgate/gateway/model"
	"headgate/test/kit/httpclient"
)

// The listeners of both IP families share their server blocks, which must still serve each protocol on each address.
func TestBothFamiliesShareAServerBlock(t *testing.T) {
	t.Parallel()
	p, _ := startProxyWithHosts(t, defaultSettings(), newHost("a.test", newRoute(model.PathPrefix, "/", "d/a/80")))
	hasHTTP3 := installedNginx(t).Features.HTTP3
	p.model.Listeners[1].HTTP3 = hasHTTP3
	for _, l := range p.model.Listeners {
		l.Address = netip.AddrPortFrom(netip.IPv6Loopback(), l.Address.Port())
		p.model.Listeners = append(p.model.Listeners, l)
	}
	oldWorkers := p.workerPIDs()
	if blocks := strings.Count(string(p.reload().Text), "error_page 502 = @headgate_refused;"); blocks != 2 {
		t.Errorf("nginx.conf has %d server blocks for clients, want one for HTTP and one for HTTPS", blocks)
	}
	p.awaitWorkersExit(oldWorkers)
	p.push()

	for _, ip := range []netip.Addr{p.http.Addr(), netip.IPv6Loopback()} {
		p.http, p.https = netip.AddrPortFrom(ip, p.http.Port()), netip.AddrPortFrom(ip, p.https.Port())
		responses := map[string]httpclient.Response{
			"HTTP/1.1 http":  p.httpClient(httpclient.HTTP1).Get(t.Context(), "http://a.test/").Must(t),
			"HTTP/2.0 https": p.httpClient(httpclient.HTTP2).Get(t.Context(), "https://a.test/").Must(t),
		}
		if hasHTTP3 {
			responses["HTTP/3.0 https"] = p.sendOverHTTP3(p.quicClient(), testRequest{host: "a.test", path: "/"})
		}
		for want, got := range responses {
			sent := got.Echo.Header
			summary := fmt.Sprint(got.Proto, " ", sent.Get("X-Forwarded-Proto"))
			if got.Status != http.StatusOK || summary != want || sent.Get("X-Real-IP") != ip.String() {
				t.Errorf("%s to %s: got %d over %s, and the backend has received %v", want, ip, got.Status, got.Proto, sent)
			}
		}
	}
}
