package rented

import (
	"fmt"
	"net/http"
	"slices"
	"strings"
	"testing"
)

const restart = "systemctl restart headgate headgate-vip"

func expectNone(t *testing.T, output string, misleading ...string) {
	t.Helper()
	for _, text := range misleading {
		if strings.Contains(output, text) {
			t.Errorf("the advice mentions %q:\n%s", text, output)
		}
	}
}

func (l *lab) testTunnelAdvice(t *testing.T) {
	// The nodes would take up to 25 s to find a restarted tunnel, because only they can start a handshake.
	reconnect := func(s *server) {
		for _, node := range l.nodes {
			node.run(t, fmt.Sprintf(`wg set wg0 peer "$(<%s/workstation/%s.pub)" remove; wg syncconf wg0 <(wg-quick strip wg0)`, l.dir, s.Name))
		}
	}
	t.Cleanup(func() { reconnect(l.edge1) })

	// edge1's tunnel lacks the pod network, and edge2's routes are where Tailscale puts them. A restart forgets that pods have answered.
	l.edge1.run(t, `for n in 1 2; do
			wg set wg0 peer "$(<"$LAB/workstation/node$n.pub")" allowed-ips 10.99.0.1$n/32,192.168.1.1$n/32
			ip route del 10.42.$n.0/24 dev wg0
		done; `+restart)
	const moveRoutes = "for to in 10.42.{1,2}.0/24 192.168.1.1{1,2}; do ip route add $to dev wg0 table %s; ip route del $to table %s; done"
	l.edge2.change(t, "ip rule add priority 5270 lookup 52; "+fmt.Sprintf(moveRoutes, "52", "main"),
		fmt.Sprintf(moveRoutes, "main", "52")+"; ip rule del priority 5270")
	t.Cleanup(func() {
		l.edge1.run(t, "[ ! -e /sys/class/net/wg0 ] || systemctl stop wg-quick@wg0; systemctl start wg-quick@wg0")
	})

	advice := l.edge1.awaitOutput(t, "headgate reach", "add 10.42.1.0/24 to the tunnel's networks")
	expectNone(t, advice, "rp_filter", "NetworkPolic")
	advice = l.edge2.awaitOutput(t, "headgate reach", "10.42.1.0/24 dev wg0 table 52")
	expectNone(t, advice, "default route")
	await(t, func() error { return l.get(t, l.edge2.public, "http://single.example.com/").Expect(http.StatusOK) })

	l.edge1.run(t, "systemctl stop wg-quick@wg0")
	advice = l.edge1.awaitOutput(t, "headgate reach", "it is not running")
	expectNone(t, advice, "remove", "rp_filter")
	if response := l.get(t, l.edge1.public, "http://single.example.com/"); response.Status == http.StatusOK {
		t.Error("edge1 serves without its tunnel")
	}
	if counter := l.internet.run(t, "nft list counter ip internet private"); !strings.Contains(counter, "packets 0 ") {
		t.Errorf("packets for private addresses have reached the internet:\n%s", counter)
	}
}

func (l *lab) testSingleServer(t *testing.T) {
	l.edge2.change(t, "systemctl stop headgate headgate-vip", "systemctl start headgate")

	l.edge1.configure(t, "{publish: null, loadBalancer: null, gossip: {members: [10.99.0.1, 10.99.0.2], keyFile: /etc/headgate/lost.key}}",
		"headgate check; "+restart)
	l.edge1.awaitOutput(t, "headgate status", "gossip.members is ignored")
	await(t, func() error { return l.get(t, l.edge1.public, "http://single.example.com/").Expect(http.StatusOK) })
	await(t, func() error {
		if got := l.published(t, gatewayPath); !slices.Equal(got, []string{l.edge1.inTunnel}) {
			return fmt.Errorf("without a published address, the Gateway has %v", got)
		}
		return nil
	})
	l.edge1.awaitOutput(t, "headgate status", "Gateways get "+l.edge1.inTunnel)

	l.edge1.configure(t, "{gossip: null, vip: {interface: eth0, addresses: ["+l.edge1.public+"]}}", restart)
	expectNone(t, l.edge1.awaitOutput(t, "headgate vip status", "eth0 has no other permanent address"), "ip addr del")
	doctor, _ := l.edge1.try("headgate doctor") // It fails, because the configuration is wrong.
	expectNone(t, doctor, "ip addr del")
}
