package viplab

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"net/netip"
	"os"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/vishvananda/netlink"

	"headgate/gateway/forward"
	"headgate/gateway/model"
	"headgate/sync/stream/forwarding"
	"headgate/test/kit/netns"
	"headgate/vip/conntrack"
)

// Daemon talks to the VIP process as the host's daemon would, until the test or StopDaemon ends that.
func (h *Host) Daemon(t testing.TB) *forwarding.Client {
	if h.daemon == nil {
		client := forwarding.NewClient(h.Socket(), slog.New(slog.DiscardHandler))
		ctx, cancel := context.WithCancel(t.Context())
		var running sync.WaitGroup
		running.Go(func() { _ = client.Run(ctx) })
		h.daemon, h.StopDaemon = client, func() { cancel(); running.Wait(); h.daemon = nil }
		t.Cleanup(h.StopDaemon)
	}
	return h.daemon
}

// Desire asks for the services, and for their addresses unless they are wildcards.
func Desire(services ...forward.Service) forward.Desired {
	d := forward.Desired{Services: map[forward.Key]*forward.Service{}, Addresses: map[netip.Addr]string{}}
	for _, s := range services {
		if d.Services[s.Key] = &s; !s.Address.Addr().IsUnspecified() {
			d.Addresses[s.Address.Addr()] = ""
		}
	}
	return d
}

// Serve gives all hosts the services.
func (l *Lab) Serve(t testing.TB, services ...forward.Service) {
	for _, h := range l.Hosts {
		h.Daemon(t).Set(t.Context(), Desire(services...))
	}
}

// Gather moves all VIPs to one host, and waits until it copies connections to the others.
func (l *Lab) Gather(t testing.TB, to *Host) {
	t.Helper()
	netns.Eventually(t, WaitTimeout, "all VIPs are at "+to.Name, func() bool {
		l.Settled(t)
		s := to.Status(t)
		done := s.Services != nil && len(s.Services.Copies.Hosts) == len(l.Hosts)-1
		for _, v := range s.VIPs {
			if v.Owner != s.Host {
				done = false
				_ = to.move(t.Context(), v.Name) // it is tried again
			}
		}
		for i := 0; done && i < len(s.Services.Copies.Hosts); i++ {
			done = s.Services.Copies.Hosts[i].InSync
		}
		return done
	})
	l.Settled(t) // the last move may have begun after the look above
}

// Tracks reports how many of the flows the host's kernel knows.
func (h *Host) Tracks(t testing.TB, flows []*Flow) (n int) {
	t.Helper()
	known := map[string]bool{}
	err := h.Namespace.Do(func() error {
		table, err := conntrack.Open(func() {})
		if err != nil {
			return err
		}
		defer table.Close()
		return table.List(conntrack.Mark, func(f conntrack.Flow) { known[fmt.Sprint(f.State == 0, f.Client, f.Service)] = true })
	})
	if err != nil {
		t.Fatal(err)
	}
	for _, f := range flows {
		if known[fmt.Sprint(f.udp, f.LocalAddr(), f.RemoteAddr())] {
			n++
		}
	}
	return n
}

// ForgetFlows empties the host's connection tracking, as a reboot does.
func (h *Host) ForgetFlows(t testing.TB) {
	t.Helper()
	if err := h.Namespace.Do(func() error { return netlink.ConntrackTableFlush(netlink.ConntrackTable) }); err != nil {
		t.Fatal(err)
	}
}

// Pods answer each line or datagram with their own address and that of its sender.
type Pods struct {
	Namespace *netns.Namespace
	clients   sync.Map // how to write to each
}

// PodPort is where pods listen.
const PodPort = 8080

// NewPods puts a machine on the Ethernet that has a pod at the addresses with these last parts.
func (l *Lab) NewPods(t testing.TB, numbers ...int) *Pods {
	p := &Pods{Namespace: l.Join(t, numbers[0])}
	for i, n := range numbers {
		if i > 0 {
			AddAddresses(t, p.Namespace, n)
		}
		p.Listen(t, netip.AddrPortFrom(Address4(n), PodPort))
		p.Listen(t, netip.AddrPortFrom(Address6(n), PodPort))
	}
	return p
}

// AddAddresses gives a machine two more addresses.
func AddAddresses(t testing.TB, n *netns.Namespace, number int) {
	n.AddAddress(t, Interface, netip.PrefixFrom(Address4(number), 24))
	n.AddAddress(t, Interface, netip.PrefixFrom(Address6(number), 64))
}

// Service leads from an address to pods of NewPods.
func Service(transport model.Transport, ip netip.Addr, port uint16, pods ...int) forward.Service {
	s, address := forward.Service{Key: forward.Key{Address: netip.AddrPortFrom(ip, port), Transport: transport}}, Address6
	if ip.Is4() {
		address = Address4
	}
	for _, n := range pods {
		s.Peers = append(s.Peers, forward.Peer{Address: netip.AddrPortFrom(address(n), PodPort), Weight: 1})
	}
	return s
}

// WithDirectReturn takes the machines of a service's pods for its nodes.
func WithDirectReturn(s forward.Service) forward.Service {
	s.Direct = &forward.Direct{On: true, Controls: map[netip.Addr]netip.AddrPort{}}
	for _, p := range s.Peers {
		s.Direct.Controls[p.Address.Addr()] = p.Address
		s.Direct.Nodes = append(s.Direct.Nodes, forward.Peer{Address: netip.AddrPortFrom(p.Address.Addr(), 0), Weight: p.Weight})
	}
	return s
}

