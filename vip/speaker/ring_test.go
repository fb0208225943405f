package speaker

import (
	"slices"
	"testing"
	"time"

	"headgate/vip/election"
)

// After a virtual IP (VIP) is handed over, the old owner drains its open connections. All hosts that may hold connections (the holders)
// form a ring, along which they forward each other's packets. These tests simulate three hosts, and check each host's list of holders.

// moveTo moves the first VIP to h, and waits until h owns it.
func (w *world) moveTo(h *simHost) {
	w.t.Helper()
	owner := w.owner()
	if err := owner.machine.move(owner.clock(), w.vips[0].Name, h.name); err != nil {
		w.fail("%v", err)
	}
	owner.step()
	w.until("moved", time.Second, w.ownedBy(h))
}

// seesHolders returns the condition that h lists exactly the given owner and draining hosts as holders, apart from h itself.
func (w *world) tells(h, owner *simHost, gave ...*simHost) func() bool {
	var want []Holder
	for _, o := range w.hosts {
		if o != h && (o == owner || slices.Contains(gave, o)) {
			want = append(want, Holder{Host: o.name, Owner: o == owner})
		}
	}
	return func() bool { return slices.Equal(h.shared[w.vips[0].Name], want) }
}

// After each move, the new owner and all draining hosts must know each other.
func TestWhoHoldsConnections(t *testing.T) {
	w := settled(t, 3, vip("192.0.2.10", noPreempt))
	a := w.owner()
	b, c := w.other(a), w.other(w.other(a))
	const soon = 200 * time.Millisecond
	for _, step := range []struct {
		to   *simHost
		gave []*simHost
	}{
		{b, []*simHost{a}}, {a, []*simHost{b}}, {c, []*simHost{a, b}}, {b, []*simHost{a, c}}, {c, []*simHost{a, b}},
	} {
		w.moveTo(step.to)
		for _, h := range append(step.gave, step.to) {
			w.until(string(h.name)+" knows the holders", soon, w.tells(h, step.to, step.gave...))
		}
	}
	// A draining host must stay in the list while its VIP process restarts, because its connections survive that.
	a.kill()
	a.start()
	for range 1000 {
		w.run(time.Millisecond)
		if len(c.shared[w.vips[0].Name]) != 2 {
			w.fail("%s had the holders %v during a restart", c.name, c.shared)
		}
	}
	// A host that is powered off is dropped after a grace period. The last draining host is dropped when its draining time ends.
	a.powerOff()
	w.until("a dead host is left out", silentHolds+time.Second, w.tells(c, c, b))
	w.until("connections end", w.keepFlows+soon, w.tells(c, c))
}

// A stopping host hands its VIP over, but its last message, which says that it is draining, is lost. The new owner must still list it
// as draining.
func TestTheLastWordIsLost(t *testing.T) {
	w := settled(t, 3, vip("192.0.2.10", noPreempt))
	old := w.owner()
	old.machine.stop(old.clock())
	old.step()
	w.until("another host takes it", time.Second, func() bool { return len(w.holders(w.vips[0])) > 1 })
	w.loss = 1 // drop all packets
	w.until("the old one has stopped", time.Second, func() bool { return old.machine == nil })
	w.loss = 0
	w.run(100 * time.Millisecond)
	if got := w.owner().shared[w.vips[0].Name]; len(got) != 1 || got[0].Host != old.name || got[0].Owner {
		w.fail("%s has the holders %v", w.owner().name, got)
	}
}

// There is no ring (the lists are nil) while one host runs a release without ring support. Once that host is upgraded, it joins the
// ring with the connections that it was already draining.
func TestAnOlderVersion(t *testing.T) {
	w := newWorld(t, 1, 3, vip("192.0.2.10", noPreempt))
	a, b, c := w.hosts[0], w.hosts[1], w.hosts[2]
	a.older = true
	for _, h := range w.hosts {
		h.start()
	}
	w.until("one owner each", time.Second, w.oneOwnerEach)
	for _, h := range []*simHost{b, a, c} {
		if w.owner() != h {
			w.moveTo(h)
		}
		w.run(200 * time.Millisecond)
	}
	name := w.vips[0].Name
	none := func() bool { return b.shared[name] == nil && c.shared[name] == nil }
	if !none() {
		w.fail("got the holders %v and %v, want no ring", b.shared, c.shared)
	}
	a.kill()
	w.run(100 * time.Millisecond)
	a.older = false
	a.start()
	w.until("there is a ring", 2*time.Second, func() bool { return !none() })
	w.until("the ring includes all hosts", 10*time.Millisecond, func() bool { return w.tells(c, c, a, b)() && w.tells(b, c, a)() })
}

// The ring is ordered by name, except that hosts whose VIP process has ended come last. Here the order is a, c, d, b.
func TestNext(t *testing.T) {
	ring := []Holder{{Host: "a"}, {Host: "b", Ended: true}, {Host: "c"}, {Host: "d"}}
	for _, begin := range ring {
		if begin.Ended {
			continue
		}
		var path []election.Host
		for at := begin.Host; len(path) < len(ring); {
			others := slices.DeleteFunc(slices.Clone(ring), func(h Holder) bool { return h.Host == at })
			at = Next(at, others)
			path = append(path, at)
			if at == "b" {
				break // b no longer runs Next, and keeps forwarding to its last known successor
			}
		}
		want := map[election.Host][]election.Host{"a": {"c", "d", "b"}, "c": {"d", "b"}, "d": {"b"}}[begin.Host]
		if !slices.Equal(path, want) {
			t.Errorf("from %s: %v, want %v", begin.Host, path, want)
		}
	}
	if next := Next("a", nil); next != "" {
		t.Errorf("alone: %s", next)
	}
}
