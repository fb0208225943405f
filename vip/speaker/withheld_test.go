package speaker

import (
	"net/netip"
	"slices"
	"testing"
	"time"
)

const withheldIP = "192.0.2.20"

func (h *simHost) restartWithholding(ip string) {
	h.kill()
	h.withheld = []netip.Addr{netip.MustParseAddr(ip)}
	h.start()
}

func (h *simHost) stopWithholding() { h.command(func(m *machine) { m.setWithheld(h.clock(), nil) }) }

func (h *simHost) offers(ip string) bool {
	return h.hasAddress(netip.MustParseAddr(ip)) || h.announces(netip.MustParseAddr(ip))
}

func withSecondAddress(v *VIP) {
	v.Addresses = slices.Concat(v.Addresses, newVIP(withheldIP).Addresses)
}

func TestOnlyTheWithheldAddressIsOutOfService(t *testing.T) {
	inEachMode(t, func(t *testing.T, known VIP) {
		group := known
		withSecondAddress(&group)
		for _, vips := range [][]VIP{{group}, {known, newVIP(withheldIP, withMode(known.Mode))}} {
			sim := newSimulation(t, 1, 1, vips...)
			h := sim.hosts[0]
			h.restartWithholding(withheldIP)
			sim.runChecking(5*time.Second, func() {
				if h.offers(withheldIP) || sim.arpCache[netip.MustParseAddr(withheldIP)] != nil {
					sim.fail("the withheld address is announced")
				}
			})
			if !h.offers(known.Name) {
				sim.fail("the other address is not served")
			}

			h.stopWithholding()
			sim.runUntil("the address is served", 200*time.Millisecond, func() bool {
				return h.offers(withheldIP) && (known.Mode.BGP() || sim.arpCache[netip.MustParseAddr(withheldIP)] == h)
			})
		}
	})
}

func TestAVIPGoesToTheHostThatWithholdsNothing(t *testing.T) {
	inEachMode(t, func(t *testing.T, v VIP) {
		withSecondAddress(&v)
		sim := startGradedGroup(t, 2, v)
		preferred := sim.serving()[0]
		preferred.restartWithholding(withheldIP)
		sim.run(10 * time.Second)
		if !sim.servedBy(sim.hostAfter(preferred))() {
			sim.fail("the host that lacks an address still serves the VIP")
		}
		preferred.stopWithholding()
		sim.runUntil("the host is back", 2*time.Second, func() bool { return preferred.offers(withheldIP) })
	})
}

// Every process begins by withholding the addresses of classes, until its first poll of the proxy.
func TestARestartAdoptsAnAddressThatTheProxyKnows(t *testing.T) {
	sim := startGroup(t, 1, newVIP(withheldIP))
	h := sim.hosts[0]
	h.restartWithholding(withheldIP)
	h.stopWithholding()
	sim.run(time.Second)
	sim.wantOwner(h)
	sim.wantNoOutage()
}
