package nat

import (
	"errors"
	"net"
	"net/netip"
	"path/filepath"
	"testing"

	"headgate/gateway/forward"
	"headgate/gateway/model"
	"headgate/test/kit/netns"
	"headgate/vip/conntrack"
)

// lab is a client, a pod and an edge host on one LAN. The host forwards port 80 of its VIP to the pod, and serves TCP port 81 itself.
type lab struct {
	*testing.T
	client, edge, pod *netns.Namespace
	rules             *Rules
	table             *conntrack.Table
	listeners         map[uint16]net.Listener // by the port of the VIP
}

// The last bytes of the addresses in 192.0.2.0/24. The edge host's own address also serves as the VIP.
const gatewayByte, podByte, clientByte = 1, 2, 3

func lanAddress(lastByte byte) netip.Addr { return netip.AddrFrom4([4]byte{192, 0, 2, lastByte}) }

func newLab(t *testing.T) *lab {
	netns.Require(t)
	l := &lab{T: t, client: netns.New(t), edge: netns.New(t), pod: netns.New(t), listeners: map[uint16]net.Listener{}}
	lan := netns.NewLAN(t)
	lan.Join(t, l.edge, "eth0", netip.PrefixFrom(lanAddress(gatewayByte), 24))
	lan.Join(t, l.pod, "eth0", netip.PrefixFrom(lanAddress(podByte), 24))
	lan.Join(t, l.client, "eth0", netip.PrefixFrom(lanAddress(clientByte), 24))
	for port, n := range map[uint16]*netns.Namespace{80: l.pod, 81: l.edge} {
		l.must(n.Do(func() (err error) {
			l.listeners[port], err = net.ListenTCP("tcp", &net.TCPAddr{Port: int(port)})
			return err
		}))
		t.Cleanup(func() { _ = l.listeners[port].Close() })
	}
	l.must(l.edge.Do(func() (err error) { l.table, err = conntrack.Open(); return err }))
	t.Cleanup(l.table.Close)
	l.must(l.edge.Do(func() (err error) { l.rules, err = Open(filepath.Join(t.TempDir(), "settings")); return err }))
	t.Cleanup(l.rules.Close)
	l.rules.LimitEvents()
	return l
}

// apply adds the host's interfaces and its VIP to the network.
func (l *lab) apply(network Network) {
	services := map[forward.Key]*forward.Service{}
	for _, transport := range []model.Transport{model.TCP, model.UDP} {
		key := forward.Key{Address: netip.AddrPortFrom(lanAddress(gatewayByte), 80), Transport: transport}
		services[key] = &forward.Service{Key: key, Peers: []forward.Peer{{Address: netip.AddrPortFrom(lanAddress(podByte), 80), Weight: 1}}}
	}
	l.must(l.edge.Do(func() (err error) {
		network.VIPs = []netip.Addr{lanAddress(gatewayByte)}
		network.Links, err = net.Interfaces()
		return errors.Join(err, l.rules.Apply(services, &network))
	}))
}

func (l *lab) must(err error) {
	l.Helper()
	if err != nil {
		l.Fatal(err)
	}
}

func (l *lab) connect(port uint16) (client, server *net.TCPConn) {
	l.must(l.client.Do(func() (err error) {
		if client, err = net.DialTCP("tcp", nil, net.TCPAddrFromAddrPort(netip.AddrPortFrom(lanAddress(gatewayByte), port))); err != nil {
			return err
		}
		return client.SetKeepAlive(false) // keepalive packets could hide a missing event
	}))
	conn, err := l.listeners[port].Accept()
	l.must(err)
	l.Cleanup(func() { _, _ = client.Close(), conn.Close() })
	server = conn.(*net.TCPConn)
	l.must(server.SetKeepAlive(false))
	return client, server
}
