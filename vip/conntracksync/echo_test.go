package conntracksync

import (
	"net/netip"
	"testing"
	"time"

	"headgate/vip/conntrack"
)

func TestACopiedBindingIsSentOnlyOnceItsClientProlongsIt(t *testing.T) {
	c, now := new(Copier), time.Now()
	c.Spread = func(netip.Addr) bool { return true }
	b := conntrack.Flow{
		Key:  conntrack.Key{Protocol: 6, Client: netip.MustParseAddrPort("192.0.2.7:0"), Service: netip.MustParseAddrPort("192.0.2.10:22")},
		Peer: netip.MustParseAddrPort("10.0.0.1:22"), TimeoutSeconds: 600,
	}
	echo, sent := c.newsOf([]conntrack.Flow{b}, map[conntrack.Key]netip.AddrPort{b.Key: b.Peer}, nil, now)
	later, sent := c.newsOf([]conntrack.Flow{b}, nil, sent, now.Add(time.Second))
	prolonged, _ := c.newsOf([]conntrack.Flow{b}, nil, sent, now.Add(2*time.Minute))
	if len(echo) > 0 || len(later) > 0 || len(prolonged) == 0 {
		t.Errorf("%d bytes at once, %d a second later, %d after its client came back", len(echo), len(later), len(prolonged))
	}
}
