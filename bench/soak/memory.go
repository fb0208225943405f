package main

import (
	"maps"
	"slices"
	"testing"
	"time"

	"headgate/internal/process"
)

// growth compares the resident memory of a process in two spans of time. Single readings would compare moments of its garbage collector.
type growth struct {
	process       string
	before, after float64 // mean bytes
	// pids counts the processes that had this role from the first span to the last. A reload replaces a worker.
	pids int
}

func (g growth) percent() float64 { return 100 * (g.after/g.before - 1) }

type sample struct {
	at    time.Duration
	pid   int
	bytes int64
}

// samples are readings of resident memory, by host and role.
type samples struct {
	began time.Time
	of    map[string][]sample
}

func newSamples() *samples { return &samples{began: time.Now(), of: map[string][]sample{}} }

func (s *samples) take(t testing.TB, hosts []*host) {
	for _, h := range hosts {
		for role, pid := range h.processes(t) {
			if bytes := resident(pid); bytes > 0 { // a worker may just have ended
				name := h.Name + ": " + role
				s.of[name] = append(s.of[name], sample{time.Since(s.began), pid, bytes})
			}
		}
	}
}

// resident is the anonymous and shared memory of a process, or 0 if it has ended. Pages of files are left out: the kernel may drop them
// at any time, which would hide a leak.
func resident(pid int) (bytes int64) {
	status, _ := process.ByPID(pid).Status()
	return int64(status.RssAnon + status.RssShmem)
}

// growth compares the first span after from with the last one before to.
func (s *samples) growth(from, to, span time.Duration) []growth {
	var all []growth
	for _, name := range slices.Sorted(maps.Keys(s.of)) {
		list := s.of[name]
		pids := map[int]bool{}
		for _, each := range list {
			if each.at >= from {
				pids[each.pid] = true
			}
		}
		all = append(all, growth{name, mean(list, from, from+span), mean(list, to-span, to), len(pids)})
	}
	return all
}

func mean(list []sample, from, to time.Duration) float64 {
	var sum, n float64
	for _, s := range list {
		if s.at >= from && s.at < to {
			sum, n = sum+float64(s.bytes), n+1
		}
	}
	return sum / n
}
