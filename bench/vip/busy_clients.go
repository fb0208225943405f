package main

import (
	"bufio"
	"context"
	"fmt"
	"math/rand/v2"
	"net"
	"net/netip"
	"sync"
	"testing"
	"time"

	"github.com/vishvananda/netlink"
	"golang.org/x/sync/errgroup"
	"golang.org/x/sys/unix"

	"headgate/bench/load"
	"headgate/test/kit/netns"
	"headgate/test/kit/viplab"
)

const (
	serviceInterval   = 5 * time.Millisecond
	serviceLifetime   = 3 * time.Second
	webSocketInterval = 100 * time.Millisecond
	messageInterval   = 500 * time.Millisecond
)

// clientNetwork has many addresses, so that clients use the same source ports and NAT must change some of them.
func clientNetwork() *net.IPNet {
	return &net.IPNet{IP: net.IPv4(198, 18, 0, 0).To4(), Mask: net.CIDRMask(16, 32)}
}

func addClientNetwork(t testing.TB, lab *viplab.Lab) {
	t.Helper()
	const clientNumber = 210
	viplab.AddAddresses(t, lab.Client, clientNumber)
	must(t, lab.Client.Netlink().RouteAdd(&netlink.Route{
		Dst: clientNetwork(), LinkIndex: lab.Client.Link(t, "lo").Attrs().Index,
		Type: unix.RTN_LOCAL, Table: unix.RT_TABLE_LOCAL, Scope: netlink.SCOPE_HOST,
	}))
	for _, h := range lab.Hosts {
		must(t, h.Namespace.Netlink().RouteAdd(&netlink.Route{Dst: clientNetwork(), Gw: viplab.Address4(clientNumber).AsSlice()}))
	}
}

// tally is safe for concurrent use. Read its fields only after the last add.
type tally struct {
	mu   sync.Mutex
	Open int `json:"open"`
	Lost int `json:"lost"`
}

func (c *tally) add(outcome error) (lost int) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.Open++
	if outcome != nil {
		c.Lost++
	}
	return c.Lost
}

func (c *tally) String() string {
	c.mu.Lock()
	defer c.mu.Unlock()
	return fmt.Sprintf("%d of %d", c.Lost, c.Open)
}

type busyClients struct {
	namespace *netns.Namespace
	running   sync.WaitGroup
}

// openUntil keeps its rate even if the process is late, so that all contenders get the same number of connections.
func (c *busyClients) openUntil(ctx context.Context, end time.Time, interval time.Duration, use func()) {
	c.running.Go(func() {
		for at := time.Now(); at.Before(end) && sleepUntil(ctx, at); at = at.Add(interval) {
			c.running.Go(use)
		}
	})
}

func sleepUntil(ctx context.Context, at time.Time) (completed bool) {
	select {
	case <-ctx.Done():
		return false
	case <-time.After(time.Until(at)):
		return true
	}
}

// leaveClosedConnections first waits until the service works.
func (c *busyClients) leaveClosedConnections(t testing.TB, count int) {
	t.Helper()
	waitUntil(t, "the service responds", func() bool { return c.useService(t.Context(), 0) == nil })
	var clients errgroup.Group
	clients.SetLimit(8)
	for range count {
		clients.Go(func() error { return c.useService(t.Context(), 0) })
	}
	must(t, clients.Wait())
}

func (c *busyClients) dial(ctx context.Context, port uint16) (conn net.Conn, err error) {
	source := clientNetwork().IP
	source[2], source[3] = byte(rand.N(256)), byte(1+rand.N(254))
	dialer := net.Dialer{Timeout: patience, KeepAlive: -1, LocalAddr: &net.TCPAddr{IP: source}}
	err = c.namespace.Do(func() (err error) {
		conn, err = dialer.DialContext(ctx, "tcp", netip.AddrPortFrom(viplab.Web4(), port).String())
		return err
	})
	return conn, err
}

func (c *busyClients) useService(ctx context.Context, lifetime time.Duration) error {
	conn, err := c.dial(ctx, servicePort)
	if err != nil {
		return err
	}
	lines := bufio.NewReaderSize(conn, 128)
	return exchangeUntil(ctx, conn, time.Now().Add(lifetime), func() error {
		if _, err := conn.Write([]byte("?\n")); err != nil {
			return err
		}
		_, err := lines.ReadString('\n')
		return err
	})
}

func (c *busyClients) useWebSocket(ctx context.Context, end time.Time) error {
	const httpPort = 80
	conn, err := c.dial(ctx, httpPort)
	if err != nil {
		return err
	}
	upgrade := sync.OnceValue(func() error { return load.Upgrade(conn, webSocketHost) })
	return exchangeUntil(ctx, conn, end, func() error {
		if err := upgrade(); err != nil {
			return err
		}
		return load.Echo(conn, []byte("hello"))
	})
}

// exchangeUntil closes the connection.
func exchangeUntil(ctx context.Context, conn net.Conn, end time.Time, exchange func() error) error {
	defer func() { _ = conn.Close() }() // The outcome is known by then.
	for {
		if err := conn.SetDeadline(time.Now().Add(patience)); err != nil {
			return err
		}
		if err := exchange(); err != nil || !time.Now().Before(end) {
			return err
		}
		if !sleepUntil(ctx, time.Now().Add(messageInterval)) {
			return ctx.Err()
		}
	}
}
