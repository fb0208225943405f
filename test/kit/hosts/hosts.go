// Package hosts runs several gateway (edge) hosts that share a virtual IP address (VIP), each in its own network namespace.
// The test process joins the same Ethernet segment, and acts as both the clients and the backends.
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
	"headgate/test/kit/testlog"
)

// These constants are only the last octets of the lab's addresses. The test process has two addresses.
const (
	TestProcessIP       = 1
	SecondTestProcessIP = 2
	VIP                 = 100
	firstHostOctet      = 11
)

var labCount atomic.Uint32 //nolint:gochecknoglobals // the labs of a process need different networks

// Lab is one Ethernet segment with its hosts.
type Lab struct {
	Dir string // a temporary folder for the files that all hosts share
	LAN *netns.LAN
	// Proxy has extra keys for the section "proxy" of headgate.yaml, such as "workerProcesses: 4". A test may replace them before Start.
	Proxy string
	// VIP has extra keys for the section "vip" of headgate.yaml, in the same form.
	VIP string
	// Preempt gives the first host the highest priority, and lets it take the VIP back.
	Preempt bool
	// Prepare, if set, can change the files of each host before it starts.
	Prepare func(*Host)

	t       testing.TB
	number  byte // the third octet of the lab's subnet, 10.77.NUMBER.0/24
	started []*Host
}

// New creates the Ethernet segment and connects the test process to it. Call Start to add the hosts.
func New(t testing.TB) *Lab {
	t.Helper()
	l := &Lab{t: t, number: byte(labCount.Add(1)), Dir: product.PublicDir(t), LAN: netns.NewLAN(t)}
	l.Proxy = "workerProcesses: 1"
	l.VIP = "heartbeat: 200ms, misses: 15, proxyTimeout: 5s" // generous, so that CPU load causes no failover
	// Connect an interface to the LAN in a temporary namespace, and then move it into the namespace of the test.
	temporary, interfaceName := netns.New(t), fmt.Sprint("lab", l.number)
	l.LAN.Join(t, temporary, interfaceName)
	testNamespace, err := os.Open("/proc/thread-self/ns/net") // not /proc/self, because the main thread may be in another namespace
	product.Must(t, err)
	moveErr := temporary.Netlink().LinkSetNsFd(temporary.Link(t, interfaceName), int(testNamespace.Fd()))
	product.Must(t, errors.Join(moveErr, testNamespace.Close()))
	link, err := netlink.LinkByName(interfaceName)
	product.Must(t, err)
	for _, lastOctet := range []byte{TestProcessIP, SecondTestProcessIP} {
		product.Must(t, netlink.AddrAdd(link, &netlink.Addr{IPNet: &net.IPNet{IP: l.Address(lastOctet).AsSlice(), Mask: net.CIDRMask(24, 32)}}))
	}
	product.Must(t, netlink.LinkSetUp(link))
	product.Must(t, os.WriteFile(l.Path("gossip.key"), []byte(gossip.NewSecret().Reveal()+"\n"), 0o600))
	return l
}

func (l *Lab) Address(lastOctet byte) netip.Addr {
	return netip.AddrFrom4([4]byte{10, 77, l.number, lastOctet})
}

func (l *Lab) Path(name string) string { return filepath.Join(l.Dir, name) }

func (l *Lab) Listen(lastOctet byte, port uint16) net.Listener {
	listener, err := new(net.ListenConfig).Listen(l.t.Context(), "tcp", netip.AddrPortFrom(l.Address(lastOctet), port).String())
	product.Must(l.t, err)
	l.t.Cleanup(func() { _ = listener.Close() })
	return listener
}

// Host is a gateway host. The hosts of a lab are named a, b, c and so on.
type Host struct {
	*product.Gateway
	*labhost.Host
	Address netip.Addr
	VIPLog  *testlog.Buffer // the log of the process that manages the VIP; nil if there is only one host

	t       testing.TB
	stopVIP func()
}

// groupSettings returns the sections vip and gossip of headgate.yaml, which make several hosts a group that shares the VIP. index is the
// host's position in the group, and members are the addresses of all hosts.
func (l *Lab) groupSettings(h *Host, index int, members []string) string {
	preemption := "nopreempt: true"
	if l.Preempt {
		preemption = fmt.Sprint("priority: ", 150-index)
	}
	return fmt.Sprintf("vip: {interface: eth0, addresses: [%s], %s, %s}\n"+
		"gossip: {host: %s, listen: \"%s:7946\", members: [%s], keyFile: %s}\n",
		l.Address(VIP), preemption, l.VIP, h.Name, h.Address, strings.Join(members, ", "), l.Path("gossip.key"))
}

