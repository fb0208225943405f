// Package hosts runs edge hosts that share a VIP, each in a network namespace of its own. Each Lab is an Ethernet, on which the test process
// is the clients and the backends.
package hosts

import (
	"errors"
	"fmt"
	"net"
	"net/netip"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"

	"github.com/vishvananda/netlink"

	"headgate/api/admin"
	"headgate/group/gossip"
	"headgate/test/kit/labhost"
	"headgate/test/kit/netns"
	"headgate/test/kit/product"
)

// The last bytes of addresses. The test process has the first two.
const (
	Ours      = 1
	Second    = 2
	VIP       = 100
	firstHost = 11
)

var labs atomic.Uint32 //nolint:gochecknoglobals // the labs of a process need different networks

// Lab is one Ethernet.
type Lab struct {
	Dir string
	LAN *netns.LAN
	// Proxy and VIP are further keys of those sections, such as "workerProcesses: 4". A test may replace them before Start.
	Proxy, VIP string
	// Preempt gives the first host the highest priority, and lets it take the VIP back.
	Preempt bool
	// Prepare, if set, can change the files of each host before it starts.
	Prepare func(*Host)

	t       testing.TB
	number  byte
	started []*Host
}

// New makes the Ethernet, without hosts.
func New(t testing.TB) *Lab {
	t.Helper()
	l := &Lab{t: t, number: byte(labs.Add(1)), Dir: product.PublicDir(t), LAN: netns.NewLAN(t)}
	l.Proxy = "workerProcesses: 1"
	l.VIP = "heartbeat: 200ms, misses: 15, proxyTimeout: 5s" // so that a busy machine moves no VIP
	end, name := netns.New(t), fmt.Sprint("lab", l.number)
	l.LAN.Join(t, end, name)
	here, err := os.Open("/proc/thread-self/ns/net") // the main thread may be in another one
	product.Must(t, err)
	product.Must(t, errors.Join(end.Netlink().LinkSetNsFd(end.Link(t, name), int(here.Fd())), here.Close()))
	link, err := netlink.LinkByName(name)
	product.Must(t, err)
	for _, last := range []byte{Ours, Second} {
		product.Must(t, netlink.AddrAdd(link, &netlink.Addr{IPNet: &net.IPNet{IP: l.Address(last).AsSlice(), Mask: net.CIDRMask(24, 32)}}))
	}
	product.Must(t, netlink.LinkSetUp(link))
	product.Must(t, os.WriteFile(l.Path("gossip.key"), []byte(gossip.NewSecret().Reveal()+"\n"), 0o600))
	return l
}

// Address returns one of the Ethernet.
func (l *Lab) Address(last byte) netip.Addr { return netip.AddrFrom4([4]byte{10, 77, l.number, last}) }

// Path returns that of a file below Dir.
func (l *Lab) Path(name string) string { return filepath.Join(l.Dir, name) }

// Listen opens a port of the test process until the test ends. The kernel chooses one for 0.
func (l *Lab) Listen(last byte, port uint16) net.Listener {
	listener, err := new(net.ListenConfig).Listen(l.t.Context(), "tcp", netip.AddrPortFrom(l.Address(last), port).String())
	product.Must(l.t, err)
	l.t.Cleanup(func() { _ = listener.Close() })
	return listener
}

// Host is an edge host. Their names are a, b, c and so on.
type Host struct {
	*product.Gateway
	*labhost.Host
	Address netip.Addr
	VIPLog  *product.Log // of its VIP process; nil for a single host

	t       testing.TB
	stopVIP func()
}

