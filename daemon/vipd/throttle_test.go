package vipd

import (
	"testing"
	"time"
)

// busy is a process on a core of its own.
type busy struct{ now, used, unrested, longest time.Duration }

func (b *busy) throttle() *throttle {
	return &throttle{clock: func() (time.Duration, time.Duration) { return b.now, b.used }, sleep: b.idle}
}

func (b *busy) idle(d time.Duration) {
	b.now += d
	if d >= pauseLength {
		b.unrested = 0
	}
}

func (b *busy) work(d time.Duration) {
	b.now, b.used, b.unrested = b.now+d, b.used+d, b.unrested+d
	b.longest = max(b.longest, b.unrested)
}

// However work is cut into pieces: no more than a stretch and one piece go by without a respite.
func TestRest(t *testing.T) {
	for _, piece := range []time.Duration{10 * time.Microsecond, 700 * time.Microsecond, 5 * time.Millisecond} {
		var b busy
		r := b.throttle()
		for range 10_000 {
			r.yield()
			b.work(piece)
			b.idle(piece / 100) // too short for anybody
		}
		if b.longest > maxStretch+2*piece {
			t.Errorf("pieces of %s: worked for %s without a rest, want at most %s", piece, b.longest, maxStretch+2*piece)
		}
	}
}

// A process with little to do is never held up, and neither is one that others need not wait for.
func TestRestIsNotInTheWay(t *testing.T) {
	var b busy
	r := b.throttle()
	r.sleep = func(time.Duration) { t.Fatal("it rested") }
	for range 1000 {
		r.yield()
		b.work(2 * time.Millisecond)
		b.idle(pauseLength)
	}
	newThrottle(false).yield()
}
