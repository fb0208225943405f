package vipd

import (
	"testing"
	"time"
)

// fakeProcess simulates the clocks of a process that has a core to itself.
type busy struct {
	now      time.Duration
	used     time.Duration // the total CPU time
	unrested time.Duration // the CPU time since the last pause
	longest  time.Duration // the longest run without a pause
}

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

// Whatever the size of its work steps, the process runs for at most maxRunTime plus two steps without a pause.
func TestRest(t *testing.T) {
	for _, piece := range []time.Duration{10 * time.Microsecond, 700 * time.Microsecond, 5 * time.Millisecond} {
		var b busy
		r := b.throttle()
		for range 10_000 {
			r.yield()
			b.work(piece)
			b.idle(piece / 100) // too short to count as a pause
		}
		if b.longest > maxStretch+2*piece {
			t.Errorf("steps of %s: worked for %s without a pause, want at most %s", piece, b.longest, maxStretch+2*piece)
		}
	}
}

// The throttle never pauses a process that is idle often enough, or that has no real-time priority.
func TestRestIsNotInTheWay(t *testing.T) {
	var b busy
	r := b.throttle()
	r.sleep = func(time.Duration) { t.Fatal("the throttle paused") }
	for range 1000 {
		r.yield()
		b.work(2 * time.Millisecond)
		b.idle(pauseLength)
	}
	newThrottle(false).yield()
}
