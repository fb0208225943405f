// Package absence tests what a host does with the connections of Services that began or ended while it was cut off or stopped. It runs the
// real binary in network namespaces, with ARP and with BGP.
package absence

import (
	"fmt"
	"net"
	"net/netip"
	"os"
	"slices"
	"testing"
	"time"

	"headgate/gateway/forward"
	"headgate/gateway/model"
	"headgate/test/kit/needs"
	"headgate/test/kit/netns"
	"headgate/test/kit/product"
	"headgate/test/kit/viplab"
)

var headgateBinary string

func TestMain(m *testing.M) {
	needs.OrSkipPackage(needs.Root(), needs.Programs("nft", "/usr/sbin/bird"))
	product.Main(m, &headgateBinary)
}

const oldPod, newPod = 50, 51

type scenario struct {
	bgp    bool
	hosts  int
	absent int  // the index of the host; with ARP, the first host is the preferred owner
	stop   bool // the host's VIP process is stopped, instead of its network being cut
	// restartOthers restarts the VIP processes of the other hosts just before the return, so that they have forgotten all handshakes and
	// ends. The scenario then requires only that no connection breaks.
	restartOthers bool
}

func TestAReturningHost(t *testing.T) {
	netns.Require(t)
	product.DependOnSources(t, "vip")
	proxy := viplab.GenerateProxy(t, headgateBinary)
	for name, s := range map[string]scenario{
		"ARP, the owner is cut off":          {hosts: 2},
		"ARP, the owner is stopped":          {hosts: 2, stop: true},
		"ARP, a standby is cut off":          {hosts: 2, absent: 1},
		"ARP, the owner of three is cut off": {hosts: 3},
		"BGP, one of two is cut off":         {bgp: true, hosts: 2},
		"BGP, one of two is stopped":         {bgp: true, hosts: 2, stop: true},
		"BGP, one of three is cut off":       {bgp: true, hosts: 3},
		"BGP, the other host restarts":       {bgp: true, hosts: 2, restartOthers: true},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			newLab(t, proxy, s).run()
		})
	}
}

// The kernel of a host whose VIP process is paused still sees resets, until the router drops the host. The clients then reconnect through
// the other hosts' copies, before those hosts have noticed the pause.
func TestAPausedHostReportsEndsLate(t *testing.T) {
	netns.Require(t)
	product.DependOnSources(t, "vip")
	proxy := viplab.GenerateProxy(t, headgateBinary)
	for _, hosts := range []int{2, 3} {
		t.Run(fmt.Sprint(hosts, " hosts"), func(t *testing.T) {
			t.Parallel()
			l := newLab(t, proxy, scenario{bgp: true, hosts: hosts})
			defer l.explainFailure()
			paused, others := l.Hosts[0], l.Hosts[1:]
			l.serve(oldPod)
			l.awaitGroup(l.Hosts)
			flows := slices.Concat(l.connectAll(0), l.connectAll(100))
			l.awaitCopies(flows, l.Hosts)

			paused.FreezeVIP(t)
			l.sendResets(flows)
			l.AwaitRoutes(t, []netip.Addr{l.address}, others...)
			flows = slices.Concat(l.connectAll(0), l.connectAll(100))
			l.awaitGroup(others)
			time.Sleep(5 * time.Second) // The pause's duration is the test's input. It outlasts the connections between the hosts.
			paused.ThawVIP(t)
			l.awaitGroup(l.Hosts)
			l.serve(newPod) // Otherwise the hash could restore a missing entry.
			l.awaitCopies(flows, l.Hosts)
			l.requireResponses("after the pause", flows)
		})
	}
}

type lab struct {
	*viplab.Lab
	scenario
	t       *testing.T
	address netip.Addr
	service forward.Service
}

func newLab(t *testing.T, proxy *viplab.Proxy, s scenario) *lab {
	vip := viplab.Web("preemptDelay: 1ms")[0]
	config := viplab.Config{Binary: headgateBinary, Proxy: proxy, Hosts: []string{"a", "b", "c"}[:s.hosts], Pool: true}
	if s.bgp {
		vip = viplab.Routed("shared", 1, "")
		config.Router, config.PeerSettings = viplab.BIRD, "bfd: true, bfdInterval: 200ms, bfdMultiplier: 6"
	}
	config.VIPs = []viplab.VIP{vip}
	l := &lab{Lab: viplab.New(t, config), scenario: s, t: t, address: vip.Addrs()[0]}
	for i, h := range l.Hosts {
		h.Settings = []string{"heartbeat: 100ms", "misses: 20", "proxyTimeout: 10s", fmt.Sprint("priority: ", 150-10*i)}
	}
	pods := l.NewPods(t, oldPod, newPod)
	for _, link := range []string{"all", viplab.Interface} { // The pods' replies must keep going through the router.
		pods.Namespace.Sysctl(t, "net/ipv4/conf/"+link+"/accept_redirects", "0")
	}
	l.Start(t)
	return l
}

