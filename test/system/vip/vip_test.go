// Package vip tests failover. It injects faults into two or three hosts that run the real binary and nginx in network namespaces, while
// clients send requests. The tests assert kernel state, the order of events and what the clients saw, but never durations: bench/vip
// measures those.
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

// TestVIP shares what the hosts serve between its tests.
func TestVIP(t *testing.T) {
	netns.Require(t)
	product.LookAt(t, "vip")
	proxy := viplab.Assemble(t, headgate)
	t.Run("busy machine", func(t *testing.T) { busy(t, proxy) }) // alone: it takes all of the CPU
	// Alone, too: the cleanup and the requests must fit into the two seconds for which connections are forwarded.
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
			t.Parallel() // most of the time they wait
			c.test(t, proxy)
		})
	}
}

const (
	// answerLimit is how long a client waits for an answer. What takes longer hangs, however busy the machine is.
	answerLimit = 10 * time.Second
	// aftermath is how long clients are still watched after an event.
	aftermath = 300 * time.Millisecond
)

// edge is a lab with clients.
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
		// A busy machine's nginx is not a hung one.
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

// pair is two hosts that share the VIP and leave it where it is, with clients.
func pair(t *testing.T, proxy *viplab.Proxy) *edge {
	t.Helper()
	e := open(t, proxy, viplab.Config{Hosts: []string{"a", "b"}, VIPs: viplab.Web("nopreempt: true")})
	e.Start(t)
	e.ask(t)
	return e
}

// ask starts the clients.
func (e *edge) ask(t *testing.T) {
	t.Helper()
	e.clients = []*viplab.Client{
		viplab.NewPatientClient(t, e.Client, viplab.Web4(), 2*time.Millisecond, answerLimit),
		viplab.NewPatientClient(t, e.Client, viplab.Web6(), 4*time.Millisecond, answerLimit),
	}
	e.served(t)
	e.mark(t)
}

// served waits until clients of both families are served.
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

// mark begins a new look at what clients and kernels notice.
func (e *edge) mark(t *testing.T) {
	t.Helper()
	for _, c := range e.clients {
		c.Cut(t)
	}
	e.marked = e.kernel.Mark(t)
}

// pause makes the next step come at a random instant within the limit.
func pause(random *rand.Rand, limit time.Duration) {
	time.Sleep(seed.Duration(random, limit)) // the delay is the input of the test
}

// noticed is what the clients have noticed since mark until they are served again.
func (e *edge) noticed(t *testing.T) []viplab.Damage {
	t.Helper()
	time.Sleep(aftermath) // no event says that nothing more will happen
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

// unnoticed asserts that no attempt of a client has failed since mark.
func (e *edge) unnoticed(t *testing.T, what string) {
	t.Helper()
	for _, d := range e.noticed(t) {
		if d.Failed > 0 || d.Attempts == 0 {
			t.Errorf("%s: %+v, want that nobody notices", what, d)
		}
	}
}

// recovered asserts that the clients are served again.
func (e *edge) recovered(t *testing.T, what string) {
	t.Helper()
	for _, d := range e.noticed(t) {
		t.Logf("%s: %d of %d failed, outage %s: %s", what, d.Failed, d.Attempts, d.Outage.Round(time.Millisecond), d.First)
		if d.Lasting || d.Attempts == 0 {
			t.Errorf("%s: %+v", what, d)
		}
	}
}

// taken waits until a host alone has both addresses.
func (e *edge) taken(t *testing.T, by *viplab.Host, what string) {
	t.Helper()
	netns.Eventually(t, viplab.WaitTimeout, what+": "+by.Name+" alone has the VIP", func() bool { return e.alone(by) })
}

func (e *edge) alone(h *viplab.Host) bool {
	one := []string{h.Name}
	return slices.Equal(e.kernel.Holders(viplab.Web4()), one) && slices.Equal(e.kernel.Holders(viplab.Web6()), one)
}

// has reports whether a host has both addresses, whoever else has.
func (e *edge) has(h *viplab.Host) bool {
	return slices.Contains(e.kernel.Holders(viplab.Web4()), h.Name) && slices.Contains(e.kernel.Holders(viplab.Web6()), h.Name)
}

// shares is what the kernels had of the two addresses since mark.
func (e *edge) shares(t *testing.T) []viplab.Shares {
	t.Helper()
	return []viplab.Shares{e.kernel.Shares(t, viplab.Web4(), e.marked), e.kernel.Shares(t, viplab.Web6(), e.marked)}
}

// came asserts that since mark each address came to a host so many times.
func (e *edge) came(t *testing.T, what string, times int) {
	t.Helper()
	for _, s := range e.shares(t) {
		t.Logf("%s: %+v", what, s)
		if s.Changes != times {
			t.Errorf("%s: %+v, want %d changes", what, s, times)
		}
	}
}

// single asserts that since mark no two hosts had an address at the same time, besides.
func (e *edge) single(t *testing.T, what string, times int) {
	t.Helper()
	e.came(t, what, times)
	for _, s := range e.shares(t) {
		if s.Overlaps > 0 {
			t.Errorf("%s: %+v, want one owner at any moment", what, s)
		}
	}
}

// gapless asserts that since mark some host had each address at any moment.
func (e *edge) gapless(t *testing.T, what string) {
	t.Helper()
	for _, s := range e.shares(t) {
		if s.Gaps > 0 {
			t.Errorf("%s: %+v, want an owner at any moment", what, s)
		}
	}
}

// known asserts that the client's neighbour cache names the host, and that it is served.
func (e *edge) known(t *testing.T, h *viplab.Host) {
	t.Helper()
	e.client(t, h, viplab.Web4(), viplab.Web6())
	e.served(t)
}

// client waits until the client's neighbour cache names the host for the addresses.
func (e *edge) client(t *testing.T, h *viplab.Host, addresses ...netip.Addr) {
	t.Helper()
	mac := h.Namespace.HardwareAddr(t, viplab.Interface).String()
	netns.Eventually(t, viplab.WaitTimeout, "the client knows "+h.Name, func() bool {
		return !slices.ContainsFunc(addresses, func(ip netip.Addr) bool { return e.Client.Neighbour(t, viplab.Interface, ip).String() != mac })
	})
}
