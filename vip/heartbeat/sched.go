package heartbeat

import "golang.org/x/sys/unix"

// hasRealTimeScheduling reports whether the process runs under SCHED_FIFO or SCHED_RR (see sched(7)). Such a process is rarely delayed
// by other load, so it can use a shorter heartbeat interval.
func hasRealTimeScheduling() bool {
	const callingThread, noFlags = 0, 0 // For sched_getattr(2), the process ID 0 means the calling thread.
	attr, err := unix.SchedGetAttr(callingThread, noFlags)
	if err != nil {
		return false
	}
	return attr.Policy == unix.SCHED_FIFO || attr.Policy == unix.SCHED_RR
}
