package vip

import (
	"crypto/rand"
	"fmt"
	"net"
	"net/netip"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"headgate/test/kit/netns"
	"headgate/test/kit/viplab"
)

// Five hosts share three virtual IP addresses (VIPs). A rolling restart must not fail any request.
// Then four hosts die one after the other, and the last host must end up with all VIPs.
func testFiveHosts(t *testing.T, proxy *viplab.Proxy) {
	vips := append(viplab.Web("preemptDelay: 200ms"), viplab.VIP{Name: "two", Addresses: []string{"192.0.2.101"}},
		viplab.VIP{Name: "three", Addresses: []string{"192.0.2.102", "2001:db8::102"}})
	lab := newFailoverLab(t, proxy, viplab.Config{Hosts: []string{"a", "b", "c", "d", "e"}, VIPs: vips})
	lab.Start(t)
	lab.startClients(t)
	for _, h := range lab.Hosts {
		h.StopVIP(t)
		h.KillProxy(t)
		h.StartProxy(t)
		h.StartVIP(t)
		lab.AwaitSettled(t)
	}
	lab.assertNoRequestFailed(t, "a rolling restart of five")
	lab.beginObservation(t)
	for range len(lab.Hosts) - 1 {
		lab.AwaitSettled(t).KillVIPAndProxy(t)
	}
	last := lab.AwaitSettled(t)
	lab.assertClientsRecovered(t, "four of five die")
	for _, text := range []string{"192.0.2.101", "2001:db8::102"} { // one address each of the VIPs "two" and "three"
		ip := netip.MustParseAddr(text)
		netns.Eventually(t, viplab.WaitTimeout, "the last host alone has "+text, func() bool {
			holders := lab.addressWatcher.Holders(ip)
			return len(holders) == 1 && holders[0] == last.Name
		})
	}
}

// A thousand connections send garbage, unfinished requests or nothing to the VIP process's admin socket.
// The VIP must not move, and the socket must keep responding to commands.
func testGarbageOnAdminSocket(t *testing.T, proxy *viplab.Proxy) {
	lab := startPair(t, proxy)
	owner := lab.AwaitSettled(t)
	path := filepath.Join(owner.Dir(), "run", "vip", "vip.sock")
	const connectionCount = 1000
	for i := range connectionCount {
		conn, err := net.Dial("unix", path)
		if err != nil {
			t.Fatalf("connection %d: %v", i, err)
		}
		defer func() { _ = conn.Close() }() // all connections stay open until the test ends
		var text []byte
		switch i % 4 {
		case 0:
			text = make([]byte, 300)
			_, _ = rand.Read(text) // documented never to fail
		case 1: // a body that never ends
			text = []byte("POST /v1/move HTTP/1.1\r\nHost: vip\r\nContent-Length: 100000000\r\n\r\n{")
		case 2: // a header that never ends
			text = fmt.Appendf(nil, "GET /v1/status HTTP/1.1\r\nHost: vip\r\nX: %s", strings.Repeat("a", 5000))
		default: // an idle connection
			continue
		}
		if _, err := conn.Write(text); err != nil {
			t.Fatalf("connection %d: %v", i, err)
		}
	}
	// While those connections are open, commands must still work. These commands are invalid, so they get an error and move nothing.
	for _, tc := range []struct {
		arguments []string
		want      string
	}{
		{[]string{"vip", "move", "web", "nobody"}, `no host of that name is known: write one of ["b" "a"]`},
		{[]string{"vip", "move", "", ""}, `no VIP is called "": write one of ["web"]`},
		{[]string{"vip", "move", "web"}, "wrong number of arguments (1): expected VIP and HOST"},
		{[]string{"vip", "release"}, "wrong number of arguments (0): expected VIP"},
		{[]string{"vip", "release", "x\ny"}, `no VIP is called "x\ny": write one of ["web"]`},
	} {
		out, err := owner.Command(t, tc.arguments...)
		// The hosts may be listed in either order.
		hasMessage := strings.Contains(out, tc.want) || strings.Contains(out, strings.Replace(tc.want, `["b" "a"]`, `["a" "b"]`, 1))
		if err == nil || !hasMessage {
			t.Errorf("%q gives %v and %q, want %q", tc.arguments, err, out, tc.want)
		}
	}
	time.Sleep(time.Second) // gives an unwanted move time to happen
	lab.assertNoRequestFailed(t, "garbage on the admin socket")
	lab.assertTakeoversWithoutOverlap(t, "garbage on the admin socket", 0)
	if s := owner.Status(t); s.Stalls > 0 || len(s.Degraded) > 0 {
		t.Errorf("stalled %d times, degraded: %q", s.Stalls, s.Degraded)
	}
}

// The VIP is configured by mistake as an address that host a already has. No host may take it over or remove it, and both must report
// why. Once the administrator removes the address, it must work as a VIP.
func testVIPIsAHostsOwnAddress(t *testing.T, proxy *viplab.Proxy) {
	const ip = "192.0.2.77"
	lab := newFailoverLab(t, proxy, viplab.Config{Hosts: []string{"a", "b"}, VIPs: []viplab.VIP{{Name: "web", Addresses: []string{ip}}}})
	a, b := lab.Hosts[0], lab.Hosts[1]
	own := netip.PrefixFrom(netip.MustParseAddr(ip), 24)
	a.Namespace.AddAddress(t, viplab.Interface, own)
	for _, h := range lab.Hosts {
		h.StartProxy(t)
	}
	a.StartVIP(t)
	netns.Eventually(t, viplab.WaitTimeout, "the host says that the address is there already", func() bool {
		return strings.Contains(a.Log(), "the address already exists, and headgate did not add it")
	})
	b.StartVIP(t)
	netns.Eventually(t, viplab.WaitTimeout, "the other one says who has the VIP", func() bool {
		v := b.Status(t).VIPs[0]
		return v.Owner == "" && v.OccupantMAC == a.Namespace.HardwareAddr(t, viplab.Interface).String()
	})
	if holders := lab.addressWatcher.Holders(own.Addr()); len(holders) != 1 || holders[0] != a.Name {
		t.Errorf("%v have the address", holders)
	}
	a.Namespace.RemoveAddress(t, viplab.Interface, own)
	lab.AwaitSettled(t)
}
