package drain_test

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net"
	"net/netip"
	"path/filepath"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/google/nftables"
	"github.com/google/nftables/expr"
	"golang.org/x/sys/unix"

	"headgate/test/kit/netns"
	"headgate/vip/arp"
	"headgate/vip/drain"
	"headgate/vip/ndp"
)

const (
	iface       = "eth0"
	port        = 8443
	longTimeout = 10 * time.Second // for slow operations, such as a large transfer
	// waitTimeout limits the wait for an expected response. It allows for retransmissions, which take 200 ms or more.
	waitTimeout = 5 * time.Second
	drainTime   = time.Minute
)

// network holds the addresses of the test network in one IP family.
type network struct {
	vip                                   netip.Addr
	client, oldOwner, newOwner, thirdHost netip.Prefix
	tableFamily                           nftables.TableFamily
}

func networks() map[string]network {
	return map[string]network{
		"IPv4": {
			vip: netip.MustParseAddr("192.0.2.10"), client: netip.MustParsePrefix("192.0.2.100/24"),
			oldOwner: netip.MustParsePrefix("192.0.2.1/24"), newOwner: netip.MustParsePrefix("192.0.2.2/24"),
			thirdHost:   netip.MustParsePrefix("192.0.2.3/24"),
			tableFamily: nftables.TableFamilyIPv4,
		},
		"IPv6": {
			vip: netip.MustParseAddr("2001:db8::10"), client: netip.MustParsePrefix("2001:db8::100/64"),
			oldOwner: netip.MustParsePrefix("2001:db8::1/64"), newOwner: netip.MustParsePrefix("2001:db8::2/64"),
			thirdHost:   netip.MustParsePrefix("2001:db8::3/64"),
			tableFamily: nftables.TableFamilyIPv6,
		},
	}
}

func bothFamilies(t *testing.T, test func(t *testing.T, n network)) {
	t.Helper()
	for name, n := range networks() {
		t.Run(name, func(t *testing.T) { test(t, n) })
	}
}

// edge is a gateway host in its own network namespace, with the Drainer under test.
type edge struct {
	*netns.Namespace
	t         *testing.T
	name      string
	network   network
	stateFile string
	drainer   *drain.Drainer
}

func newEdge(t *testing.T, lan *netns.LAN, name string, hostAddress netip.Prefix, n network) *edge {
	t.Helper()
	e := &edge{Namespace: netns.New(t), t: t, name: name, network: n, stateFile: filepath.Join(t.TempDir(), "flows.json")}
	lan.Join(t, e.Namespace, iface, hostAddress)
	e.drainer = e.newDrainer()
	return e
}

func (e *edge) newDrainer() *drain.Drainer {
	e.t.Helper()
	var drainer *drain.Drainer
	e.mustDo(func() (err error) {
		drainer, err = drain.New(drain.Config{StateFile: e.stateFile, Interfaces: []string{iface}, Log: slog.New(slog.DiscardHandler)})
		return err
	})
	e.t.Cleanup(drainer.Close)
	return drainer
}

func (e *edge) mustDo(f func() error) {
	e.t.Helper()
	if err := e.Do(f); err != nil {
		e.t.Fatal(err)
	}
}

// Tests count forwarded packets, so an idle connection must send none. By default, Go probes it every 15 s.
const noKeepAlive = -1

// startServer starts a TCP server in the place of nginx. It greets each client with the host's name, and then echoes the client's data.
func (e *edge) startServer() { e.listen(fmt.Sprintf(":%d", port)) }

func (e *edge) listen(address string) {
	e.t.Helper()
	var listener net.Listener
	e.mustDo(func() (err error) {
		listener, err = (&net.ListenConfig{KeepAlive: noKeepAlive}).Listen(e.t.Context(), "tcp", address)
		return err
	})
	var running sync.WaitGroup
	ctx, stop := context.WithCancel(context.Background())
	e.t.Cleanup(func() {
		stop()
		_ = listener.Close()
		running.Wait()
	})
	running.Go(func() {
		for {
			conn, err := listener.Accept()
			if err != nil {
				return
			}
			running.Go(func() { e.serveConn(ctx, conn) })
		}
	})
}

