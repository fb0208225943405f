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

// Daemon returns a fake of the host's headgate daemon, which runs until StopDaemon is called or the test ends. Like the real daemon, the
// fake sends the TCP and UDP services to the VIP process (`headgate vip run`), which makes the kernel forward them.
func (h *Host) Daemon(t testing.TB) *forwarding.Client {
	if h.fakeDaemon == nil {
		client := forwarding.NewClient(h.Socket(), slog.New(slog.DiscardHandler))
		ctx, cancel := context.WithCancel(t.Context())
		var running sync.WaitGroup
		running.Go(func() { _ = client.Run(ctx) })
		h.fakeDaemon = client
		h.StopDaemon = func() {
			cancel()
			running.Wait()
			h.fakeDaemon = nil
		}
		t.Cleanup(h.StopDaemon)
	}
	return h.fakeDaemon
}

// DesiredState builds the forwarding configuration for some services. It also requests the address of each service as a virtual IP
// (VIP), unless that address is a wildcard such as 0.0.0.0.
func DesiredState(services ...forward.Service) forward.Desired {
	d := forward.Desired{Services: map[forward.Key]*forward.Service{}, Addresses: map[netip.Addr]string{}}
	for _, s := range services {
		d.Services[s.Key] = &s
		if !s.Address.Addr().IsUnspecified() {
			d.Addresses[s.Address.Addr()] = "" // the network interface; "" selects it by the address's subnet
		}
	}
	return d
}

func (l *Lab) Serve(t testing.TB, services ...forward.Service) {
	for _, h := range l.Hosts {
		h.Daemon(t).Set(t.Context(), DesiredState(services...))
	}
}

// MoveAllVIPs moves all VIPs to one host. It also waits until that host replicates its connection tracking entries to all other hosts, so
// that open flows can survive the next failover.
func (l *Lab) MoveAllVIPs(t testing.TB, target *Host) {
	t.Helper()
	netns.Eventually(t, WaitTimeout, "all VIPs are at "+target.Name, func() bool {
		l.AwaitSettled(t)
		status := target.Status(t)
		ownsAll := true
		for _, v := range status.VIPs {
			if v.Owner != status.Host {
				ownsAll = false
				_ = target.moveVIPHere(t.Context(), v.Name) // a failed move is retried in the next round
			}
		}
		if !ownsAll || status.Services == nil {
			return false
		}
		replicas := status.Services.Copies.Hosts
		for _, replica := range replicas {
			if !replica.InSync {
				return false
			}
		}
		return len(replicas) == len(l.Hosts)-1
	})
	l.AwaitSettled(t) // the last move may have started after the previous check
}

// flowKeyOf identifies a TCP or UDP flow by its two ends. It uses their text, so that a net.Addr equals the same netip.AddrPort.
func flowKeyOf(isUDP bool, local, remote fmt.Stringer) string {
	return fmt.Sprint(isUDP, local, remote)
}

func (h *Host) CountTracked(t testing.TB, flows []*Flow) (n int) {
	t.Helper()
	tracked := h.trackedFlows(t)
	for _, f := range flows {
		if _, found := tracked[f.key()]; found {
			n++
		}
	}
	return n
}

// CountOpen is like CountTracked, but leaves out the connections that the host knows to have ended.
func (h *Host) CountOpen(t testing.TB, flows []*Flow) (n int) {
	t.Helper()
	tracked := h.trackedFlows(t)
	for _, f := range flows {
		if entry, found := tracked[f.key()]; found && entry.IsOpen() {
			n++
		}
	}
	return n
}

// TimeLeft returns how long the host's kernel will track a flow without further packets.
func (h *Host) TimeLeft(t testing.TB, f *Flow) time.Duration {
	t.Helper()
	return time.Duration(h.trackedFlows(t)[f.key()].TimeoutSeconds) * time.Second
}

func (f *Flow) key() string { return flowKeyOf(f.udp, f.LocalAddr(), f.RemoteAddr()) }

func (h *Host) trackedFlows(t testing.TB) map[string]conntrack.Flow {
	t.Helper()
	tracked := map[string]conntrack.Flow{} // by flowKeyOf
	err := h.Namespace.Do(func() error {
		table, err := conntrack.Open()
		if err != nil {
			return err
		}
		defer table.Close()
		return table.List(conntrack.Mark, func(f conntrack.Flow) {
			isUDP := f.State == 0 // Only TCP entries have a state.
			tracked[flowKeyOf(isUDP, f.Client, f.Service)] = f
		})
	})
	if err != nil {
		t.Fatal(err)
	}
	return tracked
}

