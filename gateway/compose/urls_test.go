package compose

import (
	"net/netip"
	"slices"
	"testing"

	"headgate/gateway/filter/basicauth"
	"headgate/gateway/model"
	"headgate/gateway/snapshot"
)

// A URL follows its name and the deny-list, while the object stays the same.
func TestURLFollowsItsName(t *testing.T) {
	b := New(Options{Sources: ourIngresses(), Deny: []netip.Prefix{netip.MustParsePrefix("198.51.100.0/24")}})
	buildIngresses(b, anIngress("a/admin", 1, prefixPath, "/", "auth-url", "https://auth.example/"))
	check := func(want string, addresses ...netip.Addr) {
		t.Helper()
		s := *b.state.Inputs.Last
		if addresses != nil {
			s.Resolutions = []*snapshot.Resolution{{Name: "auth.example", Addresses: addresses}}
		}
		r := b.Build(&s, testNow)
		got := answers(r, "/")
		if auth, found := model.FilterOf[basicauth.Filter](r.Model.Hosts[0].Routes[0].Filters); found {
			got = "this gateway"
			if id := auth.External.Upstream; id != "" {
				got = "peers"
				for _, p := range r.Model.UpstreamNamed(id).Peers {
					got += " " + p.Address.String()
				}
			}
		}
		if got != want || !slices.Equal(r.ExternalNames, []string{"auth.example"}) {
			t.Errorf("%v: %s, want %s; names to resolve: %v", addresses, got, want, r.ExternalNames)
		}
	}
	good, denied := netip.MustParseAddr("192.0.2.1"), netip.MustParseAddr("198.51.100.1")
	check("peers")
	check("503", denied)
	check("peers 192.0.2.1:443", good, denied)
	b.RefuseAddresses([]netip.Addr{good}, nil, nil)
	check("this gateway")
}
