package backends

import (
	"context"
	"encoding/json"
	"errors"
	"net/http"
	"net/http/httptest"
	"net/netip"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"

	"headgate/gateway/model"
	"headgate/sync/nginx/luapush"
)

type fakeProxy struct {
	views    map[string]luapush.UpstreamPeers
	overview luapush.Overview
	err      error
}

func (p *fakeProxy) View(_ context.Context, upstream string) (luapush.UpstreamPeers, error) {
	v, ok := p.views[upstream]
	if p.err == nil && !ok {
		return v, &luapush.ResponseError{Status: http.StatusNotFound, Detail: "unknown"}
	}
	return v, p.err
}

func (p *fakeProxy) Overview(context.Context) (luapush.Overview, error) { return p.overview, p.err }

func configuredUpstreams() []*model.Upstream {
	healthy := func(a string) model.Peer { return model.Peer{Address: netip.MustParseAddrPort(a), Weight: 1} }
	down := func(a string) model.Peer {
		return model.Peer{Address: netip.MustParseAddrPort(a), Weight: 1, Down: true}
	}
	draining := func(a string) model.Peer {
		return model.Peer{Address: netip.MustParseAddrPort(a), Weight: 1, Draining: true}
	}
	return []*model.Upstream{
		{ID: "blog/web/80"},
		{ID: "shop/web/80", Peers: []model.Peer{down("10.0.0.1:80"), draining("10.0.0.2:80")}},
		{ID: "shop/web/80#0a1b", Peers: []model.Peer{healthy("10.0.0.1:80")}},
		// This upstream has had no request so far, and so is missing from the proxy's overview.
		{ID: "shop/web2/80", Peers: []model.Peer{down("10.0.0.9:80")}},
	}
}

func TestHandler(t *testing.T) {
	proxy := &fakeProxy{
		views: map[string]luapush.UpstreamPeers{
			"shop/web2/80": {Upstream: "shop/web2/80", Peers: []luapush.PeerView{{Address: "10.0.0.9:80", Share: 1}}},
		},
		overview: luapush.Overview{
			Revision:  5,
			Upstreams: []luapush.UpstreamSummary{{Upstream: "shop/web/80", Ejected: 1, InFlight: 3, Panic: true}, {Upstream: "gone/x/1"}},
		},
	}
	h := Handler(proxy, configuredUpstreams)
	get := func(query string) (int, string) {
		w := httptest.NewRecorder()
		h.ServeHTTP(w, httptest.NewRequestWithContext(t.Context(), http.MethodGet, "/v1/peers"+query, nil))
		return w.Code, strings.TrimSpace(w.Body.String())
	}
	_, body := get("")
	var got List
	if err := json.Unmarshal([]byte(body), &got); err != nil {
		t.Fatal(err)
	}
	// The counts Peers, Draining and Down come from configuredUpstreams. Ejected, InFlight and Panic come from the proxy's overview. The proxy
	// still knows "gone/x/1", but that upstream is not configured, so it must not be listed.
	want := List{Revision: 5, Upstreams: []Upstream{
		{Upstream: "blog/web/80"},
		{Upstream: "shop/web/80", Peers: 2, Draining: 1, Down: 1, Ejected: 1, InFlight: 3, Panic: true},
		{Upstream: "shop/web/80#0a1b", Peers: 1}, {Upstream: "shop/web2/80", Peers: 1, Down: 1},
	}}
	if d := cmp.Diff(want, got); d != "" {
		t.Errorf("(-want +got):\n%s", d)
	}
	// The parameter upstream takes a whole ID, or an ID without its port. "shop/we" is neither.
	for _, c := range []struct {
		query  string
		status int
		want   string
	}{
		{"?upstream=shop/web2", 200, `"upstream":"shop/web2/80"`},
		{"?upstream=shop/web2/80", 200, `"address":"10.0.0.9:80"`},
		{"?upstream=shop/web", 400, "matches several Service ports; write one of shop/web/80, shop/web/80#0a1b"},
		{"?upstream=shop/we", 400, `no such Service port: "shop/we"; write one of those that ` + "`headgate backends` lists"},
		{"?upstream=shop/web/80", 400, "shop/web/80 has not been pushed yet; try again"}, // configured, but missing from the fake proxy
	} {
		if status, body := get(c.query); status != c.status || !strings.Contains(body, c.want) {
			t.Errorf("%s: %d %s, want %d %s", c.query, status, body, c.status, c.want)
		}
	}
	proxy.err = errors.New("nobody answers")
	for _, query := range []string{"", "?upstream=shop/web2"} {
		if status, body := get(query); status != http.StatusBadGateway || body != "nobody answers" {
			t.Errorf("%s: %d %s", query, status, body)
		}
	}
}
