package main

import (
	"math"
	"slices"
	"testing"
	"time"
)

func TestArrivalsDependOnlyOnTheSeedAndHaveTheStatedLoad(t *testing.T) {
	for _, w := range workloads() {
		first := w.arrivals(1, 1)
		if !slices.Equal(first, w.arrivals(1, 1)) || slices.Equal(first, w.arrivals(2, 1)) {
			t.Errorf("%s: the arrivals must be equal for one seed, and differ for another", w.key)
		}
		var work time.Duration
		for _, a := range first {
			work += a.work
		}
		if load := work.Seconds() / w.seconds / w.capacity(); math.Abs(load-w.load) > 0.01 {
			t.Errorf("%s: the load is %.3f, want %.2f", w.key, load, w.load)
		}
	}
}

func TestABudgetComparesWithTheBestRivalThatWasMeasured(t *testing.T) {
	b := budget{rivals: []string{"slow", "fast", "absent"}, figure: func(o outcome) float64 { return o.Mean }}
	if got := b.ratio(map[string]outcome{"default": {Mean: 1}, "slow": {Mean: 8}, "fast": {Mean: 4}, "other": {Mean: 2}}); got != 0.25 {
		t.Errorf("the ratio is %v, want 0.25", got)
	}
}

func TestAPodFailsItsStatedShare(t *testing.T) {
	for _, w := range workloads() {
		arrivals, failures := w.arrivals(1, 1), 0.0
		for _, a := range arrivals {
			if a.work.Seconds() >= w.leastFailedWork() {
				failures++
			}
		}
		if share := failures / float64(len(arrivals)); math.Abs(share-w.failedShare) > 0.04 {
			t.Errorf("%s: the pod would fail %.2f of the requests, want %.2f", w.key, share, w.failedShare)
		}
	}
}
