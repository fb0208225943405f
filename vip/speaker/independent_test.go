package speaker

import (
	"slices"
	"testing"
	"time"

	"headgate/vip/grade"
)

// The kernel serves an independent virtual IP (VIP) without the HTTP proxy. Two simulated hosts whose proxies are down must still
// serve such a VIP, keep it stable, and fail over. inEachMode repeats the test for ARP, BGP and ECMP.
func TestIndependentVIPNeedsNoProxy(t *testing.T) {
	inEachMode(t, func(t *testing.T, v VIP) {
		v.Independent = true
		const seed, hosts = 1, 2
		w := newWorld(t, seed, hosts, v)
		for _, h := range w.hosts {
			h.proxy = false
			h.start()
		}
		w.until("a host takes the VIP", 5*time.Second, func() bool { return len(w.serving()) > 0 })
		w.run(3 * time.Second)
		before := w.transitions
		if w.run(time.Minute); w.transitions != before {
			t.Error("the VIP moves although nothing happens")
		}
		owner := w.serving()[0]
		owner.powerOff()
		w.until("the other host takes over", time.Second, func() bool {
			return slices.ContainsFunc(w.serving(), func(h *simHost) bool { return h != owner })
		})
	})
}

// Neither a dead proxy nor a bad health grade moves an independent VIP between the two hosts. It moves only when its owner is marked
// as "impeded", which means that the owner cannot fully serve this particular VIP.
func TestIndependentVIPMovesOnlyIfItIsImpeded(t *testing.T) {
	inEachMode(t, func(t *testing.T, v VIP) {
		v.Independent = true
		w := gradedGroup(t, 2, v)
		owner := w.serving()[0]
		before := w.transitions
		owner.proxy = false
		owner.command(func(m *machine) { m.setGrade(owner.clock(), grade.Healthy().With(grade.Network, "")) })
		if w.run(3 * time.Minute); w.transitions != before {
			t.Error("the VIP has moved because of the proxy or the grade")
		}
		owner.command(func(m *machine) { m.setImpeded([]string{v.Name}) })
		w.until("the impeded host gives way", 5*time.Second, w.avoids(owner))
	})
}
