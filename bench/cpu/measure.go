package main

import (
	"context"
	"errors"
	"fmt"
	"sync/atomic"

	"headgate/bench/stage"
)

// firstPort is the port of the baseline proxy. The candidate proxy listens on the next port.
const firstPort = 8000

// rowResult holds the measurements for one row of the benchmark. A row compares two proxies ("sides"): a base and a candidate.
// In all arrays of two elements, the base comes first.
type outcome struct {
	row
	samples []sample     // CPU times from loading both sides simultaneously
	counts  [][2]float64 // instructions per request of base and candidate, for each start
	latency *latency     // may be nil
	// dropped is the fraction of subrequests that the candidate skipped. For example, a mirror may drop requests when it falls behind.
	dropped float64
	// memory is the memory use of all processes of each side after the last sample, in bytes.
	memory [2]int64
}

// measure runs the selected rows one at a time, so that the proxies of other rows cannot disturb a measurement.
func measure(ctx context.Context, p plan) ([]outcome, error) {
	if p.starts < 1 || p.pairs < 1 || p.seconds < 1 {
		return nil, errors.New("-starts, -pairs and -seconds must be at least 1")
	}
	chosen, err := p.rows()
	if err != nil {
		return nil, err
	}
	outcomes := make([]outcome, len(chosen))
	for i, r := range chosen {
		outcomes[i].row = r
		for range p.starts * max(1, r.starts) {
			s, err := stage.New()
			if err != nil {
				return nil, err
			}
			if err := errors.Join(outcomes[i].add(ctx, s, p), s.Close()); err != nil {
				return nil, fmt.Errorf("%s: %w", r.what, err)
			}
		}
	}
	return outcomes, nil
}

// startAndMeasure starts the backend and both proxies, warms them up, and adds their measurements to the result.
func (o *outcome) add(ctx context.Context, s *stage.Stage, p plan) error {
	sides, err := o.start(ctx, s, p)
	if err != nil {
		return err
	}
	warm := o.load.warm
	if !p.counts(o.row) {
		warm /= 3 // A timed run has so many requests that late JIT compilation does not matter.
	}
	for _, a := range sides {
		// Add a request for each further hostname, because headgate decodes a hostname's routes on first use.
		if err := o.load.exactly(ctx, a, warm+a.site.hosts-1); err != nil {
			return fmt.Errorf("warm up the %s: %w", a.name, err)
		}
	}
	if p.counts(o.row) {
		return o.addCounts(ctx, sides)
	}
	if o.site.workers > 1 { // The single connection above has only warmed up one worker.
		if _, err := pair(ctx, o.row, sides); err != nil {
			return err
		}
	}
	if err := o.addPairs(ctx, sides, p.pairs); err != nil {
		return err
	}
	if err := o.readMemory(ctx, sides); err != nil {
		return err
	}
	if o.key == latencyRow && o.latency == nil && p.fixed > 0 {
		o.latency, err = atFixedRate(ctx, sides, p.fixed)
	}
	return err
}

func (o *outcome) readMemory(ctx context.Context, sides [2]side) error {
	for i, a := range sides {
		pids, err := a.worker.processes(ctx)
		if err != nil {
			return err
		}
		if o.memory[i], err = stage.ProportionalMemory(pids...); err != nil {
			return err
		}
	}
	return nil
}

func (o *outcome) addCounts(ctx context.Context, sides [2]side) (err error) {
	var counts [2]float64
	for i, a := range sides {
		if counts[i], err = count(ctx, o.row, a); err != nil {
			return fmt.Errorf("count the instructions of the %s: %w", a.name, err)
		}
	}
	o.counts = append(o.counts, counts)
	return nil
}

func (o *outcome) addPairs(ctx context.Context, sides [2]side, pairs int) error {
	before, err := backendRequests(ctx)
	if err != nil {
		return err
	}
	var requests [2]int
	for range pairs {
		s, err := pair(ctx, o.row, sides)
		if err != nil {
			return err
		}
		o.samples = append(o.samples, s)
		requests[0], requests[1] = requests[0]+s[0].requests, requests[1]+s[1].requests
	}
	if f := o.site.feature; f == nil || !f.calls {
		return nil
	}
	// The backend should have received two requests for each client request. Static nginx never drops a subrequest, so any missing
	// requests were dropped by the candidate.
	after, err := backendRequests(ctx)
	o.dropped = max(o.dropped, float64(2*(requests[0]+requests[1])-(after-before))/float64(requests[1]))
	return err
}

// startSides starts the backend and both proxies, and checks that the proxies do the same work.
func (r row) start(ctx context.Context, s *stage.Stage, p plan) (sides [2]side, err error) {
	if err := startBackend(ctx, side{name: "backend", site: r.site, plan: p, stage: s}); err != nil {
		return sides, err
	}
	for i, start := range []proxy{r.base, r.candidate} {
		sides[i] = side{
			name: []string{"base", "candidate"}[i], address: fmt.Sprint("127.0.0.1:", firstPort+i),
			site: r.site, plan: p, stage: s, counted: p.counts(r), sent: new(atomic.Int64),
		}
		if sides[i].worker, err = start(ctx, sides[i]); err != nil {
			return sides, err
		}
	}
	if p.features {
		return sides, nil // Only one side has the feature, so their work differs on purpose.
	}
	return sides, equal(ctx, r, sides)
}
