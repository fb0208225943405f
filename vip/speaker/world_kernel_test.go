package speaker

import (
	"cmp"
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
	expires time.Duration // compared with kernelNow
}

func (h *simHost) hasAddress(ip netip.Addr) bool {
	a, found := h.kernelAddresses[ip]
	return found && a.expires > h.kernelNow() && !h.poweredOff
}

func (h *simHost) kernelNow() time.Duration { return h.sim.now - h.frozenFor }

// reaches reports whether Ethernet frames from this host arrive at the other host.
func (h *simHost) reaches(other *simHost) bool {
	isOnline := func(host *simHost) bool { return host.linkUp && !host.poweredOff && !host.isFrozen && !host.isCutOff }
	return isOnline(h) && isOnline(other) && h.l2To[other.index]
}

func (h *simHost) Apply(desired []Address, lifetime time.Duration) error {
	if h.applyErr != nil && len(desired) > 0 {
		return h.applyErr
	}
	for ip := range h.kernelAddresses {
		if !slices.ContainsFunc(desired, func(a Address) bool { return a.IP == ip }) {
			delete(h.kernelAddresses, ip)
		}
	}
	for _, a := range desired {
		// A real kernel removes an expired address up to 300 ms late.
		lateness := h.sim.randomDuration(0, 300*time.Millisecond)
		h.kernelAddresses[a.IP] = simAddress{address: a, expires: h.kernelNow() + lifetime + lateness}
	}
	return nil
}

func (h *simHost) Remove(ips []netip.Addr) error {
	for _, ip := range ips {
		delete(h.kernelAddresses, ip)
	}
	return nil
}

func (h *simHost) Held() ([]Address, error) {
	var held []Address
	for ip, a := range h.kernelAddresses {
		if h.hasAddress(ip) {
			held = append(held, a.address)
		}
	}
	return held, nil
}

// errNoLink is an error that tests put into linkErr or applyErr, to simulate a missing interface.
var errNoLink = errors.New("no such interface")

func (h *simHost) Link(string) (Link, error) {
	return Link{Up: h.linkUp, HardwareAddr: h.mac}, h.linkErr
}

// Announce simulates a gratuitous ARP, which updates the clients' ARP cache and reaches the other hosts.
func (h *simHost) Announce(a Address) error {
	if h.linkUp && !h.poweredOff && !h.isCutOff {
		h.sim.arpCache[a.IP] = h
	}
	if h.diesAfterAnnouncing {
		h.dying = true
		h.diesAfterAnnouncing = false
	}
	for _, other := range h.sim.hosts {
		if other == h || !h.reaches(other) || h.sim.chance(h.sim.lossProbability) {
			continue
		}
		delay := h.sim.randomDuration(20*time.Microsecond, time.Millisecond)
		h.sim.after(delay, func() { other.receiveAnnouncement(Conflict{IP: a.IP, HardwareAddr: h.mac}) })
	}
	return nil
}

func (h *simHost) receiveAnnouncement(c Conflict) {
	if slices.ContainsFunc(h.watchedAddresses, func(a Address) bool { return a.IP == c.IP }) {
		h.deliver(h.bootNumber, func(m *machine) { m.handleConflict(h.clock(), c) })
	}
}

func (h *simHost) Watch(addresses []Address) { h.watchedAddresses = addresses }

// Probe is never called, because the simulation replaces the blocking probe with simulateProbe.
func (h *simHost) Probe(_ context.Context, _ Address) (net.HardwareAddr, bool, error) {
	panic("the simulation must not use the blocking probe")
}

// simulateProbe sends two ARP queries, 20 ms apart. It delivers the first response, or an empty result after 40 ms or the timeout.
func (h *simHost) simulateProbe(p probe) {
	boot := h.bootNumber
	done := false
	// finish delivers the result of the probe. Only its first call counts.
	finish := func(responses []probeResponse) {
		if !done {
			done = true
			h.deliver(boot, func(m *machine) {
				m.handleProbeResult(h.clock(), probeResult{token: p.token, vip: p.vip, responses: responses})
			})
		}
	}
	for n := range 2 {
		h.sim.after(time.Duration(n)*probeEvery, func() {
			for _, a := range p.addresses {
				if h.sim.usedByForeignMachine[a.IP] && h.linkUp {
					foreignMAC := net.HardwareAddr{0xaa, 0, 0, 0, 0, 1}
					response := probeResponse{address: a, hardware: foreignMAC}
					h.sim.after(time.Millisecond, func() { finish([]probeResponse{response}) })
				}
				for _, other := range h.sim.hosts {
					isNeighbor := other != h && h.reaches(other) && other.reaches(h)
					if !isNeighbor || !other.hasAddress(a.IP) {
						continue
					}
					if h.sim.chance(h.sim.lossProbability) {
						continue // The query is lost.
					}
					if h.sim.chance(h.sim.lossProbability) {
						continue // The response is lost.
					}
					delay := h.probeDelay + h.sim.randomDuration(20*time.Microsecond, time.Millisecond)
					h.sim.after(delay, func() { finish([]probeResponse{{address: a, hardware: other.mac}}) })
				}
			}
		})
	}
	h.sim.after(cmp.Or(p.timeout, 2*probeEvery), func() { finish(nil) })
}
