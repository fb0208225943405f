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
	// pidCount is the number of processes that had this role during the measurement. It exceeds 1 for nginx workers, which a reload replaces.
	pidCount int
}

func (g growth) percent() float64 { return 100 * (g.after/g.before - 1) }

type sample struct {
	at    time.Duration // since the measurement began
	pid   int
	bytes int64
}

// samples holds readings of resident memory, keyed by host and role, as in "a: daemon".
type samples struct {
	began     time.Time
	byProcess map[string][]sample
}

func newSamples() *samples { return &samples{began: time.Now(), byProcess: map[string][]sample{}} }

func (s *samples) take(t testing.TB, hosts []*host) {
	for _, h := range hosts {
		for role, pid := range h.processes(t) {
			if bytes := residentBytes(pid); bytes > 0 { // A worker may have exited just now.
				name := h.Name + ": " + role
				s.byProcess[name] = append(s.byProcess[name], sample{time.Since(s.began), pid, bytes})
			}
		}
	}
}

// residentBytes returns the anonymous and shared memory of a process, or 0 if it has exited. It excludes file-backed pages, because
// the kernel may drop them at any time, which could hide a leak.
func residentBytes(pid int) (bytes int64) {
	status, _ := process.ByPID(pid).Status()
	return int64(status.RssAnon + status.RssShmem)
}

// growth compares two time windows for each process: the window that starts at from, and the window that ends at to. Both times count from
// the start of the measurement.
func (s *samples) growth(from, to, window time.Duration) []growth {
	var all []growth
	for _, name := range slices.Sorted(maps.Keys(s.byProcess)) {
		list := s.byProcess[name]
		seenPIDs := map[int]bool{}
		for _, reading := range list {
			if reading.at >= from {
				seenPIDs[reading.pid] = true
			}
		}
		all = append(all, growth{
			process:  name,
			before:   meanBytesBetween(list, from, from+window),
			after:    meanBytesBetween(list, to-window, to),
			pidCount: len(seenPIDs),
		})
	}
	return all
}

func meanBytesBetween(list []sample, from, to time.Duration) float64 {
	var sum, n float64
	for _, s := range list {
		if s.at >= from && s.at < to {
			sum += float64(s.bytes)
			n++
		}
	}
	return sum / n
}