// Start starts a group that shares the VIP, or one host that has that address. settings are further top-level keys.
func (l *Lab) Start(count int, settings string) []*Host {
	var members []string
	for i := range count {
		members = append(members, l.Address(firstHost+byte(i)).String())
	}
	for i := range count {
		h := &Host{t: l.t, Host: labhost.NewEdge(l.t, string(rune('a'+i))), Address: l.Address(firstHost + byte(i))}
		preemption := "nopreempt: true"
		if l.Preempt {
			preemption = fmt.Sprint("priority: ", 150-i)
		}
		group := fmt.Sprintf("vip: {interface: eth0, addresses: [%s], %s, %s}\n"+
			"gossip: {host: %s, listen: \"%s:7946\", members: [%s], keyFile: %s}\n",
			l.Address(VIP), preemption, l.VIP, h.Name, h.Address, strings.Join(members, ", "), l.Path("gossip.key"))
		if count == 1 {
			h.Address, group = l.Address(VIP), ""
		}
		l.LAN.Join(l.t, h.Namespace, "eth0", netip.PrefixFrom(h.Address, 24))
		h.Gateway = product.NewGateway(l.t, fmt.Sprintf(`listeners: {http: ["0.0.0.0:80"], https: ["0.0.0.0:443"]}
proxy: {mode: managed, stopWithDaemon: %t, %s}
reach: {mode: pod}
%s%s`, count == 1, l.Proxy, group, settings))
		if count > 1 {
			l.t.Cleanup(h.StopProxy)
		}
		if other := os.Getenv("HEADGATE_TEST_FIRST_HOST"); other != "" && i == 0 {
			h.Binary = other // another release, to test a group in the middle of an upgrade
		}
		if l.Prepare != nil {
			l.Prepare(h)
		}
		h.StartDaemon()
		if count > 1 {
			h.StartVIP()
		}
		l.started = append(l.started, h)
	}
	return l.started
}

// AwaitGroup returns once each host has all others as members.
func (l *Lab) AwaitGroup() {
	for _, h := range l.started {
		product.Until(l.t, "the group is whole", func() bool {
			status, _ := gossip.Ask(l.t.Context(), filepath.Join(h.RuntimeDir, "vip", "vip.sock"))
			return len(status.Members) == len(l.started)
		})
	}
}

// MoveVIP returns once the host has it.
func (l *Lab) MoveVIP(to *Host) {
	l.t.Helper()
	product.Eventually(l.t, func() error {
		if out, err := to.Command("vip", "move", l.Address(VIP).String(), to.Name).CombinedOutput(); err != nil {
			return fmt.Errorf("%w: %s", err, out)
		}
		return nil
	})
}

// StartDaemon returns once it is ready.
func (h *Host) StartDaemon() {
	h.LaunchDaemon()
	h.Await(h.t, "the daemon is ready", func(s admin.Status) bool { return s.Ready })
}

// LaunchDaemon starts the daemon without waiting for it.
func (h *Host) LaunchDaemon() {
	cmd := h.Command("run")
	cmd.Stdout, cmd.Stderr = h.Log, h.Log
	product.Must(h.t, h.Namespace.Start(cmd))
	h.Cmd = cmd
}

// StartVIP starts the VIP process.
func (h *Host) StartVIP() {
	h.VIPLog, h.stopVIP = product.RunUntilStopped(h.t, h.Namespace.Start, h.Command("vip", "run"), h.t.TempDir())
}

// StopVIP returns once the VIP process has ended.
func (h *Host) StopVIP() { h.stopVIP() }

// StopProxy ends the daemon, and the proxy that it leaves running so that its restarts fail no request.
func (h *Host) StopProxy() {
	h.Stop()
	file := filepath.Join(h.RuntimeDir, "nginx.pid")
	if pid, err := strconv.Atoi(strings.TrimSpace(product.Read(h.t, file))); err == nil && syscall.Kill(pid, syscall.SIGTERM) == nil {
		product.Until(h.t, "the proxy has ended", func() bool {
			_, err := os.Stat(file)
			return err != nil || syscall.Kill(pid, 0) != nil
		})
	}
}

// Run fails the test if a command of headgate fails.
func (h *Host) Run(args ...string) {
	h.t.Helper()
	if out, err := h.Command(args...).CombinedOutput(); err != nil {
		h.t.Fatalf("%s: %v\n%s", args, err, out)
	}
}
