package conntracksync

import (
	"sync"
	"time"
)

// stallWatch tells how old a conntrack event may be. The kernel keeps forwarding while this process is paused, and its events have no
// timestamp. It is safe for concurrent use.
type stallWatch struct {
	mu                              sync.Mutex
	lastRun, stalledFrom, resumedAt time.Time
}

// observe must be called once per retryInterval, because it takes a longer gap for a stall.
func (w *stallWatch) observe(now time.Time) {
	w.mu.Lock()
	defer w.mu.Unlock()
	if !w.lastRun.IsZero() && now.Sub(w.lastRun) > 2*retryInterval {
		w.stalledFrom, w.resumedAt = w.lastRun, now
	}
	if now.After(w.lastRun) {
		w.lastRun = now
	}
}

func (w *stallWatch) maxEventDelay(now time.Time) time.Duration {
	w.observe(now)
	w.mu.Lock()
	defer w.mu.Unlock()
	if mayHaveBacklog := now.Sub(w.resumedAt) < settleDelay; !mayHaveBacklog {
		return 0
	}
	// Other hosts compare the time with an entry's last use, which they know only to the second.
	return now.Sub(w.stalledFrom) + time.Second
}