// Start starts count hosts that share the VIP. A single host simply uses the VIP as its own address.
// settings are extra top-level keys for headgate.yaml.
func (l *Lab) Start(count int, settings string) []*Host {
	var members []string
	for i := range count {
		members = append(members, l.Address(firstHostOctet+byte(i)).String())
	}
	isGroup := count > 1
	stopNginxWithDaemon := !isGroup // In a group, nginx outlives the daemon, and StopProxy ends it after the test.
	for i := range count {
		name := string(rune('a' + i))
		h := &Host{t: l.t, Host: labhost.NewEdge(l.t, name), Address: l.Address(firstHostOctet + byte(i))}
		groupSettings := ""
		if isGroup {
			groupSettings = l.groupSettings(h, i, members)
		} else {
			h.Address = l.Address(VIP)
		}
		l.LAN.Join(l.t, h.Namespace, "eth0", netip.PrefixFrom(h.Address, 24))
		h.Gateway = product.NewGateway(l.t, fmt.Sprintf(`listeners: {http: ["0.0.0.0:80"], https: ["0.0.0.0:443"]}
proxy: {mode: managed, stopWithDaemon: %t, %s}
reach: {mode: pod}
%s%s`, stopNginxWithDaemon, l.Proxy, groupSettings, settings))
		if isGroup {
			l.t.Cleanup(h.StopProxy)
		}
		if otherBinary := os.Getenv("HEADGATE_TEST_FIRST_HOST"); otherBinary != "" && i == 0 {
			h.Binary = otherBinary // another release, to test a group in the middle of an upgrade
		}
		if l.Prepare != nil {
			l.Prepare(h)
		}
		h.StartDaemon()
		if isGroup {
			h.StartVIP()
		}
		l.started = append(l.started, h)
	}
	return l.started
}

func (l *Lab) AwaitGroup() {
	for _, h := range l.started {
		product.Until(l.t, "the group is whole", func() bool {
			status, _ := gossip.FetchStatus(l.t.Context(), filepath.Join(h.RuntimeDir, "vip", "vip.sock"))
			return len(status.Members) == len(l.started)
		})
	}
}

// MoveVIP moves the VIP to a host, and returns once that host has it.
func (l *Lab) MoveVIP(to *Host) {
	l.t.Helper()
	product.Eventually(l.t, func() error {
		if out, err := to.Command("vip", "move", l.Address(VIP).String(), to.Name).CombinedOutput(); err != nil {
			return fmt.Errorf("%w: %s", err, out)
		}
		return nil
	})
}

// StartDaemon starts the daemon and waits until it is ready.
func (h *Host) StartDaemon() {
	h.LaunchDaemon()
	h.Await(h.t, "the daemon is ready", func(s admin.Status) bool { return s.Ready })
}

// LaunchDaemon starts the daemon without waiting for it.
func (h *Host) LaunchDaemon() {
	cmd := h.Command("run")
	cmd.Stdout, cmd.Stderr = h.Log, h.Log
	product.Must(h.t, h.Namespace.Start(cmd))
	h.Cmd = cmd // tells the embedded Gateway which process to stop
}

func (h *Host) StartVIP() {
	h.VIPLog, h.stopVIP = product.RunUntilStopped(h.t, h.Namespace.Start, h.Command("vip", "run"), h.t.TempDir())
}

func (h *Host) StopVIP() { h.stopVIP() }

// StopProxy stops the daemon and then nginx. The daemon leaves nginx running, so that restarting the daemon drops no request.
func (h *Host) StopProxy() {
	h.Stop()
	file := filepath.Join(h.RuntimeDir, "nginx.pid")
	pid, err := strconv.Atoi(strings.TrimSpace(product.Read(h.t, file)))
	if err != nil {
		return
	}
	if err := product.Terminate(pid); err != nil {
		return // nginx has already exited
	}
	// nginx removes its PID file when it exits.
	product.Until(h.t, "the proxy has ended", func() bool {
		_, err := os.Stat(file)
		return err != nil || syscall.Kill(pid, 0) != nil
	})
}

func (h *Host) Run(args ...string) {
	h.t.Helper()
	if out, err := h.Command(args...).CombinedOutput(); err != nil {
		h.t.Fatalf("%s: %v\n%s", args, err, out)
	}
}
