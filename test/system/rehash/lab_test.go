package rehash_test

import (
	"bytes"
	"encoding/json"
	"fmt"
	"io"
	"net"
	"net/netip"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"headgate/test/kit/labhost"
	"headgate/test/kit/netns"
	"headgate/test/kit/product"
	"headgate/test/kit/viplab"
	"headgate/vip/conntrack"
	"headgate/vip/drain"
)

const waitTimeout = product.WaitTimeout

// firewallRules is a stateful firewall for the edge hosts. It opens only 7948 for the tunnel between the hosts, as the manual
// requires, and the ports of the echo servers.
const firewallRules = `table inet filter {
	chain input { type filter hook input priority 0; policy drop; ct state invalid drop; ct state established,related accept; iif lo accept
		meta l4proto ipv6-icmp accept; meta l4proto { tcp, udp } th dport { 7948, 8443, 8993 } accept; }
	chain forward { type filter hook forward priority 0; policy drop; ct state invalid drop; ct status dnat accept; }
}`

// The numbers of the networks for the client, the pod and the virtual IP addresses (VIPs). The hosts' networks are numbered from 0.
const clientNet, podNet, vipNet = 10, 11, 12

// addressesOf returns the IPv4 and the IPv6 address of a machine, such as 10.0.11.2 and fd00:11::2 for network 11 and machine 2.
// The router is machine 1, the client and the pod are machine 2, and edge hosts start at 10. In vipNet, machine 1 gives the two VIPs.
func addressesOf(network, machine int) []netip.Addr {
	return []netip.Addr{
		netip.MustParseAddr(fmt.Sprintf("10.0.%d.%d", network, machine)), netip.MustParseAddr(fmt.Sprintf("fd00:%d::%d", network, machine)),
	}
}

type options struct {
	hosts, subnets int
	tunnelFamily   int  // the tunnel's IP family: 0 for IPv4, 1 for IPv6
	hostSource     bool // the source address of packets to the pod is the edge host's own address instead of the VIP
}

// lab is a router that spreads a client's flows over several edge hosts with ECMP. All hosts have the same VIPs. When the router's next
// hops change (a "rehash"), the packets of a flow can arrive at a host that does not have its connection. The hosts therefore form a ring
// of tunnels, in which each host passes such packets on to the next.
type lab struct {
	*testing.T
	options
	router, client *netns.Namespace
	lans           map[int]*netns.LAN // by the number of the network
	edges          []*host
	rotation       int // how far routeTo rotates the list of next hops
}

// host is an edge host. It runs a copy of this test binary, which manages the ring as headgate's VIP process does in production.
type host struct {
	*netns.Namespace
	hostConfig
	addresses []netip.Addr // the host's own IPv4 and IPv6 address
	process   *exec.Cmd    // nil while the process is stopped
	commands  *json.Encoder
	statuses  *json.Decoder
}

func newLab(t *testing.T, opts options) *lab {
	l := &lab{T: t, options: opts, router: netns.New(t), lans: map[int]*netns.LAN{}}
	viplab.RouteByPorts(t, l.router)
	for _, key := range []string{"all/rp_filter", "default/rp_filter", "all/send_redirects", "default/send_redirects"} {
		l.router.Sysctl(t, "net/ipv4/conf/"+key, "0")
	}
	l.client = l.addMachine(clientNet, 2)
	l.startEchoServer(l.addMachine(podNet, 2), "pod", addressesOf(podNet, 2))
	for i := range opts.hosts {
		subnet, machine := i%opts.subnets, 10+i
		namespace := l.connect(labhost.NewEdge(t, "edge").Namespace, subnet, machine)
		h := &host{Namespace: namespace, addresses: addressesOf(subnet, machine)}
		name := fmt.Sprintf("edge%02d", i)
		settingsFile := filepath.Join(t.TempDir(), "settings")
		vips := addressesOf(vipNet, 1)
		podAddresses := addressesOf(podNet, 2)
		tunnelAddress := h.addresses[opts.tunnelFamily]
		h.hostConfig = hostConfig{
			Name: name, Settings: settingsFile, Own: tunnelAddress, Shared: vips, Pods: podAddresses, HostSource: opts.hostSource,
		}
		for _, a := range h.Shared {
			h.AddAddress(t, "lo", netip.PrefixFrom(a, a.BitLen()))
			l.listenTCP(h.Namespace, h.Name, netip.AddrPortFrom(a, streamPort).String())
		}
		h.Sysctl(t, "net/ipv4/conf/all/rp_filter", "1") // flows must also survive on a hardened host with a strict filter
		l.shell(h.Namespace, "echo '"+firewallRules+"' | nft -f -")
		l.startEchoServer(h.Namespace, h.Name, h.Shared)
		l.edges = append(l.edges, h)
		t.Cleanup(h.kill)
	}
	return l
}