// ForgetFlows empties the host's connection tracking, as a reboot does.
func (h *Host) ForgetFlows(t testing.TB) {
	t.Helper()
	if err := h.Namespace.Do(func() error { return netlink.ConntrackTableFlush(netlink.ConntrackTable) }); err != nil {
		t.Fatal(err)
	}
}

// Pods is a set of fake backends in one namespace. A pod responds to each TCP line or UDP datagram with its own address and the source
// address that it sees.
type Pods struct {
	Namespace     *netns.Namespace
	clientWriters sync.Map // maps flowKeyOf(isUDP, pod, source) to a clientWriter
}

type clientWriter = func([]byte) (int, error)

// PodPort is where pods listen.
const PodPort = 8080

// NewPods adds a machine to the lab's network, and starts one pod on it for each number. The number is the last part of the pod's IPv4
// and IPv6 addresses.
func (l *Lab) NewPods(t testing.TB, numbers ...int) *Pods {
	p := &Pods{Namespace: l.Join(t, numbers[0])}
	for i, n := range numbers {
		if i > 0 { // Join has already added the addresses of the first number
			AddAddresses(t, p.Namespace, n)
		}
		p.Listen(t, netip.AddrPortFrom(Address4(n), PodPort))
		p.Listen(t, netip.AddrPortFrom(Address6(n), PodPort))
	}
	return p
}

// AddAddresses gives a machine the IPv4 and the IPv6 address that end in number.
func AddAddresses(t testing.TB, n *netns.Namespace, number int) {
	n.AddAddress(t, Interface, netip.PrefixFrom(Address4(number), 24))
	n.AddAddress(t, Interface, netip.PrefixFrom(Address6(number), 64))
}

// Service returns a service that forwards ip:port to pods. The pods are given by the numbers that were passed to NewPods.
func Service(transport model.Transport, ip netip.Addr, port uint16, podNumbers ...int) forward.Service {
	s := forward.Service{Key: forward.Key{Address: netip.AddrPortFrom(ip, port), Transport: transport}}
	podAddressOf := Address6
	if ip.Is4() {
		podAddressOf = Address4
	}
	for _, n := range podNumbers {
		s.Peers = append(s.Peers, forward.Peer{Address: netip.AddrPortFrom(podAddressOf(n), PodPort), Weight: 1})
	}
	return s
}

// WithDirectReturn enables direct server return (DSR) for a service: responses go from the pod's node to the client, and bypass the edge
// host. The address of each pod also serves as the address of its node.
func WithDirectReturn(s forward.Service) forward.Service {
	s.Direct = &forward.Direct{On: true, Controls: map[netip.Addr]netip.AddrPort{}}
	for _, p := range s.Peers {
		nodeIP := p.Address.Addr()
		// Controls holds a "control" endpoint for each node, as in an experiment. If a node fails a DSR probe, the edge host connects to this
		// endpoint without DSR, to find out whether DSR is the cause.
		s.Direct.Controls[nodeIP] = p.Address
		// A node has no port, because DSR passes the packets on unchanged.
		s.Direct.Nodes = append(s.Direct.Nodes, forward.Peer{Address: netip.AddrPortFrom(nodeIP, 0), Weight: p.Weight})
	}
	return s
}

func (p *Pods) Listen(t testing.TB, address netip.AddrPort) {
	t.Helper()
	var listener net.Listener
	var packets net.PacketConn
	err := p.Namespace.Do(func() (err error) {
		config := net.ListenConfig{KeepAlive: -1} // no TCP keep-alive probes
		listener, err = config.Listen(t.Context(), "tcp", address.String())
		if err == nil {
			packets, err = config.ListenPacket(t.Context(), "udp", address.String())
		}
		return err
	})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _, _ = listener.Close(), packets.Close() })
	go func() {
		for {
			conn, err := listener.Accept()
			if err != nil {
				return
			}
			go p.serveTCP(t.Context(), conn)
		}
	}()
	go p.serveUDP(packets, address)
}

func (p *Pods) serveUDP(packets net.PacketConn, address netip.AddrPort) {
	const isUDP = true
	buffer := make([]byte, 64)
	for {
		_, from, err := packets.ReadFrom(buffer)
		if err != nil {
			return
		}
		writeToClient := func(b []byte) (int, error) { return packets.WriteTo(b, from) }
		p.clientWriters.Store(flowKeyOf(isUDP, address, from), writeToClient)
		_, _ = writeToClient(fmt.Appendln(nil, address, from)) // the client retries if this fails
	}
}

