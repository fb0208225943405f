package absence

import (
	"io"
	"net"
	"net/netip"
	"slices"
	"testing"
	"time"

	"headgate/api/vipclient"
	"headgate/test/kit/netns"
	"headgate/test/kit/product"
	"headgate/test/kit/viplab"
)

// The standby does not know the owner's closed connections, and so gives their source ports to new ones.
func TestAShortCutOfTheOwnerOfABusyService(t *testing.T) {
	netns.Require(t)
	product.DependOnSources(t, "vip")
	const firstPort, connections, interval = 20000, 200, 5 * time.Millisecond
	l := newLab(t, viplab.GenerateProxy(t, headgateBinary), scenario{hosts: 2})
	defer l.explainFailure()
	owner, standby, earlierClient := l.Hosts[0], l.Hosts[1], l.Join(t, 201)
	l.restartWith(func(h *viplab.Host) { h.Settings[1] = "misses: 4" })
	for i := range uint16(connections) {
		f := l.connectFrom(earlierClient, firstPort+i)
		product.Must(t, f.Conn.(*net.TCPConn).CloseWrite())
		_ = f.SetReadDeadline(time.Now().Add(viplab.WaitTimeout))
		_, err := io.ReadAll(f)
		product.Must(t, err)
	}
	flows := l.connectAll(1000)
	l.awaitCopies(flows, l.Hosts)

	l.LAN.Cut(t, owner.Namespace, viplab.Interface)
	l.awaitGroup([]*viplab.Host{standby})
	pace := time.NewTicker(interval)
	defer pace.Stop()
	for i := range uint16(connections) {
		<-pace.C
		flows = append(flows, l.connectFrom(l.Client, firstPort+i))
	}
	l.LAN.Heal(t, owner.Namespace, viplab.Interface)
	l.awaitGroup(l.Hosts)
	l.await("the standby has given the address back", func() bool { return standby.Owner() == owner.Name })
	l.requireResponses("after the return", flows)
	l.awaitCopies(flows, l.Hosts)
}

func TestCopiesTravelInBothDirections(t *testing.T) {
	netns.Require(t)
	product.DependOnSources(t, "vip")
	proxy := viplab.GenerateProxy(t, headgateBinary)
	for name, c := range map[string]struct{ bgp, mixed bool }{
		"ARP": {}, "BGP": {bgp: true}, "ARP beside the previous release": {mixed: true}, "BGP beside the previous release": {true, true},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			l := newLab(t, proxy, scenario{bgp: c.bgp, hosts: 2})
			defer l.explainFailure()
			if c.mixed {
				l.Hosts[1].Binary = previousRelease(t)
			}
			l.restartWith(func(*viplab.Host) {})
			var open []*viplab.Flow
			for i, h := range []*viplab.Host{l.Hosts[1], l.Hosts[0]} {
				others := slices.DeleteFunc(slices.Clone(l.Hosts), func(other *viplab.Host) bool { return other == h })
				offset := 300 * uint16(i)
				others[0].StopVIP(t)
				l.awaitGroup([]*viplab.Host{h})
				open = append(open, l.connectAll(offset)...)
				others[0].ForgetFlows(t)
				others[0].StartVIP(t)
				others[0].StopDaemon()
				l.serve(oldPod)
				l.awaitCopies(open, l.Hosts) // These need a snapshot.
				l.awaitGroup(l.Hosts)
				if !c.bgp && i == 0 {
					l.Hosts[0].SendCommand(t, "drain", vipclient.Order{})
					l.await("the second host has the address", func() bool { return l.Hosts[0].Owner() == h.Name })
				}
				ended, kept := l.connectAll(offset+100), l.connectAll(offset+200)
				l.awaitCopies(slices.Concat(ended, kept), l.Hosts)
				l.sendResets(ended)
				l.awaitEnd(ended, l.Hosts)
				open = append(open, kept...)
				l.requireResponses("after the restart of "+others[0].Name, open)
				l.Hosts[0].SendCommand(t, "undrain", vipclient.Order{})
				l.awaitGroup(l.Hosts)
			}
		})
	}
}

// restartWith starts the group again with other settings, and lets it serve oldPod.
func (l *lab) restartWith(change func(*viplab.Host)) {
	for _, h := range l.Hosts {
		h.StopVIP(l.t)
	}
	for _, h := range l.Hosts {
		change(h)
		h.StartVIP(l.t)
	}
	l.serve(oldPod)
	l.awaitGroup(l.Hosts)
}

func (l *lab) connectFrom(client *netns.Namespace, port uint16) *viplab.Flow {
	l.t.Helper()
	f, err := viplab.Dial(l.t.Context(), client, netip.AddrPortFrom(netip.IPv4Unspecified(), port), l.service.Key)
	if err != nil {
		l.t.Fatalf("from port %d: %v", port, err)
	}
	l.t.Cleanup(func() { _ = f.Close() })
	return f
}
