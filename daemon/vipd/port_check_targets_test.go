package vipd

import (
	"fmt"
	"net/netip"
	"slices"
	"strings"
	"testing"

	"headgate/config"
)

// daemonTargets lists the addresses at which the port check of "headgate doctor" may try the daemon's ports. Here, the check runs on host
// a. The webhook listens on the VIP 192.0.2.10, which host b owns, and the metrics listen on a private address of host a.
//
// The webhook is tried at the VIP, and also at a's own address, which shows whether the port will be open after a failover. Both ports must
// also be targets at b's own address, because host a does not know on which address host b listens.
func TestDoctorTriesThePortsOfTheDaemon(t *testing.T) {
	c := config.Default()
	c.Webhook.Listen = "192.0.2.10:9443"
	c.Metrics.Remote.Listen = "10.0.0.11:9789"
	hosts := map[string][]netip.Addr{"a": {netip.MustParseAddr("192.0.2.11")}, "b": {netip.MustParseAddr("192.0.2.12")}}
	vipOwners := map[netip.Addr]string{netip.MustParseAddr("192.0.2.10"): "b"}
	const localHost = "a"
	var got []string
	for _, target := range daemonTargets(c, localHost, hosts, vipOwners) {
		got = append(got, fmt.Sprint(target.Host, " ", target.Address, " ", target.Use))
	}
	want := []string{
		"b 192.0.2.10:9443 webhook", "a 192.0.2.11:9443 webhook", "b 192.0.2.12:9443 webhook",
		"a 10.0.0.11:9789 remoteMetrics", "b 192.0.2.12:9789 remoteMetrics",
	}
	if !slices.Equal(got, want) {
		t.Errorf("got\n%s", strings.Join(got, "\n"))
	}
}