func (l *lab) must(err error) {
	l.Helper()
	if err != nil {
		l.Fatal(err)
	}
}

func (l *lab) shell(n *netns.Namespace, script string) string {
	l.Helper()
	var out []byte
	if err := n.Do(func() (err error) {
		out, err = exec.CommandContext(l.Context(), "sh", "-ec", script).CombinedOutput()
		return err
	}); err != nil {
		l.Fatalf("%s: %v\n%s", script, err, out)
	}
	return string(out)
}

func (l *lab) addMachine(network, machine int) *netns.Namespace {
	return l.connect(netns.New(l), network, machine)
}

func (l *lab) connect(n *netns.Namespace, network, machine int) *netns.Namespace {
	join := func(n *netns.Namespace, iface string, addresses []netip.Addr) {
		l.lans[network].Join(l, n, iface, netip.PrefixFrom(addresses[0], 24), netip.PrefixFrom(addresses[1], 64))
	}
	if l.lans[network] == nil {
		l.lans[network] = netns.NewLAN(l)
		join(l.router, fmt.Sprint("net", network), addressesOf(network, 1))
	}
	join(n, "eth0", addressesOf(network, machine))
	for _, gateway := range addressesOf(network, 1) {
		defaultRoute := netip.PrefixFrom(gateway, 0).Masked()
		n.AddRoute(l, "eth0", defaultRoute, gateway)
	}
	return n
}

// startEchoServer serves proxyPort. Over TCP, it first sends its name, and then echoes what it receives.
// Over UDP, it responds to each datagram with its name and the sender's address.
func (l *lab) startEchoServer(n *netns.Namespace, name string, addresses []netip.Addr) {
	l.listenTCP(n, name, fmt.Sprint(":", proxyPort))
	l.must(n.Do(func() error {
		for _, a := range addresses {
			socket, err := net.ListenUDP("udp", net.UDPAddrFromAddrPort(netip.AddrPortFrom(a, proxyPort)))
			if err != nil {
				return err
			}
			l.Cleanup(func() { _ = socket.Close() })
			go func() {
				buffer := make([]byte, 2000)
				for {
					_, from, err := socket.ReadFromUDP(buffer)
					if err != nil {
						return
					}
					_, _ = socket.WriteToUDP([]byte(name+" "+from.String()), from)
				}
			}()
		}
		return nil
	}))
}

func (l *lab) listenTCP(n *netns.Namespace, name, address string) {
	l.must(n.Do(func() error {
		listener, err := (&net.ListenConfig{KeepAlive: -1}).Listen(l.Context(), "tcp", address)
		if err != nil {
			return err
		}
		l.Cleanup(func() { _ = listener.Close() })
		go func() {
			for conn, err := listener.Accept(); err == nil; conn, err = listener.Accept() {
				go serveEcho(conn, name)
			}
		}()
		return nil
	}))
}

// closeCommand asks the server to close the connection first.
const closeCommand = "close"

func serveEcho(conn net.Conn, name string) {
	defer func() { _ = conn.Close() }()
	buffer := make([]byte, 1<<14)
	// The name is padded to the length of "edge00", because the client reads exactly that many bytes.
	if _, err := fmt.Fprintf(conn, "%-6s", name); err != nil {
		return
	}
	for {
		length, err := conn.Read(buffer)
		if err != nil || string(buffer[:length]) == closeCommand {
			return
		}
		if _, err := conn.Write(buffer[:length]); err != nil {
			return
		}
	}
}

