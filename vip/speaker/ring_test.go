package speaker

import (
	"slices"
	"testing"
	"time"

	"headgate/vip/election"
)

// moveTo moves the first VIP.
func (w *world) moveTo(h *simHost) {
	w.t.Helper()
	owner := w.owner()
	if err := owner.machine.move(owner.clock(), w.vips[0].Name, h.name); err != nil {
		w.fail("%v", err)
	}
	owner.step()
	w.until("moved", time.Second, w.ownedBy(h))
}

// tells checks what the host was told of the others: the owner, and those that gave the VIP away.
func (w *world) tells(h, owner *simHost, gave ...*simHost) func() bool {
	var want []Holder
	for _, o := range w.hosts {
		if o != h && (o == owner || slices.Contains(gave, o)) {
			want = append(want, Holder{Host: o.name, Owner: o == owner})
		}
	}
	return func() bool { return slices.Equal(h.shared[w.vips[0].Name], want) }
}

// Every host knows who else may hold connections, wherever the VIP was before.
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
			w.until(string(h.name)+" is told", soon, w.tells(h, step.to, step.gave...))
		}
	}
	// A new process of a host that gave it away is no moment without its connections.
	a.kill()
	a.start()
	for range 1000 {
		w.run(time.Millisecond)
		if len(c.shared[w.vips[0].Name]) != 2 {
			w.fail("%s was told %v during a restart", c.name, c.shared)
		}
	}
	// One that is gone holds none.
	a.powerOff()
	w.until("a dead host is left out", silentHolds+time.Second, w.tells(c, c, b))
	w.until("connections end", w.keepFlows+soon, w.tells(c, c))
}

// A speaker that stops hands its VIPs over and is gone, and nobody hears its last word.
func TestTheLastWordIsLost(t *testing.T) {
	w := settled(t, 3, vip("192.0.2.10", noPreempt))
	old := w.owner()
	old.machine.stop(old.clock())
	old.step()
	w.until("another host takes it", time.Second, func() bool { return len(w.holders(w.vips[0])) > 1 })
	w.loss = 1
	w.until("the old one has stopped", time.Second, func() bool { return old.machine == nil })
	w.loss = 0
	w.run(100 * time.Millisecond)
	if got := w.owner().shared[w.vips[0].Name]; len(got) != 1 || got[0].Host != old.name || got[0].Owner {
		w.fail("%s was told %v", w.owner().name, got)
	}
}

// While there is a host of an older version there is no ring. Once it is upgraded it takes part at once, with what it had.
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
		w.fail("told %v and %v", b.shared, c.shared)
	}
	a.kill()
	w.run(100 * time.Millisecond)
	a.older = false
	a.start()
	w.until("there is a circle", 2*time.Second, func() bool { return !none() })
	w.until("of all", 10*time.Millisecond, func() bool { return w.tells(c, c, a, b)() && w.tells(b, c, a)() })
}

// Wherever a packet begins it passes all hosts that may know it, and those that may be gone last.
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
				break // it sends on to whom it knew last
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
