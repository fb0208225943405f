package vip

import (
	"context"
	"errors"
	"io"
	"net"
	"net/netip"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"headgate/gateway/forward"
	"headgate/gateway/model"
	"headgate/internal/health"
	"headgate/test/kit/netns"
	"headgate/test/kit/product"
	"headgate/test/kit/viplab"
	"headgate/vip/conntrack"
	"headgate/vip/nat"
)

// shortCloseWait replaces the kernel's 60 s. It must exceed the 20 s after which the VIP process renews an entry.
const shortCloseWait = 30 * time.Second

// halfClosedCase is a connection to a service of its own, whose pod leaves its end to the test.
type halfClosedCase struct {
	name                string
	podClosesFirst      bool
	closesAfterFlush    bool
	change              func(s *forward.Service)
	keepsEntry          bool
	service             forward.Service
	clientSide, podSide *net.TCPConn
	clientAddress       netip.AddrPort
}

func (c *halfClosedCase) open(t *testing.T, client, node *netns.Namespace) {
	var listener *net.TCPListener
	product.Must(t, node.Do(func() (err error) {
		listener, err = net.ListenTCP("tcp", net.TCPAddrFromAddrPort(c.service.Peers[0].Address))
		return err
	}))
	defer listener.Close()
	conn, err := client.Dial(t.Context(), "tcp", c.service.Address.String())
	product.Must(t, err)
	c.clientSide, c.clientAddress = conn.(*net.TCPConn), netip.MustParseAddrPort(conn.LocalAddr().String())
	c.podSide, err = listener.AcceptTCP()
	product.Must(t, err)
	t.Cleanup(func() { _, _ = c.clientSide.Close(), c.podSide.Close() })
	product.Must(t, errors.Join(c.clientSide.SetKeepAlive(false), c.podSide.SetKeepAlive(false)))
}

func (c *halfClosedCase) closeOneSide(t *testing.T) {
	first, second := c.clientSide, c.podSide
	if c.podClosesFirst {
		first, second = second, first
	}
	product.Must(t, errors.Join(first.CloseWrite(), second.SetReadDeadline(time.Now().Add(viplab.WaitTimeout))))
	_, err := io.ReadAll(second)
	product.Must(t, err)
}

func (c *halfClosedCase) isTrackedBy(t *testing.T, h *viplab.Host) (found bool) {
	withConntrack(t, h, func(table *conntrack.Table) error {
		_, found = table.Find(conntrack.Key{Protocol: unix.IPPROTO_TCP, Client: c.clientAddress, Service: c.service.Address})
		return nil
	})
	return found
}

func withConntrack(t *testing.T, h *viplab.Host, use func(*conntrack.Table) error) {
	t.Helper()
	product.Must(t, h.Namespace.Do(func() error {
		table, err := conntrack.Open()
		if err != nil {
			return err
		}
		defer table.Close()
		return use(table)
	}))
}