func (e *edge) serveConn(ctx context.Context, conn net.Conn) {
	stopWatching := context.AfterFunc(ctx, func() { _ = conn.Close() })
	defer stopWatching()
	defer func() { _ = conn.Close() }()
	_, err := io.WriteString(conn, e.name+"\n")
	buffer := make([]byte, 64*1024)
	for err == nil {
		length, readErr := conn.Read(buffer)
		if readErr != nil {
			return
		}
		if string(buffer[:length]) == closeCommand {
			return
		}
		var size int64
		if _, scanErr := fmt.Sscanf(string(buffer[:length]), sendCommand, &size); scanErr == nil {
			_, err = io.CopyN(conn, zeros{}, size)
			continue
		}
		_, err = conn.Write(buffer[:length])
	}
}

// sendCommand makes the server send a number of bytes. closeCommand makes it close the connection before the client does.
const (
	sendCommand  = "send %d\n"
	closeCommand = "close\n"
)

func (e *edge) addVIP(vip netip.Addr) { e.AddAddress(e.t, iface, netip.PrefixFrom(vip, vip.BitLen())) }
func (e *edge) removeVIP(vip netip.Addr) {
	e.RemoveAddress(e.t, iface, netip.PrefixFrom(vip, vip.BitLen()))
}

func (e *edge) announce(vip netip.Addr) {
	e.t.Helper()
	e.mustDo(func() error {
		logger := slog.New(slog.DiscardHandler)
		if vip.Is4() {
			announcer, err := arp.Open(iface, logger)
			if err != nil {
				return err
			}
			return errors.Join(announcer.Announce(vip), announcer.Close())
		}
		announcer, err := ndp.Open(iface, logger)
		if err != nil {
			return err
		}
		return errors.Join(announcer.Announce(vip), announcer.Close())
	})
}

func (e *edge) forwardTo(oldOwner netip.Addr, duration time.Duration) {
	e.t.Helper()
	e.mustDo(func() error {
		return e.drainer.Forward([]netip.Addr{e.network.vip}, oldOwner, time.Now().Add(duration))
	})
}

func (e *edge) keepVIP(duration time.Duration) {
	e.t.Helper()
	e.mustDo(func() error { return e.drainer.Keep([]netip.Addr{e.network.vip}, time.Now().Add(duration)) })
}

// forwardedPackets returns how many packets the host has forwarded to other hosts. It adds up the counters in the Drainer's nftables
// chain "away", which hands packets to the next host.
func (e *edge) forwardedPackets() uint64 {
	e.t.Helper()
	var packets uint64
	e.mustDo(func() error {
		conn, err := nftables.New()
		if err != nil {
			return err
		}
		table := &nftables.Table{Family: e.network.tableFamily, Name: "headgate_flows"}
		rules, err := conn.GetRules(table, &nftables.Chain{Table: table, Name: "away"})
		for _, r := range rules {
			for _, part := range r.Exprs {
				if c, ok := part.(*expr.Counter); ok {
					packets += c.Packets
				}
			}
		}
		return err
	})
	return packets
}

func (e *edge) tableCount() int {
	e.t.Helper()
	count := 0
	e.mustDo(func() error {
		conn, err := nftables.New()
		if err != nil {
			return err
		}
		list, err := conn.ListTables()
		count = len(list)
		return err
	})
	return count
}

// lab is a LAN with a client and two gateway hosts. In most tests, the VIP moves from oldOwner to newOwner, whose servers identify
// themselves as "old" and "fresh".
type lab struct {
	t                  *testing.T
	network            network
	lan                *netns.LAN
	client             *netns.Namespace
	oldOwner, newOwner *edge
}

func newLab(t *testing.T, n network) *lab {
	t.Helper()
	l := &lab{t: t, network: n, lan: netns.NewLAN(t), client: netns.New(t)}
	l.lan.Join(t, l.client, iface, n.client)
	l.oldOwner = newEdge(t, l.lan, "old", n.oldOwner, n)
	l.newOwner = newEdge(t, l.lan, "fresh", n.newOwner, n)
	return l
}