// start starts the processes of the given hosts, and waits until all running hosts know each other.
func (l *lab) start(hosts ...*host) {
	l.Helper()
	for _, h := range hosts {
		text, err := json.Marshal(h.hostConfig)
		l.must(err)
		h.process = exec.CommandContext(l.Context(), os.Args[0])
		h.process.Env = append(os.Environ(), hostConfigEnv+"="+string(text))
		h.process.Stderr = l.Output()
		stdin, err := h.process.StdinPipe()
		l.must(err)
		stdout, err := h.process.StdoutPipe()
		l.must(err)
		h.commands, h.statuses = json.NewEncoder(stdin), json.NewDecoder(stdout)
		l.must(h.Start(h.process))
	}
	l.updateMembership(len(l.running()))
}

func (h *host) kill() {
	if h.process != nil {
		_ = h.process.Process.Signal(syscall.SIGKILL)
		_ = h.process.Wait()
		h.process = nil
	}
}

func (l *lab) running() []*host {
	return slices.DeleteFunc(slices.Clone(l.edges), func(h *host) bool { return h.process == nil })
}

func (l *lab) sendCommand(h *host, command hostCommand) (status hostStatus) {
	l.Helper()
	l.must(h.commands.Encode(command))
	l.must(h.statuses.Decode(&status))
	return status
}

// updateMembership tells each running host which other processes are alive, as heartbeats do in production. It then waits until each
// running host has a ring of ringSize hosts, and has copied its connection tracking entries to the other running hosts.
//
// ringSize can exceed the number of running hosts, because a host whose process has stopped still passes packets on in its kernel.
func (l *lab) updateMembership(ringSize int) {
	l.Helper()
	for _, h := range l.running() {
		others := []drain.Host{} // not nil, because a nil list would leave the host's list unchanged
		for _, other := range l.edges {
			wasEverStarted := other.commands != nil
			if other != h && wasEverStarted {
				others = append(others, drain.Host{Name: other.Name, Address: other.Own, Alive: other.process != nil})
			}
		}
		l.sendCommand(h, hostCommand{Hosts: others})
	}
	for _, h := range l.running() {
		product.Until(l, fmt.Sprintf("%s has a ring of %d hosts, and sends its copies", h.Name, ringSize), func() bool {
			status := l.sendCommand(h, hostCommand{})
			inSync := 0
			for _, other := range status.Copies.Hosts {
				if other.InSync {
					inSync++
				}
			}
			ringIsReady := status.Tunnel != nil && status.Prepared && status.Tunnel.Hosts == ringSize
			otherRunningHosts := len(l.running()) - 1
			return ringIsReady && inSync == otherRunningHosts
		})
	}
}

// routeTo makes the router send the VIPs to these hosts. It rotates the next hops on each call, so that most flows move to another
// host, as on a router without consistent hashing.
func (l *lab) routeTo(hosts ...*host) {
	l.Helper()
	l.rotation++
	var script []string
	for family, vip := range addressesOf(vipNet, 1) {
		line := "ip route replace " + vip.String()
		for i := range hosts {
			nextHop := hosts[(i+l.rotation)%len(hosts)]
			line += " nexthop via " + nextHop.addresses[family].String()
		}
		script = append(script, line)
	}
	// Tell the hosts that the router is about to rehash (Unsettle). A host reports Prepared again once it has adjusted its rules for that.
	for _, h := range l.running() {
		l.sendCommand(h, hostCommand{Unsettle: true})
	}
	for _, h := range l.running() {
		product.Until(l, h.Name+" expects a rehash", func() bool { return l.sendCommand(h, hostCommand{}).Prepared })
	}
	l.shell(l.router, strings.Join(script, "\n"))
}

func (l *lab) ringPackets(counter string) (sum int) {
	script := fmt.Sprintf("for f in ip ip6; do nft list counter $f headgate_ring %s; done", counter)
	for _, h := range l.running() {
		for line := range strings.Lines(l.shell(h.Namespace, script)) {
			var n int
			_, _ = fmt.Sscanf(strings.TrimSpace(line), "packets %d", &n)
			sum += n
		}
	}
	return sum
}

// countTracked counts the connection tracking entries on a host for which matches returns true. It sees only the entries of forwarded
// Services, which carry conntrack.Mark.
func (l *lab) countTracked(h *host, matches func(conntrack.Flow) bool) (n int) {
	l.must(h.Do(func() error {
		table, err := conntrack.Open()
		if err != nil {
			return err
		}
		defer table.Close()
		return table.List(conntrack.Mark, func(f conntrack.Flow) {
			if matches(f) {
				n++
			}
		})
	}))
	return n
}