func testHalfClosedConnections(t *testing.T, proxy *viplab.Proxy) {
	lab, owner, standby := newPairWithPool(t, proxy)
	node := lab.Join(t, 50)
	lab.Start(t)
	var cases []*halfClosedCase
	for _, ip := range []netip.Addr{pool4, pool6} {
		for i, c := range []halfClosedCase{
			{name: "the client waits", keepsEntry: true},
			{name: "the client waits after a firewall flush", closesAfterFlush: true, keepsEntry: true},
			{name: "the pod terminates", keepsEntry: true, change: func(s *forward.Service) {
				s.Peers, s.Lingering = nil, []netip.AddrPort{s.Peers[0].Address}
			}},
			{name: "the pod is gone", change: func(s *forward.Service) { s.Peers = nil }},
			{name: "the client never closes", podClosesFirst: true},
		} {
			port := uint16(5000 + i)
			c.name, c.service = ip.String()+", "+c.name, viplab.Service(model.TCP, ip, port, 50)
			c.service.Peers[0].Address = netip.AddrPortFrom(c.service.Peers[0].Address.Addr(), port)
			cases = append(cases, &c)
		}
	}
	serve := func() {
		var services []forward.Service
		for _, c := range cases {
			services = append(services, c.service)
		}
		lab.Serve(t, services...)
	}
	serve()
	lab.MoveAllVIPs(t, owner)
	owner.Namespace.Sysctl(t, "net/netfilter/nf_conntrack_tcp_timeout_close_wait", strconv.Itoa(int(shortCloseWait.Seconds())))
	for _, c := range cases {
		c.open(t, lab.Client, node)
		netns.Eventually(t, viplab.WaitTimeout, "the standby has the copy", func() bool { return c.isTrackedBy(t, standby) })
		if c.change != nil {
			c.change(&c.service)
		}
	}
	serve()
	for _, c := range cases {
		if !c.closesAfterFlush {
			c.closeOneSide(t)
		}
	}
	shell(t, owner.Namespace, "nft flush ruleset")
	netns.Eventually(t, viplab.WaitTimeout, "the rules are back", func() bool { return owner.Status(t).Services.Flushes > 0 })
	for _, c := range cases {
		if c.closesAfterFlush {
			c.closeOneSide(t)
		}
	}

	time.Sleep(shortCloseWait + 2*time.Second) // The pod's delay is the test's input.

	for _, c := range cases {
		if !c.keepsEntry {
			netns.Eventually(t, viplab.WaitTimeout, c.name+": both hosts forget the connection", func() bool {
				return !c.isTrackedBy(t, owner) && !c.isTrackedBy(t, standby)
			})
			continue
		}
		_, err := c.podSide.Write([]byte("late"))
		product.Must(t, errors.Join(err, c.podSide.Close(), c.clientSide.SetReadDeadline(time.Now().Add(responseTimeout))))
		if answer, err := io.ReadAll(c.clientSide); string(answer) != "late" {
			t.Errorf("%s: the client got %q, %v", c.name, answer, err)
		}
	}
}

func testSourcePortsRunOut(t *testing.T, proxy *viplab.Proxy) {
	lab, host := startSingleHost(t, proxy)
	crowded, neighbor := viplab.Service(model.TCP, pool4, 5000, 50), viplab.Service(model.TCP, pool4, 5001, 51)
	crowded.Object, neighbor.Object = "Service shop/db", "Service wiki/db"
	lab.Serve(t, crowded, neighbor)
	awaitReachable(t, lab.Client, neighbor)
	withConntrack(t, host, func(table *conntrack.Table) error {
		f := conntrack.Flow{
			Key:     conntrack.Key{Protocol: unix.IPPROTO_TCP, Service: crowded.Address},
			Backend: crowded.Peers[0].Address, Source: crowded.Address, TimeoutSeconds: 600,
		}
		for i := range nat.SourcePorts(f) {
			port := uint16(65535 - i)
			f.Client, f.Source = netip.AddrPortFrom(viplab.Address4(201), port), netip.AddrPortFrom(pool4, port)
			if err := table.Add(f); err != nil {
				return err
			}
		}
		return nil
	})
	isShortage := func(c health.Condition) bool { return c.Code == health.SourcePortsExhausted }
	var conditions health.List
	netns.Eventually(t, 2*viplab.WaitTimeout, "the status reports the ports", func() bool {
		ctx, cancel := context.WithTimeout(t.Context(), 500*time.Millisecond)
		defer cancel()
		if _, err := viplab.Dial(ctx, lab.Client, anySource, crowded.Key); err == nil {
			t.Fatal("a connection has found a source port")
		}
		conditions = host.Status(t).Services.Conditions
		return slices.ContainsFunc(conditions, isShortage)
	})
	text := strings.Join(conditions.Messages(), "\n")
	if !strings.Contains(text, "Service shop/db") || !strings.Contains(text, "add pods") || strings.Contains(text, "wiki") {
		t.Errorf("want the one Service and the remedy in:\n%s", text)
	}
	connect(t, lab.Client, anySource, neighbor)
}
