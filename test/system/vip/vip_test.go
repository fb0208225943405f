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

var headgateBinary string

func TestMain(m *testing.M) {
	needs.OrSkipPackage(needs.Root(), needs.Programs("nft", "iptables"))
	product.Main(m, &headgateBinary)
}

func TestVIP(t *testing.T) {
	netns.Require(t)
	product.DependOnSources(t, "vip")
	proxy := viplab.GenerateProxy(t, headgateBinary)
	t.Run("busy machine", func(t *testing.T) { testCPUSaturated(t, proxy) }) // not parallel, because it saturates the CPU
	// This scenario is not parallel either. Its requests must finish within the 2.9 s for which the new owner forwards old connections
	// to the previous owner. The next one must restart a process within that time.
	t.Run("connections under way when the speaker is killed", func(t *testing.T) { testConnectionsSurviveSpeakerKill(t, proxy) })
	t.Run("killed and restarted at once", func(t *testing.T) { testKilledAndRestartedAtOnce(t, proxy) })
	for _, scenario := range []struct {
		name string
		test func(t *testing.T, proxy *viplab.Proxy)
	}{
		{"planned moves", testPlannedMoves},
		{"floating IP", testFloatingIP},
		{"moves in any order and at any distance", testRandomMoves},
		{"rolling restart of three hosts", testRollingRestart},
		{"three hosts start at once", testSimultaneousStart},
		{"five hosts", testFiveHosts},
		{"speaker killed", testSpeakerKilled},
		{"everything killed", testSpeakerAndProxyKilled},
		{"alone", testSingleHostKeepsVIP},
		{"killed at random instants", testSpeakersKilledAtRandom},
		{"killed around moves", testKillsDuringPreemption},
		{"stopped and continued", testSpeakerFrozen},
		{"clocks jump", testClockJumps},
		{"proxy dies and hangs", testProxyFails},
		{"link down", testLinkDown},
		{"silent cut and heal", testSilentCutAndRepair},
		{"short faults", testShortFaults},
		{"short faults with a thousand addresses", testShortFaultsWithManyAddresses},
		{"connections after a failback", testConnectionsOutlastAFailback},
		{"connections after a planned failback", testKeepFlowsBoundsAPlannedFailback},
		{"drain: longer than keepFlows", testADrainThatOutlastsKeepFlows},
		{"drain: a Service that is pending elsewhere", testADrainNamesAServiceThatOnlyThisHostHas},
		{"guests: a published port", testPublishedPortBesideAKeptVIP},
		{"guests: a stray ACK", testAStrayACKGoesRoundOnce},
		{"guests: a container engine starts", testAContainerEngineStartsOnAKeptVIP},
		{"guests: speaker killed", testGuestsOfAKilledSpeaker},
		{"guests: no Services", testAContainerEngineWithoutServices},
		{"guests: no Services, speaker killed", testAKilledSpeakerBesideAContainerEngine},
		{"the owner receives nothing", testOwnerReceivesNothing},
		{"old connections after a death", testOldConnectionsAreResetAfterADeath},
		{"floating IP after a partition", testFloatingIPAfterAPartition},
		{"heartbeats and gossip blocked", testHeartbeatsBlocked},
		{"one way lost", testOneWayCut},
		{"loss and duplicates", testFrameLossAndDuplicates},
		{"two hosts of one name", testDuplicateHostName},
		{"a clone of the owner", testCloneOfTheOwner},
		{"a host gets another address", testHostAddressChanges},
		{"wrong key", testWrongGossipKey},
		{"damaged key file", testDamagedKeyFile},
		{"key rotation interrupted", testKeyRotationInterrupted},
		{"gossip's port taken", testGossipPortInUse},
		{"forged announcements", testForgedAnnouncements},
		{"forged and replayed heartbeats", testForgedHeartbeats},
		{"garbage on the admin socket", testGarbageOnAdminSocket},
		{"foreign machine has the VIP", testVIPUsedByForeignMachine},
		{"the VIP is an address of a host", testVIPIsAHostsOwnAddress},
		{"address deleted by hand", testDeletedAddressIsRestored},
		{"network reconfigured", testInterfaceReconfigured},
		{"interface deleted and made anew", testInterfaceRecreated},
		{"interface renamed", testInterfaceRenamed},
		{"priority lowered", testVIPLeavesHostWithoutNodes},
		{"a thousand routes", testReplacingManyRoutes},
		{"services: pods change", testPodsChange},
		{"services: a connection without a copy", testServiceWithoutCopy},
		{"services: weighted backends", testWeightedBackends},
		{"services: affinity", testClientIPAffinity},
		{"services: access", testServiceAccess},
		{"services: forwarding, firewall, restart and removal", testHostIntegration},
		{"services: failover", testServiceFailover},
		{"services: half closed", testHalfClosedConnections},
		{"services: source ports run out", testSourcePortsRunOut},
		{"services: idle after a move", testConnectionMayBeIdleAfterAMove},
		{"services: a port of a process on a VIP", testMoveWithListenerOnVIP},
		{"services: three hosts, and affinity", testServiceAffinityWithThreeHosts},
		{"services: the standby host as a client", testClientsOnStandbyHost},
		{"services: in transit at a takeover", testFlowsInTransitAtATakeover},
		{"services: a UDP client on a standby", testUDPClientOnAStandby},
		{"services: a UDP client after a partition", testUDPClientOnAStandbyAfterAPartition},
		{"services: a UDP client behind a standby", testUDPClientsBehindAStandby},
		{"services: a UDP client before its service", testUDPClientBeforeItsService},
		{"services: a UDP client of a local program", testUDPClientOfALocalProgram},
		{"services: a pool on a second interface", testHandoverOverSecondInterface},
		{"services: a second port on the network", testSecondPortOfTheOwner},
		{"services: guests of a bridge", testGuestsOnBridge},
		{"services: all rules flushed", testRulesFlushed},
		{"services: an address on a bridge", testServiceAddressOnBridge},
		{"services: source routing", testSourceBasedRouting},
		{"services: a block routed to the VIP", testRoutedAddressBlocks},
		{"MTU of 1280", testSmallMTU},
		{"IPv6 only", testIPv6OnlyHosts},
		{"the VIP is the only IPv4 address", testVIPIsOnlyIPv4Address},
		{"nobody could answer for the VIP", testNoHostHasAddressInSubnet},
	} {
		t.Run(scenario.name, func(t *testing.T) {
			t.Parallel() // the scenarios mostly wait
			scenario.test(t, proxy)
		})
	}
}

