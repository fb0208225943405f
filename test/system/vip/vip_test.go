// Package vip tests the failover of virtual IP addresses (VIPs). It injects faults into edge hosts that run the real binary and nginx
// in network namespaces, while clients send requests. The tests check kernel state, the order of events and the effect on clients.
// They do not check timings, which bench/vip measures. "Speaker" is another name for the process that manages a host's VIPs.
package vip

import (
	"math/rand/v2"
	"net/netip"
	"slices"
	"testing"
	"time"

	"headgate/test/kit/needs"
	"headgate/test/kit/netns"
	"headgate/test/kit/product"
	"headgate/test/kit/seed"
	"headgate/test/kit/viplab"
)

var headgate string

func TestMain(m *testing.M) {
	needs.OrSkipPackage(needs.Root(), needs.Programs("nft", "iptables"))
	product.Main(m, &headgate)
}

// TestVIP generates the proxy's configuration once, and runs all scenarios with it.
func TestVIP(t *testing.T) {
	netns.Require(t)
	product.LookAt(t, "vip")
	proxy := viplab.Assemble(t, headgate)
	t.Run("busy machine", func(t *testing.T) { busy(t, proxy) }) // not parallel, because it saturates the CPU
	// Not parallel either: its requests must finish within the two seconds for which the new owner forwards old connections.
	t.Run("connections under way when the speaker is killed", func(t *testing.T) { underWay(t, proxy) })
	for _, c := range []struct {
		name string
		test func(t *testing.T, proxy *viplab.Proxy)
	}{
		{"planned moves", plannedMoves},
		{"floating IP", floatingIP},
		{"moves in any order and at any distance", anyPath},
		{"rolling restart of three hosts", rollingRestart},
		{"three hosts start at once", startAtOnce},
		{"five hosts", fiveHosts},
		{"speaker killed", speakerKilled},
		{"everything killed", everythingKilled},
		{"alone", alone},
		{"killed at random instants", killedAtRandom},
		{"killed around moves", killedAroundMoves},
		{"stopped and continued", stoppedAndContinued},
		{"clocks jump", clockJumps},
		{"proxy dies and hangs", proxyFails},
		{"link down", linkDown},
		{"silent cut and heal", cutAndHeal},
		{"heartbeats and gossip blocked", blocked},
		{"one way lost", oneWay},
		{"loss and duplicates", lossAndDuplicates},
		{"two hosts of one name", sameName},
		{"wrong key", wrongKey},
		{"damaged key file", damagedKeyFile},
		{"key rotation interrupted", rotationInterrupted},
		{"gossip's port taken", portTaken},
		{"forged announcements", forgedAnnouncements},
		{"forged and replayed heartbeats", forgedHeartbeats},
		{"garbage on the admin socket", socketGarbage},
		{"foreign machine has the VIP", foreignMachine},
		{"the VIP is an address of a host", ownAddress},
		{"address deleted by hand", addressDeleted},
		{"network reconfigured", reconfigured},
		{"interface deleted and made anew", interfaceMadeAnew},
		{"interface renamed", interfaceRenamed},
		{"priority lowered", priorityLowered},
		{"a thousand routes", manyRoutes},
		{"services: pods change", servicePodsChange},
		{"services: a connection without a copy", serviceWithoutCopy},
		{"services: weighted backends", serviceShares},
		{"services: affinity", serviceAffinity},
		{"services: access", serviceAccess},
		{"services: forwarding, firewall, restart and removal", serviceHost},
		{"services: failover", serviceFailover},
		{"services: a port of a process on a VIP", processPortMoves},
		{"services: three hosts, and affinity", serviceThreeHosts},
		{"services: the standby host as a client", serviceFromStandby},
		{"services: a pool on a second interface", serviceOnSecondInterface},
		{"services: guests of a bridge", serviceBesideGuests},
		{"services: all rules flushed", serviceFlushed},
		{"services: an address on a bridge", serviceOnBridge},
		{"services: source routing", serviceSourceRouted},
		{"services: a block routed to the VIP", serviceRoutedBlock},
		{"MTU of 1280", smallMTU},
		{"IPv6 only", ipv6Only},
		{"the VIP is the only IPv4 address", onlyAddress},
		{"nobody could answer for the VIP", nobodyCouldAnswer},
	} {
		t.Run(c.name, func(t *testing.T) {
			t.Parallel() // the scenarios mostly wait
			c.test(t, proxy)
		})
	}
}