// flow is a TCP connection or an exchange of datagrams.
type flow struct {
	net.Conn
	server string // the server's name; for UDP, followed by the source address that the server saw
}

func (f *flow) String() string {
	return fmt.Sprintf("%s from %s to %s at %s", f.LocalAddr().Network(), f.LocalAddr(), f.RemoteAddr(), f.server)
}

func (f *flow) isUDP() bool { return f.LocalAddr().Network() == "udp" }

// anyClientPort, as the argument firstClientPort, lets the kernel choose the client ports.
const anyClientPort = 0

// dial opens perFamily sockets to the IPv4 VIP, and as many to the IPv6 VIP. The client ports count up from firstClientPort.
func (l *lab) dial(protocol string, port uint16, perFamily, firstClientPort int) (flows []*flow) {
	l.Helper()
	for i := range 2 * perFamily {
		f := new(flow)
		vip := addressesOf(vipNet, 1)[i%2]
		dialer := net.Dialer{Timeout: waitTimeout, KeepAlive: -1}
		if firstClientPort != anyClientPort {
			dialer.LocalAddr = &net.TCPAddr{Port: firstClientPort + i}
		}
		l.must(l.client.Do(func() (err error) {
			f.Conn, err = dialer.DialContext(l.Context(), protocol, netip.AddrPortFrom(vip, port).String())
			return err
		}))
		l.Cleanup(func() { _ = f.Close() })
		flows = append(flows, f)
	}
	return flows
}

func (l *lab) openFlows(protocol string, port uint16, perFamily, firstClientPort int) []*flow {
	l.Helper()
	return l.readGreetings(l.dial(protocol, port, perFamily, firstClientPort))
}

func (l *lab) readGreetings(flows []*flow) []*flow {
	l.Helper()
	for _, f := range flows {
		var err error
		if f.isUDP() {
			f.server, err = f.queryUDP()
		} else {
			f.server, err = f.read(len("edge00"))
		}
		if err != nil {
			l.failWithDump("at its start", f, err)
		}
	}
	return flows
}

func (f *flow) read(length int) (string, error) {
	buffer := make([]byte, length)
	_ = f.SetDeadline(time.Now().Add(waitTimeout))
	_, err := io.ReadFull(f, buffer)
	return string(buffer), err
}

// queryUDP sends a datagram, repeats it every second until a response arrives, and returns the response.
func (f *flow) queryUDP() (response string, err error) {
	buffer := make([]byte, 100)
	for range waitTimeout / time.Second {
		_ = f.SetDeadline(time.Now().Add(time.Second))
		var length int
		_, err = f.Write([]byte("?"))
		if err == nil {
			length, err = f.Read(buffer)
		}
		if !os.IsTimeout(err) {
			return string(buffer[:length]), err
		}
	}
	return "", err
}

// verify returns an error unless the flow still reaches the same server. Over TCP, it sends enough data for full-size packets.
func (f *flow) verify() error {
	if f.isUDP() {
		response, err := f.queryUDP()
		if err == nil && response != f.server {
			err = fmt.Errorf("the answer is %q", response)
		}
		return err
	}
	const size = 8000
	_ = f.SetDeadline(time.Now().Add(waitTimeout))
	if _, err := f.Write(bytes.Repeat([]byte{'.'}, size)); err != nil {
		return err
	}
	_, err := f.read(size)
	return err
}

func (l *lab) verifyFlows(step string, flows []*flow) {
	l.Helper()
	for _, f := range flows {
		if err := f.verify(); err != nil {
			l.failWithDump(step, f, err)
		}
	}
}

func (l *lab) failWithDump(step string, f *flow, err error) {
	l.Helper()
	port := netip.MustParseAddrPort(f.LocalAddr().String()).Port()
	for _, h := range l.running() {
		known := l.shell(h.Namespace, fmt.Sprintf("(cat /proc/net/nf_conntrack; ss -Htan) | grep -w %d || true", port))
		l.Logf("%s: %+v\n%s", h.Name, l.sendCommand(h, hostCommand{}).Tunnel, known)
	}
	l.Fatalf("%s: %v: %v", step, f, err)
}
