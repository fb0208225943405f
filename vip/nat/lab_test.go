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
	stateFile         string
}

// The last bytes of the addresses in 192.0.2.0/24. The edge host's own address also serves as the VIP.
const gatewayByte, podByte, clientByte = 1, 2, 3

func lanAddress(lastByte byte) netip.Addr { return netip.AddrFrom4([4]byte{192, 0, 2, lastByte}) }

func lanAddress6(lastByte byte) netip.Addr {
	return netip.AddrFrom16([16]byte{0x20, 0x01, 0x0d, 0xb8, 15: lastByte})
}

func newLab(t *testing.T) *lab {
	netns.Require(t)
	l := &lab{T: t, client: netns.New(t), edge: netns.New(t), pod: netns.New(t), listeners: map[uint16]net.Listener{}}
	lan := netns.NewLAN(t)
	for lastByte, n := range map[byte]*netns.Namespace{gatewayByte: l.edge, podByte: l.pod, clientByte: l.client} {
		lan.Join(t, n, "eth0", netip.PrefixFrom(lanAddress(lastByte), 24), netip.PrefixFrom(lanAddress6(lastByte), 64))
	}
	for port, n := range map[uint16]*netns.Namespace{80: l.pod, 81: l.edge} {
		l.must(n.Do(func() (err error) {
			l.listeners[port], err = net.ListenTCP("tcp", &net.TCPAddr{Port: int(port)})
			return err
		}))
		t.Cleanup(func() { _ = l.listeners[port].Close() })
	}
	l.must(l.edge.Do(func() (err error) { l.table, err = conntrack.Open(); return err }))
	t.Cleanup(l.table.Close)
	l.stateFile = filepath.Join(t.TempDir(), "settings")
	l.restart()
	t.Cleanup(func() { l.rules.Close() })
	return l
}

// restart forgets what the rules know about the kernel, as a new process does.
func (l *lab) restart() {
	if l.rules != nil {
		l.rules.Close()
	}
	l.must(l.edge.Do(func() (err error) { l.rules, err = Open(l.stateFile); return err }))
	l.rules.LimitEvents()
}

// apply adds the host's interfaces and its VIP to the network.
func (l *lab) apply(network Network) {
	services := map[forward.Key]*forward.Service{}
	for _, transport := range []model.Transport{model.TCP, model.UDP} {
		key := forward.Key{Address: netip.AddrPortFrom(lanAddress(gatewayByte), 80), Transport: transport}
		services[key] = &forward.Service{Key: key, Peers: []forward.Peer{{Address: netip.AddrPortFrom(lanAddress(podByte), 80), Weight: 1}}}
	}
	l.applyServices(network, services)
}

func (l *lab) applyServices(network Network, services map[forward.Key]*forward.Service) {
	l.must(l.edge.Do(func() (err error) {
		network.VIPs = []netip.Addr{lanAddress(gatewayByte), lanAddress6(gatewayByte)}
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
