package speaker

import (
	"context"
	"errors"
	"net"
	"net/netip"
	"slices"
	"time"
)

// This file gives the simulated hosts of world_test.go a fake kernel, whose addresses expire, and a fake ARP layer (the interface Wire).

// probeEvery is the time between the two packets of an ARP probe.
const probeEvery = 20 * time.Millisecond

type simAddress struct {
	address Address
	until   time.Duration
}

func (h *simHost) holds(ip netip.Addr) bool {
	a, found := h.kernel[ip]
	return found && a.until > h.kernelNow() && !h.off
}

// kernelNow is the simulated time, minus the time for which the host was frozen.
func (h *simHost) kernelNow() time.Duration { return h.w.now - h.frozen }

// reaches reports whether Ethernet frames from this host arrive at the other host.
func (h *simHost) reaches(other *simHost) bool {
	return h.linkUp && other.linkUp && h.l2To[other.index] && !h.off && !other.off && !h.vanished && !other.vanished
}

// Apply implements Kernel.
func (h *simHost) Apply(desired []Address, lifetime time.Duration) error {
	if h.refuse != nil && len(desired) > 0 {
		return h.refuse
	}
	for ip := range h.kernel {
		if !slices.ContainsFunc(desired, func(a Address) bool { return a.IP == ip }) {
			delete(h.kernel, ip)
		}
	}
	for _, a := range desired {
		// A real kernel removes an expired address up to 300 ms late.
		h.kernel[a.IP] = simAddress{a, h.kernelNow() + lifetime + h.w.between(0, 300*time.Millisecond)}
	}
	return nil
}

// Held implements Kernel.
func (h *simHost) Held() ([]Address, error) {
	var held []Address
	for ip, a := range h.kernel {
		if h.holds(ip) {
			held = append(held, a.address)
		}
	}
	return held, nil
}

var errNoLink = errors.New("no such interface")

// Link implements Kernel.
func (h *simHost) Link(string) (Link, error) {
	return Link{Up: h.linkUp, HardwareAddr: h.hardware}, h.linkErr
}

// Announce implements Wire. It simulates a gratuitous ARP, which updates the clients' ARP cache and reaches the other hosts.
func (h *simHost) Announce(a Address) error {
	if h.linkUp && !h.off {
		h.w.cache[a.IP] = h
	}
	h.dying, h.diesAfterAnnouncing = h.dying || h.diesAfterAnnouncing, false
	for _, other := range h.w.hosts {
		if other == h || !h.reaches(other) || h.w.chance(h.w.loss) {
			continue
		}
		h.w.after(h.w.between(20*time.Microsecond, time.Millisecond), func() { other.hear(Conflict{a.IP, h.hardware}) })
	}
	return nil
}

func (h *simHost) hear(c Conflict) {
	if slices.ContainsFunc(h.watch, func(a Address) bool { return a.IP == c.IP }) {
		h.give(h.boot, func(m *machine) { m.conflict(h.clock(), c) })
	}
}

// Watch implements Wire.
func (h *simHost) Watch(addresses []Address) { h.watch = addresses }

// Probe implements Wire. It is never called, because the simulation replaces the blocking probe with simulateProbe.
func (h *simHost) Probe(_ context.Context, _ Address) (net.HardwareAddr, bool, error) {
	panic("the simulation must not use the blocking probe")
}

// simulateProbe sends two ARP queries, 20 ms apart. It delivers the first response, or an empty result after 40 ms.
func (h *simHost) ask(p probe) {
	boot := h.boot
	done := false
	finish := func(answers []answer) {
		if !done {
			done = true
			h.give(boot, func(m *machine) { m.probed(h.clock(), probeResult{token: p.token, vip: p.vip, answers: answers}) })
		}
	}
	for n := range 2 {
		h.w.after(time.Duration(n)*probeEvery, func() {
			for _, a := range p.addresses {
				if h.w.foreign[a.IP] && h.linkUp {
					h.w.after(time.Millisecond, func() { finish([]answer{{a, net.HardwareAddr{0xaa, 0, 0, 0, 0, 1}}}) })
				}
				for _, other := range h.w.hosts {
					// Loss is drawn twice: for the query and for the response.
					if other != h && h.reaches(other) && other.reaches(h) && other.holds(a.IP) && !h.w.chance(h.w.loss) && !h.w.chance(h.w.loss) {
						h.w.after(h.w.between(20*time.Microsecond, time.Millisecond), func() { finish([]answer{{a, other.hardware}}) })
					}
				}
			}
		})
	}
	h.w.after(2*probeEvery, func() { finish(nil) })
}
