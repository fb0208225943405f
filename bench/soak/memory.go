package main

import (
	"maps"
	"slices"
	"testing"
	"time"

	"headgate/internal/process"
)

// The run is divided into windows of equal length. The first ones are a warm-up.
const windows, warmUpWindows = 6, 2

// growth has a process's mean resident memory in each window. Single readings would depend on when its garbage collector ran.
type growth struct {
	process string
	bytes   [windows]float64
	// pidCount is the number of processes that had this role after the warm-up. It exceeds 1 for nginx workers, which a reload replaces.
	pidCount int
}

func (g growth) percent() float64 { return 100 * (g.bytes[windows-1]/g.bytes[warmUpWindows] - 1) }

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

func (s *samples) growth(window time.Duration) []growth {
	var all []growth
	for _, name := range slices.Sorted(maps.Keys(s.byProcess)) {
		list := s.byProcess[name]
		seenPIDs := map[int]bool{}
		for _, reading := range list {
			if reading.at >= warmUpWindows*window {
				seenPIDs[reading.pid] = true
			}
		}
		g := growth{process: name, pidCount: len(seenPIDs)}
		for i := range g.bytes {
			start := time.Duration(i) * window
			g.bytes[i] = meanBytesBetween(list, start, start+window)
		}
		all = append(all, g)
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