const (
	// responseTimeout is how long a client waits for a response. It is long enough that a busy machine does not cause a timeout.
	responseTimeout = 10 * time.Second
	// watchAfterEvent is how long the clients are still observed after an event.
	watchAfterEvent = 300 * time.Millisecond
)

// failoverLab is a test network with edge hosts. It records which hosts hold the VIP, and which requests of its clients fail. The
// assertions below cover the time since the last call of beginObservation.
type failoverLab struct {
	*viplab.Lab
	addressWatcher *viplab.AddressWatcher
	clients        []*viplab.Client
	observedSince  time.Time
}

func newFailoverLab(t *testing.T, proxy *viplab.Proxy, labConfig viplab.Config) *failoverLab {
	t.Helper()
	labConfig.Binary, labConfig.Proxy = headgateBinary, proxy
	lab := &failoverLab{Lab: viplab.New(t, labConfig)}
	for _, h := range lab.Hosts {
		// Raise the timeout, so that a slow nginx on a busy machine does not count as hung.
		h.Settings = append(h.Settings, "proxyTimeout: 2s")
	}
	lab.addressWatcher = lab.Watch(t)
	t.Cleanup(func() {
		if !t.Failed() {
			return
		}
		for _, h := range lab.Hosts {
			t.Logf("%s said at the end:\n%s", h.Name, h.Tail())
		}
	})
	return lab
}

// startPair starts two hosts that share the VIP, and the clients. Preemption is off, so the VIP never moves back by itself. The
// settings are further lines of each host's section vip.
func startPair(t *testing.T, proxy *viplab.Proxy, settings ...string) *failoverLab {
	t.Helper()
	lab := newFailoverLab(t, proxy, viplab.Config{Hosts: []string{"a", "b"}, VIPs: viplab.Web("nopreempt: true")})
	for _, h := range lab.Hosts {
		h.Settings = append(h.Settings, settings...)
	}
	lab.Start(t)
	lab.startClients(t)
	return lab
}

func (l *failoverLab) startClients(t *testing.T) {
	t.Helper()
	const ipv4Interval, ipv6Interval = 2 * time.Millisecond, 4 * time.Millisecond // the time between two requests
	l.clients = []*viplab.Client{
		viplab.NewClientWithTimeout(t, l.Client, viplab.Web4(), ipv4Interval, responseTimeout),
		viplab.NewClientWithTimeout(t, l.Client, viplab.Web6(), ipv6Interval, responseTimeout),
	}
	l.awaitClientsServed(t)
	l.beginObservation(t)
}

// awaitClientsServed waits until each client has more than ten successful requests in a row.
func (l *failoverLab) awaitClientsServed(t *testing.T) {
	t.Helper()
	for _, c := range l.clients {
		inARow := 0
		netns.Eventually(t, viplab.WaitTimeout, "clients are served", func() bool {
			for _, attempt := range c.TakeAttempts(t) {
				inARow++
				if attempt.Error != "" {
					inARow = 0
				}
			}
			return inARow > 10
		})
	}
}

// beginObservation discards the requests and address changes that were recorded so far.
func (l *failoverLab) beginObservation(t *testing.T) {
	t.Helper()
	for _, c := range l.clients {
		c.TakeAttempts(t)
	}
	l.observedSince = l.addressWatcher.Mark(t)
}

func sleepRandomly(random *rand.Rand, limit time.Duration) {
	time.Sleep(seed.Duration(random, limit)) // the random delay is the test's input, so there is no event to wait for
}

