package backends

import (
	"context"
	"errors"
	"net/http"
	"net/netip"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"

	"headgate/gateway/model"
	"headgate/internal/health"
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

func TestListAllAndPeersOf(t *testing.T) {
	proxy := &fakeProxy{
		views: map[string]luapush.UpstreamPeers{
			"shop/web2/80": {Upstream: "shop/web2/80", Peers: []luapush.PeerView{{Address: "10.0.0.9:80", Share: 1}}},
		},
		overview: luapush.Overview{
			Revision:  5,
			Upstreams: []luapush.UpstreamSummary{{Upstream: "shop/web/80", Ejected: 1, InFlight: 3, Panic: true}, {Upstream: "gone/x/1"}},
		},
	}
	got, err := ListAll(t.Context(), proxy, configuredUpstreams())
	if err != nil {
		t.Fatal(err)
	}
	// The counts Peers, Draining and Down come from configuredUpstreams. Ejected, InFlight and Panic come from the proxy's overview. The proxy
	// still knows "gone/x/1", but that upstream is not configured, so it must not be listed.
	want := List{Revision: 5, Upstreams: []Upstream{
		{Upstream: "blog/web/80", InFlightUnknown: true},
		{Upstream: "shop/web/80", Peers: 2, Draining: 1, Down: 1, Ejected: 1, InFlight: 3, Panic: true},
		{Upstream: "shop/web/80#0a1b", Peers: 1, InFlightUnknown: true}, {Upstream: "shop/web2/80", Peers: 1, Down: 1, InFlightUnknown: true},
	}}
	for i, verdict := range []health.Verdict{
		{Tone: health.Bad, Text: "no ready pods"}, {Tone: health.Bad, Text: "most are down or ejected"},
		{Tone: health.Neutral, Text: "no recent success"}, {Tone: health.Bad, Text: "all are down"},
	} {
		want.Upstreams[i].Verdict = verdict
	}
	if d := cmp.Diff(want, got); d != "" {
		t.Errorf("(-want +got):\n%s", d)
	}
	// A name is a whole ID, or an ID without its port. "shop/we" is neither.
	for _, name := range []string{"shop/web2", "shop/web2/80"} {
		if view, err := PeersOf(t.Context(), proxy, configuredUpstreams(), name); err != nil || !cmp.Equal(view, proxy.views["shop/web2/80"]) {
			t.Errorf("%s: %+v, %v", name, view, err)
		}
	}
	for name, want := range map[string]string{
		"shop/web":    "matches several Service ports; write one of shop/web/80, shop/web/80#0a1b",
		"shop/we":     `no such Service port: "shop/we"; write one of those that ` + "`headgate backends` lists",
		"shop/web/80": "shop/web/80 has not been pushed yet; try again", // configured, but missing from the fake proxy
	} {
		_, err := PeersOf(t.Context(), proxy, configuredUpstreams(), name)
		if !errors.Is(err, ErrUnknown) || !strings.Contains(err.Error(), want) {
			t.Errorf("%s: %v, want %s", name, err, want)
		}
	}
	proxy.err = errors.New("nobody answers")
	_, listErr := ListAll(t.Context(), proxy, configuredUpstreams())
	_, peersErr := PeersOf(t.Context(), proxy, configuredUpstreams(), "shop/web2")
	if !errors.Is(listErr, proxy.err) || !errors.Is(peersErr, proxy.err) {
		t.Errorf("got %v and %v, want the proxy's error", listErr, peersErr)
	}
}
