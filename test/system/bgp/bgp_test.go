// Package bgp tests edge hosts that announce their virtual IP addresses (VIPs) over BGP. It uses the real headgate binary, nginx and
// router software. The tests check the routes in the router's kernel and the effect on clients. They do not check timings, which
// bench/vip measures.
package bgp

import (
	"net/netip"
	"testing"
	"time"

	"headgate/test/kit/needs"
	"headgate/test/kit/netns"
	"headgate/test/kit/product"
	"headgate/test/kit/viplab"
)

var headgate string

func TestMain(m *testing.M) {
	needs.OrSkipPackage(needs.Programs("/usr/sbin/bird", "/usr/lib/frr/bgpd", "/usr/sbin/bgpd"))
	product.Main(m, &headgate)
}

// TestBGP generates the proxy's configuration once, and runs all scenarios with it in parallel.
func TestBGP(t *testing.T) {
	netns.Require(t)
	proxy := viplab.Assemble(t, headgate)
	for name, test := range map[string]func(*testing.T, *viplab.Proxy){
		"planned changes in three subnets": plannedChanges,
		"failures":                         failures,
		"services survive":                 servicesSurvive,
		"ARP and pools":                    arpAndPools,
		"a pool of both ARP and BGP":       poolOfBoth,
		"a lone host restarts behind BIRD": func(t *testing.T, p *viplab.Proxy) { loneRestart(t, p, viplab.BIRD) },
		"a lone host restarts behind FRR":  func(t *testing.T, p *viplab.Proxy) { loneRestart(t, p, viplab.FRR) },
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			test(t, proxy)
		})
	}
}

// All hosts announce sharedVIP together (active-active). ownedVIP is announced only by the one host that currently owns it.
var shared, owned = viplab.Routed("shared", 1, ""), viplab.Routed("owned", 2, "preemptDelay: 1ms")

const advertisements = "{vips: [shared]}, {vips: [owned], from: owner}"

// newLabWithLongTimeouts creates a test network in which failure detection takes at least 8 s, so that a busy machine does not make a
// host, proxy or router look dead. The first host has the highest priority, and is therefore the preferred owner of the VIPs.
func patientLab(t *testing.T, proxy *viplab.Proxy, c viplab.Config) *viplab.Lab {
	t.Helper()
	c.Binary, c.Proxy, c.PeerSettings = headgate, proxy, "bfd: true, bfdInterval: 200ms, bfdMultiplier: 40, holdTime: 90s"
	l := viplab.New(t, c)
	for _, h := range l.Hosts {
		h.Settings = []string{"heartbeat: 200ms", "misses: 40", "proxyTimeout: 10s"}
	}
	l.Hosts[0].Settings = append(l.Hosts[0].Settings, "priority: 150")
	if len(l.Hosts) > 1 {
		l.Hosts[1].Settings = append(l.Hosts[1].Settings, "priority: 120")
	}
	return l
}

// backgroundLoad is client traffic that runs during a scenario. Both slices have one element per address.
type load struct {
	clients []*viplab.Client // keep opening new connections
	flows   []*viplab.Flows  // long-lived connections
}

const openFlows = 10

func startLoad(t *testing.T, l *viplab.Lab, addresses []netip.Addr) *load {
	t.Helper()
	d := &load{}
	for _, a := range addresses {
		d.clients = append(d.clients, viplab.NewPatientClient(t, l.Client, a, 20*time.Millisecond, viplab.WaitTimeout))
		d.flows = append(d.flows, viplab.OpenPatientFlows(t, l.Client, a, openFlows, viplab.WaitTimeout))
	}
	return d
}

// requireNoLoss fails the test if a request has failed or a connection has broken. event names the preceding step in the failure message.
func (d *load) unharmed(t *testing.T, after string) {
	t.Helper()
	for i, f := range d.flows {
		if alive, why := f.Survivors(t, time.Now()); alive != openFlows {
			t.Fatalf("after %s, %d of %d connections to address %d are still open: %s", after, alive, openFlows, i, why)
		}
	}
	for i, c := range d.clients {
		c.Land(t)
		if damage := viplab.Assess(c.Cut(t)); damage.Failed > 0 {
			t.Fatalf("after %s, at address %d: %+v", after, i, damage)
		}
	}
}

// assertServedBy checks that new connections to the addresses get responses, and that each of the hosts accepts some of them.
func serves(t *testing.T, l *viplab.Lab, addresses []netip.Addr, hosts ...*viplab.Host) {
	t.Helper()
	const connections = 60 // with three hosts, the chance that a host gets no connection is about 1 in 10^10
	for _, a := range addresses {
		before := map[*viplab.Host]int{}
		for _, h := range hosts {
			before[h] = h.Accepted(t)
		}
		flows := viplab.OpenPatientFlows(t, l.Client, a, connections, viplab.WaitTimeout)
		if n, why := flows.Survivors(t, time.Time{}); n != connections {
			t.Fatalf("%s answers on %d of %d connections: %s", a, n, connections, why)
		}
		flows.Close()
		for _, h := range hosts {
			if h.Accepted(t) == before[h] {
				t.Errorf("%s got no connection to %s", h.Name, a)
			}
		}
	}
}

func (d *load) stop(t *testing.T) {
	for i, c := range d.clients {
		c.Finish(t)
		d.flows[i].Close()
	}
}
