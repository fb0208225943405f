package forwarder

import (
	"log/slog"
	"net/netip"
	"testing"

	"headgate/config"
	"headgate/gateway/bgpconfig"
)

// Behind 1:1 NAT, the hosts cannot connect to each other's own addresses. A replicator would then advise opening a port that is open.
func TestOnlyAGroupWithVIPsCopiesConnections(t *testing.T) {
	for settings, want := range map[string]bool{
		"publish: {addresses: [192.0.2.20]}\nloadBalancer: {onHosts: true}": false,
		"vip: {interface: eth0, addresses: [192.0.2.10]}":                   true,
	} {
		c, err := config.Host{}.LoadText("headgate.yaml", []byte(settings), nil, config.SourceOptional)
		if err != nil {
			t.Fatal(err)
		}
		s := New(Config{
			Settings: c, Log: slog.New(slog.DiscardHandler), BGPPlan: func() bgpconfig.Plan { return bgpconfig.Plan{} },
			Group: &Group{OwnAddress: netip.MustParseAddr("172.31.0.5")},
		})
		if got := s.Replicator != nil; got != want {
			t.Errorf("with %q, connections are copied: %t", settings, got)
		}
	}
}
