package overview

import (
	"net/netip"
	"testing"

	"headgate/gateway/model"
	"headgate/vip/speaker"
)

// An upstream ID is "namespace/service/port" with an optional "#variant". The first three upstreams below belong to one Service with
// one pod. The fourth is an external URL, which must not be counted.
func TestEachServiceAndPodCountsOnce(t *testing.T) {
	at := func(id model.UpstreamID, address string) *model.Upstream {
		return &model.Upstream{ID: id, Peers: []model.Peer{{Address: netip.MustParseAddrPort(address)}}}
	}
	o := Of(Facts{Upstreams: []*model.Upstream{
		at("shop/web/80", "10.0.0.1:8080"), at("shop/web/80#1f2e", "10.0.0.1:8080"), at("shop/web/443", "10.0.0.1:8443"),
		at("shop/idp.example.com/443#url-own", "192.0.2.7:443"),
	}})
	if o.Services != 1 || o.Pods != 1 {
		t.Errorf("%d Services and %d pods, want one of each", o.Services, o.Pods)
	}
}

// A virtual IP uses ECMP if all hosts announce it (ByAll), and not if only its owner does (ByOwner).
func TestECMPAddressIsMarked(t *testing.T) {
	vips := Group{}.describe([]speaker.VIPStatus{{Mode: speaker.ByAll}, {Mode: speaker.ByOwner}})
	if !vips[0].ECMP || vips[1].ECMP {
		t.Errorf("only the first VIP uses ECMP: %+v", vips)
	}
}
