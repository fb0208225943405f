package speaker

import (
	"testing"
	"time"
)

// A host without partners waits for no member, but still waits for the first report on the proxy's health. The speaker runs at real-time
// priority, so it must sleep meanwhile instead of running one step after the other.
func TestALoneHostSleepsUntilTheProxysHealthIsKnown(t *testing.T) {
	const seed, hostCount = 1, 1
	h := newSimulation(t, seed, hostCount, newVIP("192.0.2.10")).hosts[0]
	h.start() // The first health report arrives only when the simulation runs, which it never does here.
	now := h.clock()
	if next := h.machine.step(now); !next.After(now) {
		t.Errorf("the next step is due after %s, want a pause", next.Sub(now))
	}
}

// The rules that guard the address of a Service go as soon as the speaker has its new groups. An address that stayed would lead to nginx.
func TestAnAddressThatIsWithdrawnDuringTheStartGoesAtOnce(t *testing.T) {
	const seed, hostCount = 1, 2
	configured, service := newVIP("192.0.2.10"), newVIP("192.0.2.120")
	sim := newSimulation(t, seed, hostCount, configured)
	h := sim.hosts[0]
	for _, inherited := range []Address{configured.Addresses[0], service.Addresses[0]} {
		h.kernelAddresses[inherited.IP] = simAddress{address: inherited, expires: time.Minute}
	}
	h.start()
	for _, step := range []struct {
		groups      []VIP
		wantService bool
	}{{[]VIP{service}, true}, {nil, false}} {
		if err := h.machine.replaceGroups(h.clock(), step.groups); err != nil {
			t.Fatal(err)
		}
		if got := h.hasAddress(service.Addresses[0].IP); got != step.wantService {
			t.Errorf("with %d groups, the kernel has the address of the Service: %t", len(step.groups), got)
		}
	}
	if got := h.kernelAddresses[configured.Addresses[0].IP].expires; got != time.Minute || h.vipState(configured).state != Init {
		t.Errorf("the configured VIP is %s and expires at %s, want it untouched", h.vipState(configured).state, got)
	}
}