// Listen starts a pod for TCP and UDP.
func (p *Pods) Listen(t testing.TB, at netip.AddrPort) {
	t.Helper()
	var listener net.Listener
	var packets net.PacketConn
	err := p.Namespace.Do(func() (err error) {
		config := net.ListenConfig{KeepAlive: -1}
		if listener, err = config.Listen(t.Context(), "tcp", at.String()); err == nil {
			packets, err = config.ListenPacket(t.Context(), "udp", at.String())
		}
		return err
	})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _, _ = listener.Close(), packets.Close() })
	go func() {
		for conn, err := listener.Accept(); err == nil; conn, err = listener.Accept() {
			go p.answer(t.Context(), conn)
		}
	}()
	go func() {
		for buffer := make([]byte, 64); ; {
			_, from, err := packets.ReadFrom(buffer)
			if err != nil {
				return
			}
			p.clients.Store(fmt.Sprint(true, at, from), func(b []byte) (int, error) { return packets.WriteTo(b, from) })
			_, _ = packets.WriteTo(fmt.Appendln(nil, at, from), from) // the client asks again
		}
	}()
}

func (p *Pods) answer(ctx context.Context, conn net.Conn) {
	defer context.AfterFunc(ctx, func() { _ = conn.Close() })()
	defer func() { _ = conn.Close() }()
	key := fmt.Sprint(false, conn.LocalAddr(), conn.RemoteAddr())
	p.clients.Store(key, conn.Write)
	defer p.clients.Delete(key)
	for lines := bufio.NewScanner(conn); lines.Scan(); {
		_, _ = fmt.Fprintln(conn, conn.LocalAddr(), conn.RemoteAddr()) // the next read fails, too
	}
}

// Push sends a word to all clients, unasked.
func (p *Pods) Push(word string) {
	for _, write := range p.clients.Range {
		_, _ = write.(func([]byte) (int, error))([]byte(word + "\n")) // the client misses it
	}
}

// PushTo sends a word to one client.
func (p *Pods) PushTo(f *Flow, word string) {
	if write, known := p.clients.Load(fmt.Sprint(f.udp, f.Pod, f.Source)); known {
		_, _ = write.(func([]byte) (int, error))([]byte(word + "\n")) // the client misses it
	}
}

// Flow is a client's connection to a pod.
type Flow struct {
	net.Conn
	// Pod has answered last, and saw the client as Source.
	Pod, Source netip.AddrPort
	udp         bool
	lines       *bufio.Reader
}

// Dial connects and asks once. from may be zero. The caller closes the Flow.
func Dial(ctx context.Context, n *netns.Namespace, from netip.AddrPort, to forward.Key) (*Flow, error) {
	f, dialer := &Flow{udp: to.Transport == model.UDP}, net.Dialer{Timeout: WaitTimeout, KeepAlive: -1}
	if from.IsValid() {
		if dialer.LocalAddr = net.TCPAddrFromAddrPort(from); f.udp {
			dialer.LocalAddr = net.UDPAddrFromAddrPort(from)
		}
	}
	err := n.Do(func() (err error) {
		f.Conn, err = dialer.DialContext(ctx, string(to.Transport), to.Address.String())
		return err
	})
	if err != nil {
		return nil, err
	}
	f.lines = bufio.NewReader(f.Conn)
	if err := f.Ask(ctx); err != nil {
		return nil, errors.Join(err, f.Close())
	}
	return f, nil
}

// Ask sets Pod and Source.
func (f *Flow) Ask(ctx context.Context) error {
	ask := func() { _, _ = f.Write([]byte("?\n")) } // the read fails, too
	ask()
	return f.Await(ctx, ask, func(line string) bool {
		pod, source, is := strings.Cut(line, " ")
		if is {
			f.Pod, f.Source = netip.MustParseAddrPort(pod), netip.MustParseAddrPort(source)
		}
		return is
	})
}

// Survives waits for a word that the pods have pushed. Only then it asks, and wants pod and source to be the same as before.
func (f *Flow) Survives(ctx context.Context, p *Pods, word string) error {
	before := *f
	err := f.Await(ctx, func() { p.Push(word) }, func(line string) bool { return line == word })
	if err == nil {
		err = f.Ask(ctx)
	}
	if err == nil && before != *f {
		err = fmt.Errorf("it went from %s to %s, and now from %s to %s", before.Source, before.Pod, f.Source, f.Pod)
	}
	return err
}

// Await reads until a line is the wanted one, and calls repeat whenever a datagram seems lost.
func (f *Flow) Await(ctx context.Context, repeat func(), is func(string) bool) error {
	for line, deadline := "", time.Now().Add(WaitTimeout); ; {
		_ = f.SetReadDeadline(time.Now().Add(200 * time.Millisecond)) // the read fails, too
		part, err := f.lines.ReadString('\n')                         // a time-out can divide a line
		switch line += part; {
		case err == nil && is(strings.TrimSpace(line)):
			return nil
		case err == nil:
			line = ""
		case !errors.Is(err, os.ErrDeadlineExceeded) || ctx.Err() != nil || time.Now().After(deadline):
			return err
		case f.udp:
			repeat()
		}
	}
}