const (
	// responseTimeout is how long a client waits for a response. It is long enough that a busy machine does not cause a timeout.
	answerLimit = 10 * time.Second
	// watchAfterEvent is how long the clients are still observed after an event.
	aftermath = 300 * time.Millisecond
)

// failoverLab is a test network with edge hosts. It records which hosts hold the VIP, and which requests of its clients fail.
// The VIP has an IPv4 and an IPv6 address. The assertions below cover the time since the last call of beginObservation.
type edge struct {
	*viplab.Lab
	kernel  *viplab.Kernel
	clients []*viplab.Client
	marked  time.Time
}

func open(t *testing.T, proxy *viplab.Proxy, c viplab.Config) *edge {
	t.Helper()
	c.Binary, c.Proxy = headgate, proxy
	e := &edge{Lab: viplab.New(t, c)}
	for _, h := range e.Hosts {
		// Raise the timeout, so that a slow nginx on a busy machine does not count as hung.
		h.Settings = append(h.Settings, "proxyTimeout: 2s")
	}
	e.kernel = e.Watch(t)
	t.Cleanup(func() {
		if !t.Failed() {
			return
		}
		for _, h := range e.Hosts {
			t.Logf("%s said at the end:\n%s", h.Name, h.Tail())
		}
	})
	return e
}

// startPair starts two hosts that share the VIP, and the clients. Preemption is off, so the VIP never moves back by itself.
func pair(t *testing.T, proxy *viplab.Proxy) *edge {
	t.Helper()
	e := open(t, proxy, viplab.Config{Hosts: []string{"a", "b"}, VIPs: viplab.Web("nopreempt: true")})
	e.Start(t)
	e.ask(t)
	return e
}

// startClients starts an IPv4 and an IPv6 client that keep sending requests to the VIP, and begins an observation.
func (e *edge) ask(t *testing.T) {
	t.Helper()
	e.clients = []*viplab.Client{
		viplab.NewPatientClient(t, e.Client, viplab.Web4(), 2*time.Millisecond, answerLimit),
		viplab.NewPatientClient(t, e.Client, viplab.Web6(), 4*time.Millisecond, answerLimit),
	}
	e.served(t)
	e.mark(t)
}

// awaitClientsServed waits until each client has more than ten successful requests in a row.
func (e *edge) served(t *testing.T) {
	t.Helper()
	for _, c := range e.clients {
		inARow := 0
		netns.Eventually(t, viplab.WaitTimeout, "clients are served", func() bool {
			for _, a := range c.Cut(t) {
				inARow++
				if a.Error != "" {
					inARow = 0
				}
			}
			return inARow > 10
		})
	}
}

// beginObservation discards the requests and address changes that were recorded so far.
func (e *edge) mark(t *testing.T) {
	t.Helper()
	for _, c := range e.clients {
		c.Cut(t)
	}
	e.marked = e.kernel.Mark(t)
}

// sleepRandomly sleeps for a random time up to limit.
func pause(random *rand.Rand, limit time.Duration) {
	time.Sleep(seed.Duration(random, limit)) // the random delay is the test's input, so there is no event to wait for
}

// clientImpact waits until the clients are served again, and returns each client's failure statistics for the current observation.
func (e *edge) noticed(t *testing.T) []viplab.Damage {
	t.Helper()
	time.Sleep(aftermath) // gives delayed failures time to appear
	var all []viplab.Damage
	for _, c := range e.clients {
		c.Land(t)
		attempts, good := c.Cut(t), 0
		netns.Eventually(t, viplab.WaitTimeout, "clients are served again", func() bool {
			for _, a := range c.Cut(t) {
				attempts = append(attempts, a)
				good++
				if a.Error != "" {
					good = 0
				}
			}
			return good > 10
		})
		all = append(all, viplab.Assess(slices.DeleteFunc(attempts, func(a viplab.Attempt) bool { return a.Began.Before(e.marked) })))
	}
	return all
}