func (p *Pods) serveTCP(ctx context.Context, conn net.Conn) {
	stopWatchingContext := context.AfterFunc(ctx, func() { _ = conn.Close() })
	defer stopWatchingContext()
	defer func() { _ = conn.Close() }()
	const isUDP = false
	key := flowKeyOf(isUDP, conn.LocalAddr(), conn.RemoteAddr())
	p.clientWriters.Store(key, conn.Write)
	defer p.clientWriters.Delete(key)
	for lines := bufio.NewScanner(conn); lines.Scan(); {
		_, _ = fmt.Fprintln(conn, conn.LocalAddr(), conn.RemoteAddr()) // after a write error, the next read fails too
	}
}

// Push makes the pods send a line with one word to all their clients, without waiting for a request.
func (p *Pods) Push(word string) {
	for _, write := range p.clientWriters.Range {
		_, _ = write.(clientWriter)([]byte(word + "\n")) // a failure shows as a timeout in the client
	}
}

func (p *Pods) PushTo(f *Flow, word string) {
	if write, known := p.clientWriters.Load(flowKeyOf(f.udp, f.Pod, f.Source)); known {
		_, _ = write.(clientWriter)([]byte(word + "\n")) // a failure shows as a timeout in the client
	}
}

// Flow is a client's connection to a pod.
type Flow struct {
	net.Conn
	// Pod is the pod that sent the last response, and Source is the client address that this pod saw.
	Pod, Source netip.AddrPort
	udp         bool
	lines       *bufio.Reader
}

// Dial connects to a service and performs one round trip. from is the source address, or the zero value for any address. The caller
// must close the Flow.
func Dial(ctx context.Context, n *netns.Namespace, from netip.AddrPort, to forward.Key) (*Flow, error) {
	f := &Flow{udp: to.Transport == model.UDP}
	dialer := net.Dialer{Timeout: WaitTimeout, KeepAlive: -1}
	if from.IsValid() {
		dialer.LocalAddr = net.TCPAddrFromAddrPort(from)
		if f.udp {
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
	if err := f.RoundTrip(ctx); err != nil {
		return nil, errors.Join(err, f.Close())
	}
	return f, nil
}

func (f *Flow) RoundTrip(ctx context.Context) error {
	send := func() { _, _ = f.Write([]byte("?\n")) } // after a write error, the read fails too
	send()
	return f.Await(ctx, send, func(line string) bool {
		pod, source, isResponse := strings.Cut(line, " ") // a word from Push has no space, and is skipped
		if isResponse {
			f.Pod, f.Source = netip.MustParseAddrPort(pod), netip.MustParseAddrPort(source)
		}
		return isResponse
	})
}

// CheckSurvived checks that the flow still works in both directions, for example after a failover. Call p.Push(word) first.
//
// The client waits for that word before it sends anything, which tests the direction from the pod on its own. A round trip then shows
// whether the flow still has the same pod and source address.
func (f *Flow) CheckSurvived(ctx context.Context, p *Pods, word string) error {
	oldPod, oldSource := f.Pod, f.Source
	pushAgain := func() { p.Push(word) }
	if err := f.Await(ctx, pushAgain, func(line string) bool { return line == word }); err != nil {
		return err
	}
	if err := f.RoundTrip(ctx); err != nil {
		return err
	}
	if f.Pod != oldPod || f.Source != oldSource {
		return fmt.Errorf("it went from %s to %s, and now from %s to %s", oldSource, oldPod, f.Source, f.Pod)
	}
	return nil
}

// Await reads lines until isWanted accepts one. On a UDP flow, it calls resend after each 200 ms of silence, because a datagram may be
// lost.
func (f *Flow) Await(ctx context.Context, resend func(), isWanted func(string) bool) error {
	deadline := time.Now().Add(WaitTimeout)
	line := ""
	for {
		_ = f.SetReadDeadline(time.Now().Add(200 * time.Millisecond)) // if this fails, the read fails too
		part, err := f.lines.ReadString('\n')                         // may return a partial line on a timeout
		line += part
		if err == nil {
			if isWanted(strings.TrimSpace(line)) {
				return nil
			}
			line = ""
			continue
		}
		wasOnlySilent := errors.Is(err, os.ErrDeadlineExceeded)
		if !wasOnlySilent || ctx.Err() != nil || time.Now().After(deadline) {
			return err
		}
		if f.udp {
			resend()
		}
	}
}
