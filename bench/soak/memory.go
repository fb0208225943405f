package main

import (
	"maps"
	"slices"
	"testing"
	"time"

	"headgate/internal/process"
)

// growth compares a process's mean resident memory in two time windows. Single readings would depend on when its garbage collector ran.
type growth struct {
	process       string
	before, after float64 // mean bytes
	// pids is the number of processes that had this role during the measurement. It exceeds 1 for nginx workers, which a reload replaces.
	pids int
}

func (g growth) percent() float64 { return 100 * (g.after/g.before - 1) }

type sample struct {
	at    time.Duration
	pid   int
	bytes int64
}

// samples holds readings of resident memory, keyed by host and role, as in "a: daemon".
type samples struct {
	began time.Time
	of    map[string][]sample
}

func newSamples() *samples { return &samples{began: time.Now(), of: map[string][]sample{}} }

func (s *samples) take(t testing.TB, hosts []*host) {
	for _, h := range hosts {
		for role, pid := range h.processes(t) {
			if bytes := resident(pid); bytes > 0 { // A worker may have exited just now.
				name := h.Name + ": " + role
				s.of[name] = append(s.of[name], sample{time.Since(s.began), pid, bytes})
			}
		}
	}
}

// residentBytes returns the anonymous and shared memory of a process, or 0 if it has exited. It excludes file-backed pages, because
// the kernel may drop them at any time, which could hide a leak.
func resident(pid int) (bytes int64) {
	status, _ := process.ByPID(pid).Status()
	return int64(status.RssAnon + status.RssShmem)
}

// growth compares the first and the last window of the period between from and to, for each process.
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