// assertNoRequestFailed checks that the clients have sent requests, and that all succeeded. event names the step in messages.
func (e *edge) unnoticed(t *testing.T, what string) {
	t.Helper()
	for _, d := range e.noticed(t) {
		if d.Failed > 0 || d.Attempts == 0 {
			t.Errorf("%s: %+v, want no failed request", what, d)
		}
	}
}

// assertClientsRecovered tolerates failed requests, but checks that the outage has ended.
func (e *edge) recovered(t *testing.T, what string) {
	t.Helper()
	for _, d := range e.noticed(t) {
		t.Logf("%s: %d of %d failed, outage %s: %s", what, d.Failed, d.Attempts, d.Outage.Round(time.Millisecond), d.First)
		if d.Lasting || d.Attempts == 0 {
			t.Errorf("%s: %+v", what, d)
		}
	}
}

// awaitSoleOwner waits until the given host, and no other, holds the VIP.
func (e *edge) taken(t *testing.T, by *viplab.Host, what string) {
	t.Helper()
	netns.Eventually(t, viplab.WaitTimeout, what+": "+by.Name+" alone has the VIP", func() bool { return e.alone(by) })
}

func (e *edge) alone(h *viplab.Host) bool {
	one := []string{h.Name}
	return slices.Equal(e.kernel.Holders(viplab.Web4()), one) && slices.Equal(e.kernel.Holders(viplab.Web6()), one)
}

// holdsVIP reports whether the host holds the VIP, even if another host holds it too.
func (e *edge) has(h *viplab.Host) bool {
	return slices.Contains(e.kernel.Holders(viplab.Web4()), h.Name) && slices.Contains(e.kernel.Holders(viplab.Web6()), h.Name)
}

// ownershipStats returns the numbers of takeovers, gaps and overlaps for each of the VIP's two addresses.
func (e *edge) shares(t *testing.T) []viplab.Shares {
	t.Helper()
	return []viplab.Shares{e.kernel.Shares(t, viplab.Web4(), e.marked), e.kernel.Shares(t, viplab.Web6(), e.marked)}
}

// assertTakeovers checks how many times each address was added to a host.
func (e *edge) came(t *testing.T, what string, times int) {
	t.Helper()
	for _, s := range e.shares(t) {
		t.Logf("%s: %+v", what, s)
		if s.Changes != times {
			t.Errorf("%s: %+v, want %d changes", what, s, times)
		}
	}
}

// assertTakeoversWithoutOverlap is like assertTakeovers, and also checks that two hosts never held an address at the same time.
func (e *edge) single(t *testing.T, what string, times int) {
	t.Helper()
	e.came(t, what, times)
	for _, s := range e.shares(t) {
		if s.Overlaps > 0 {
			t.Errorf("%s: %+v, want one owner at any moment", what, s)
		}
	}
}

// assertAlwaysOwned checks that some host held each address at every moment.
func (e *edge) gapless(t *testing.T, what string) {
	t.Helper()
	for _, s := range e.shares(t) {
		if s.Gaps > 0 {
			t.Errorf("%s: %+v, want an owner at any moment", what, s)
		}
	}
}

// awaitClientsServedBy waits until the clients send their packets to the given host, and their requests succeed.
func (e *edge) known(t *testing.T, h *viplab.Host) {
	t.Helper()
	e.client(t, h, viplab.Web4(), viplab.Web6())
	e.served(t)
}

// awaitNeighborEntries waits until the client's neighbor (ARP and NDP) cache maps the addresses to the host's MAC address.
func (e *edge) client(t *testing.T, h *viplab.Host, addresses ...netip.Addr) {
	t.Helper()
	mac := h.Namespace.HardwareAddr(t, viplab.Interface).String()
	netns.Eventually(t, viplab.WaitTimeout, "the client knows "+h.Name, func() bool {
		return !slices.ContainsFunc(addresses, func(ip netip.Addr) bool { return e.Client.Neighbour(t, viplab.Interface, ip).String() != mac })
	})
}
