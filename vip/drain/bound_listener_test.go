package drain_test

import (
	"errors"
	"net"
	"net/netip"
	"path/filepath"
	"testing"

	"headgate/gateway/forward"
	"headgate/gateway/model"
	"headgate/vip/nat"
)

// Conntrack remembers a closed connection for longer than its socket exists. The listener must not reset the next one from that port.
func TestAReusedPortAtABoundListener(t *testing.T) {
	bothFamilies(t, func(t *testing.T, n network) {
		const clientPort, streamPort = 40_000, 8993
		r := newRing(t, n, 2)
		for _, e := range r.hosts {
			e.serveStream(netip.AddrPortFrom(n.vip, streamPort))
		}
		for move, host := range []int{1, 0, 1, 0} {
			f, err := r.dialPort(clientPort, streamPort)
			if err != nil {
				t.Fatal(err)
			}
			r.moveTo(host)
			if !f.isAlive(waitTimeout) {
				t.Fatalf("move %d has cut the connection to %s", move, f.server)
			}
			conn, _ := f.conn.(*net.TCPConn)
			if err := errors.Join(conn.SetLinger(0), conn.Close()); err != nil { // a reset leaves neither side in TIME_WAIT
				t.Fatal(err)
			}
		}
	})
}

// serveStream stands in for the stream process, which binds to the VIP instead of the wildcard address.
func (e *edge) serveStream(address netip.AddrPort) {
	e.t.Helper()
	for _, family := range []string{"ipv4", "ipv6"} {
		e.Sysctl(e.t, "net/"+family+"/ip_nonlocal_bind", "1")
	}
	e.listen(address.String())
	e.mustDo(func() error {
		rules, err := nat.Open(filepath.Join(e.t.TempDir(), "settings"))
		if err != nil {
			return err
		}
		defer rules.Close()
		key := forward.Key{Address: address, Transport: model.TCP}
		services := map[forward.Key]*forward.Service{key: {Key: key, Local: true}}
		return rules.Apply(services, &nat.Network{VIPs: []netip.Addr{address.Addr()}})
	})
	// A forwarded service turns conntrack's check of sequence numbers off. The key exists only after the rules have loaded the module.
	e.Sysctl(e.t, "net/netfilter/nf_conntrack_tcp_be_liberal", "1")
}
