package relay

import "runtime/debug"

// idleGCPercent applies without streams. The relay then allocates only for the daemon's status requests, so collections stay rare.
const idleGCPercent = 10

// heapTuner keeps a relay with nothing to serve from holding garbage, which would otherwise double its memory. Most hosts have no streams.
type heapTuner struct {
	isIdle       bool
	usualPercent int // valid while isIdle
}

func (h *heapTuner) adapt(services int) {
	switch {
	case services == 0 && !h.isIdle:
		h.isIdle, h.usualPercent = true, debug.SetGCPercent(idleGCPercent)
		debug.FreeOSMemory()
	case services > 0 && h.isIdle:
		h.isIdle = false
		debug.SetGCPercent(h.usualPercent)
	}
}

// serviceCount includes the removed services that still have connections.
func (r *relay) serviceCount() int {
	r.mu.Lock()
	defer r.mu.Unlock()
	return len(r.services)
}