// clientImpact waits until the clients are served again, and returns each client's failure statistics for the current observation.
func (l *failoverLab) clientImpact(t *testing.T) []viplab.Damage {
	t.Helper()
	time.Sleep(watchAfterEvent) // gives delayed failures time to appear
	var all []viplab.Damage
	for _, c := range l.clients {
		c.AwaitInFlight(t)
		// Keep the attempts so far, and collect more until over ten in a row have succeeded.
		attempts, inARow := c.TakeAttempts(t), 0
		netns.Eventually(t, viplab.WaitTimeout, "clients are served again", func() bool {
			for _, attempt := range c.TakeAttempts(t) {
				attempts = append(attempts, attempt)
				inARow++
				if attempt.Error != "" {
					inARow = 0
				}
			}
			return inARow > 10
		})
		beganBeforeObservation := func(attempt viplab.Attempt) bool { return attempt.Began.Before(l.observedSince) }
		all = append(all, viplab.Assess(slices.DeleteFunc(attempts, beganBeforeObservation)))
	}
	return all
}

func (l *failoverLab) assertNoRequestFailed(t *testing.T, event string) {
	t.Helper()
	for _, impact := range l.clientImpact(t) {
		if impact.Failed > 0 || impact.Attempts == 0 {
			t.Errorf("%s: %+v, want no failed request", event, impact)
		}
	}
}

// assertClientsRecovered tolerates failed requests, but checks that the outage has ended.
func (l *failoverLab) assertClientsRecovered(t *testing.T, event string) {
	t.Helper()
	for _, impact := range l.clientImpact(t) {
		t.Logf("%s: %d of %d failed, outage %s: %s",
			event, impact.Failed, impact.Attempts, impact.Outage.Round(time.Millisecond), impact.FirstError)
		if impact.StillFailing || impact.Attempts == 0 {
			t.Errorf("%s: %+v", event, impact)
		}
	}
}

func (l *failoverLab) awaitSoleOwner(t *testing.T, owner *viplab.Host, event string) {
	t.Helper()
	netns.Eventually(t, viplab.WaitTimeout, event+": "+owner.Name+" alone has the VIP", func() bool { return l.isSoleOwner(owner) })
}

func (l *failoverLab) isSoleOwner(h *viplab.Host) bool {
	onlyThisHost := []string{h.Name}
	return slices.Equal(l.addressWatcher.Holders(viplab.Web4()), onlyThisHost) &&
		slices.Equal(l.addressWatcher.Holders(viplab.Web6()), onlyThisHost)
}

// holdsVIP reports whether the host holds the VIP, even if another host holds it too.
func (l *failoverLab) holdsVIP(h *viplab.Host) bool {
	return slices.Contains(l.addressWatcher.Holders(viplab.Web4()), h.Name) && slices.Contains(l.addressWatcher.Holders(viplab.Web6()), h.Name)
}

// ownershipStats returns three counts for each of the VIP's two addresses: how often a host added the address (Changes), how often no host
// had it (Gaps), and how often several hosts had it (Overlaps).
func (l *failoverLab) ownershipStats(t *testing.T) []viplab.OwnershipStats {
	t.Helper()
	return []viplab.OwnershipStats{
		l.addressWatcher.Ownership(t, viplab.Web4(), l.observedSince), l.addressWatcher.Ownership(t, viplab.Web6(), l.observedSince),
	}
}

func (l *failoverLab) assertTakeovers(t *testing.T, event string, want int) {
	t.Helper()
	for _, stats := range l.ownershipStats(t) {
		t.Logf("%s: %+v", event, stats)
		if stats.Changes != want {
			t.Errorf("%s: %+v, want %d changes", event, stats, want)
		}
	}
}

func (l *failoverLab) assertTakeoversWithoutOverlap(t *testing.T, event string, want int) {
	t.Helper()
	l.assertTakeovers(t, event, want)
	for _, stats := range l.ownershipStats(t) {
		if stats.Overlaps > 0 {
			t.Errorf("%s: %+v, want one owner at any moment", event, stats)
		}
	}
}

func (l *failoverLab) assertAlwaysOwned(t *testing.T, event string) {
	t.Helper()
	for _, stats := range l.ownershipStats(t) {
		if stats.Gaps > 0 {
			t.Errorf("%s: %+v, want an owner at any moment", event, stats)
		}
	}
}

// awaitClientsServedBy waits until the clients send their packets to the given host, and their requests succeed.
func (l *failoverLab) awaitClientsServedBy(t *testing.T, h *viplab.Host) {
	t.Helper()
	l.awaitNeighborEntries(t, h, viplab.Web4(), viplab.Web6())
	l.awaitClientsServed(t)
}

// awaitNeighborEntries waits until the client's neighbor (ARP and NDP) cache maps the addresses to the host's MAC address.
func (l *failoverLab) awaitNeighborEntries(t *testing.T, h *viplab.Host, addresses ...netip.Addr) {
	t.Helper()
	mac := h.Namespace.HardwareAddr(t, viplab.Interface).String()
	netns.Eventually(t, viplab.WaitTimeout, "the client knows "+h.Name, func() bool {
		for _, ip := range addresses {
			if l.Client.Neighbour(t, viplab.Interface, ip).String() != mac {
				return false
			}
		}
		return true
	})
}
