package explain

import (
	"net/netip"
	"strings"
	"testing"

	"headgate/gateway/model"
)

func TestHintAtTheIgnoredHeaderOfATrustedProxy(t *testing.T) {
	for name, c := range map[string]struct {
		change   func(*Query, *DaemonState)
		wantHint bool
	}{
		"trusted proxy":       {func(*Query, *DaemonState) {}, true},
		"no client":           {func(q *Query, _ *DaemonState) { q.Client = "" }, true},
		"other client":        {func(q *Query, _ *DaemonState) { q.Client = "203.0.113.1" }, false},
		"no header":           {func(q *Query, _ *DaemonState) { q.Header = nil }, false},
		"no trusted proxies":  {func(q *Query, s *DaemonState) { q.Client, s.Settings.TrustedProxies = "", nil }, false},
		"useForwardedHeaders": {func(_ *Query, s *DaemonState) { s.Settings.UseForwardedHeaders = true }, false},
		"headers.realIP":      {func(_ *Query, s *DaemonState) { s.Settings.HTTP.RealIP = true }, false},
		"PROXY protocol":      {func(_ *Query, s *DaemonState) { s.Listeners[0].ProxyProtocol = true }, false},
	} {
		routed := goldenCases()[0]
		query := Query{URL: "http://shop.test/cart", Client: "10.0.0.5", Header: []string{"x-forwarded-for: 198.51.100.7"}}
		state := testDaemonState()
		state.Settings.HTTP = model.DefaultHTTP()
		state.Settings.TrustedProxies = []netip.Prefix{netip.MustParsePrefix("10.0.0.0/8")}
		c.change(&query, &state)
		got, err := Explain(t.Context(), query, &fakeProxy{result: routed.probeResult, peers: routed.peers}, state)
		if err != nil || strings.Contains(strings.Join(got.Hints, "\n"), "set useForwardedHeaders") != c.wantHint {
			t.Errorf("%s: got the hints %q and the error %v", name, got.Hints, err)
		}
	}
}