func (l *lab) run() {
	defer l.explainFailure() // A cleanup would run after the connections are closed.
	absent := l.Hosts[l.absent]
	others := slices.Delete(slices.Clone(l.Hosts), l.absent, l.absent+1)
	l.serve(oldPod)
	l.awaitGroup(l.Hosts)
	// Each group has its own client ports. They are low in one half and high in the other, because BGP hosts divide the source ports.
	kept, ended := l.connectAll(0), l.connectAll(100)
	reopened, replaced := l.connectAll(200), l.connectAll(300)
	l.awaitCopies(slices.Concat(kept, ended, reopened, replaced), l.Hosts)

	if l.stop {
		absent.StopVIP(l.t)
	} else {
		l.LAN.Cut(l.t, absent.Namespace, viplab.Interface)
	}
	l.awaitGroup(others)
	l.reset(slices.Concat(ended, reopened, replaced), others)
	reopened = l.connectAll(200) // These have the same addresses as before, also towards the pod.
	l.serve(newPod)
	replaced = l.connectAll(300)
	open := slices.Concat(kept, reopened, replaced, l.connectAll(400))
	l.awaitCopies(open, others)
	if l.restartOthers {
		for _, h := range others {
			h.KillVIP(l.t)
			h.StartVIP(l.t)
		}
		l.awaitGroup(others)
	}

	if l.stop {
		absent.StartVIP(l.t)
		absent.StopDaemon() // The next fake daemon sends the services at once, whereas this one would wait before it retries.
	} else {
		l.LAN.Heal(l.t, absent.Namespace, viplab.Interface)
	}
	l.awaitGroup(l.Hosts)
	l.requireResponses("after the return", open)
	if !l.restartOthers {
		l.awaitEnd(ended, l.Hosts)
		l.serve(newPod)
		open = append(open, l.connectAll(100)...)
	}

	l.awaitCopies(open, l.Hosts)
	for _, h := range others {
		h.KillVIPAndProxy(l.t)
		l.LAN.Cut(l.t, h.Namespace, viplab.Interface)
	}
	l.awaitGroup([]*viplab.Host{absent})
	l.requireResponses("at the host that has returned", open)
}

func (l *lab) serve(pod int) {
	l.service = viplab.Service(model.TCP, l.address, 5000, pod)
	l.Serve(l.t, l.service)
}

func (l *lab) await(what string, holds func() bool) {
	l.t.Helper()
	netns.Eventually(l.t, viplab.WaitTimeout, what, holds)
}

// awaitGroup waits until these hosts serve the address, and copy their connections to each other and to no other host.
func (l *lab) awaitGroup(hosts []*viplab.Host) {
	l.t.Helper()
	for _, h := range hosts {
		l.await(fmt.Sprintf("%s is in a group of %d", h.Name, len(hosts)), func() bool {
			status := h.Status(l.t)
			if status.Services == nil || len(status.Services.Copies.Hosts) != len(hosts)-1 {
				return false
			}
			for _, other := range status.Services.Copies.Hosts {
				if !other.InSync {
					return false
				}
			}
			if l.bgp {
				return status.Tunnel != nil && status.Tunnel.Hosts >= len(hosts) // The ring keeps a host whose kernel still responds.
			}
			return string(status.VIPs[0].Owner) == hosts[0].Name
		})
	}
	if l.bgp {
		l.AwaitRoutes(l.t, []netip.Addr{l.address}, hosts...)
	}
}

func (l *lab) connectAll(portOffset uint16) (flows []*viplab.Flow) {
	l.t.Helper()
	for i := range uint16(12) {
		port := []uint16{20000, 62000}[i%2] + portOffset + i
		f, err := viplab.Dial(l.t.Context(), l.Client, netip.AddrPortFrom(netip.IPv4Unspecified(), port), l.service.Key)
		if err != nil {
			l.t.Fatalf("from port %d: %v", port, err)
		}
		l.t.Cleanup(func() { _ = f.Close() })
		if !l.service.HasPeer(f.Pod) {
			l.t.Fatalf("a new connection from port %d has reached the removed pod %s", port, f.Pod)
		}
		flows = append(flows, f)
	}
	return flows
}

// A reset frees the client's port at once.
func (l *lab) sendResets(flows []*viplab.Flow) {
	l.t.Helper()
	for _, f := range flows {
		product.Must(l.t, f.Conn.(*net.TCPConn).SetLinger(0))
		product.Must(l.t, f.Close())
	}
}

func (l *lab) reset(flows []*viplab.Flow, witnesses []*viplab.Host) {
	l.t.Helper()
	owner := witnesses[0]
	owner.Namespace.Sysctl(l.t, "net/netfilter/nf_conntrack_tcp_timeout_close", "1")
	l.sendResets(flows)
	l.awaitEnd(flows, witnesses)
	if !l.bgp { // While the owner has these entries, they keep a standby's stale ones out.
		l.await("the entries of the reset connections expire", func() bool { return owner.CountTracked(l.t, flows) == 0 })
	}
}

func (l *lab) awaitEnd(flows []*viplab.Flow, hosts []*viplab.Host) {
	l.t.Helper()
	for _, h := range hosts {
		l.await(h.Name+" knows that the connections have ended", func() bool { return h.CountOpen(l.t, flows) == 0 })
	}
}

func (l *lab) awaitCopies(flows []*viplab.Flow, hosts []*viplab.Host) {
	l.t.Helper()
	for _, h := range hosts {
		l.await(h.Name+" has all open connections", func() bool { return h.CountOpen(l.t, flows) == len(flows) })
	}
}

func (l *lab) requireResponses(when string, flows []*viplab.Flow) {
	l.t.Helper()
	for _, f := range flows {
		pod := f.Pod
		if err := f.RoundTrip(l.t.Context()); err != nil || f.Pod != pod {
			l.t.Fatalf("%s, the connection from %s to %s leads to %s: %v", when, f.LocalAddr(), pod, f.Pod, err)
		}
	}
}

func (l *lab) explainFailure() {
	if !l.t.Failed() {
		return
	}
	for _, h := range l.Hosts {
		var table []byte
		err := h.Namespace.Do(func() (err error) {
			table, err = os.ReadFile("/proc/thread-self/net/nf_conntrack")
			return err
		})
		l.t.Logf("%s said at the end:\n%s\nIt tracks (%v):\n%s", h.Name, h.Tail(), err, table)
	}
}