// flow is an established connection of the client to the VIP.
type flow struct {
	conn   net.Conn
	reader *bufio.Reader
	server string // the name of the host that has accepted the connection
}

func (l *lab) dial() (*flow, error) { return l.dialFrom(0) }

func (l *lab) dialFrom(localPort int) (*flow, error) { return l.dialPort(localPort, port) }

func (l *lab) dialPort(localPort int, port uint16) (*flow, error) {
	var conn net.Conn
	err := l.client.Do(func() (err error) {
		dialer := net.Dialer{Timeout: waitTimeout, KeepAlive: noKeepAlive, LocalAddr: &net.TCPAddr{Port: localPort}}
		conn, err = dialer.DialContext(l.t.Context(), "tcp", netip.AddrPortFrom(l.network.vip, port).String())
		return err
	})
	if err != nil {
		return nil, err
	}
	l.t.Cleanup(func() { _ = conn.Close() })
	f := &flow{conn: conn, reader: bufio.NewReader(conn)}
	_ = conn.SetDeadline(time.Now().Add(waitTimeout))
	name, err := f.reader.ReadString('\n')
	f.server = strings.TrimSpace(name)
	return f, err
}

func (f *flow) isAlive(wait time.Duration) bool {
	_ = f.conn.SetDeadline(time.Now().Add(wait))
	if _, err := io.WriteString(f.conn, "still here\n"); err != nil {
		return false
	}
	line, err := f.reader.ReadString('\n')
	return err == nil && line == "still here\n"
}

func (l *lab) openFlows(count int) []*flow {
	l.t.Helper()
	var all []*flow
	for range count {
		f, err := l.dial()
		if err != nil {
			l.t.Fatal(err)
		}
		all = append(all, f)
	}
	return all
}

func countAlive(all []*flow, wait time.Duration) int {
	count := 0
	for _, f := range all {
		if f.isAlive(wait) {
			count++
		}
	}
	return count
}

// moveVIP performs a planned move with connection draining. The new host gets the VIP before the old host gives it up. fromAddress is
// the old host's own address.
func (l *lab) moveVIP(from, to *edge, fromAddress netip.Addr) {
	l.t.Helper()
	from.keepVIP(drainTime)
	to.forwardTo(fromAddress, drainTime)
	to.addVIP(l.network.vip)
	to.announce(l.network.vip)
	from.removeVIP(l.network.vip)
}

func (l *lab) clientResolvesTo(e *edge) bool {
	return l.client.Neighbour(l.t, iface, l.network.vip).String() == e.HardwareAddr(l.t, iface).String()
}

func (l *lab) linkLocalAddress(e *edge) netip.Addr {
	l.t.Helper()
	list, err := e.Netlink().AddrList(e.Link(l.t, iface), unix.AF_INET6)
	if err != nil {
		l.t.Fatal(err)
	}
	for _, a := range list {
		if ip, _ := netip.AddrFromSlice(a.IP); ip.IsLinkLocalUnicast() {
			return ip
		}
	}
	l.t.Fatal("no link-local address")
	return netip.Addr{}
}

func echoBytes(f *flow, size int) error {
	_ = f.conn.SetDeadline(time.Now().Add(longTimeout))
	written := make(chan error, 1)
	go func() {
		_, err := io.CopyN(f.conn, zeros{}, int64(size))
		written <- err
	}()
	got, err := io.CopyN(io.Discard, f.reader, int64(size))
	err = errors.Join(err, <-written)
	if err != nil {
		return fmt.Errorf("%d of %d bytes came back: %w", got, size, err)
	}
	return nil
}

func download(f *flow, size int64) error {
	_ = f.conn.SetDeadline(time.Now().Add(longTimeout))
	if _, err := fmt.Fprintf(f.conn, sendCommand, size); err != nil {
		return err
	}
	if got, err := io.CopyN(io.Discard, f.reader, size); err != nil {
		return fmt.Errorf("%d of %d bytes came: %w", got, size, err)
	}
	return nil
}

type zeros struct{}

func (zeros) Read(p []byte) (int, error) { clear(p); return len(p), nil }
