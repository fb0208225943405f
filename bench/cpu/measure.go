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

// rowResult holds the measurements for one row of the benchmark. In all arrays of two elements, the base comes first.
type rowResult struct {
	row
	cpuSamples         []sample     // CPU times from loading both sides simultaneously
	instructionSamples [][2]float64 // instructions per request of base and candidate; one entry for each start of the proxies
	latency            *latencyComparison
	// dropped is the fraction of subrequests that the candidate skipped. For example, a mirror may drop requests when it falls behind.
	dropped float64
	// memory is the memory use of all processes of each side after the last sample, in bytes.
	memory [2]int64
}

// measure runs the selected rows one at a time, so that the proxies of other rows cannot disturb a measurement.
func measure(ctx context.Context, opts options) ([]rowResult, error) {
	if opts.starts < 1 || opts.pairs < 1 || opts.seconds < 1 {
		return nil, errors.New("-starts, -pairs and -seconds must be at least 1")
	}
	chosen, err := opts.selectedRows()
	if err != nil {
		return nil, err
	}
	results := make([]rowResult, len(chosen))
	for i, r := range chosen {
		results[i].row = r
		for range opts.starts {
			s, err := stage.New()
			if err != nil {
				return nil, err
			}
			measureErr := results[i].startAndMeasure(ctx, s, opts)
			if err := errors.Join(measureErr, s.Close()); err != nil {
				return nil, fmt.Errorf("%s: %w", r.title, err)
			}
		}
	}
	return results, nil
}

func (r *rowResult) startAndMeasure(ctx context.Context, s *stage.Stage, opts options) error {
	sides, err := r.startSides(ctx, s, opts)
	if err != nil {
		return err
	}
	warmUpSteps := r.load.warmUpSteps
	if !opts.countsInstructions(r.row) {
		// A third of the warm-up is enough for a timed run, which has so many requests that late compilation by LuaJIT does not matter.
		warmUpSteps /= 3
	}
	for _, target := range sides {
		// warmUpSteps assumes one hostname. Add one step for each further hostname, because headgate decodes a hostname's routes on first use.
		furtherHosts := target.site.hostCount - 1
		if err := r.load.runSteps(ctx, target, warmUpSteps+furtherHosts); err != nil {
			return fmt.Errorf("warm up the %s: %w", target.name, err)
		}
	}
	if opts.countsInstructions(r.row) {
		return r.addInstructionCounts(ctx, sides)
	}
	if r.site.workers > 1 { // The warm-up above used one connection, and so one worker. Warm up the others with a discarded sample.
		if _, err := measurePair(ctx, r.row, sides); err != nil {
			return err
		}
	}
	if err := r.addCPUSamples(ctx, sides, opts.pairs); err != nil {
		return err
	}
	if err := r.readMemory(ctx, sides); err != nil {
		return err
	}
	if r.key == latencyRow && r.latency == nil && opts.latencyDuration > 0 {
		r.latency, err = measureLatency(ctx, sides, opts.latencyDuration)
	}
	return err
}

func (r *rowResult) readMemory(ctx context.Context, sides [2]side) error {
	for i, target := range sides {
		pids, err := target.proxy.allPIDs(ctx)
		if err != nil {
			return err
		}
		if r.memory[i], err = stage.ProportionalMemory(pids...); err != nil {
			return err
		}
	}
	return nil
}

func (r *rowResult) addInstructionCounts(ctx context.Context, sides [2]side) (err error) {
	var counts [2]float64
	for i, target := range sides {
		if counts[i], err = countInstructions(ctx, r.row, target); err != nil {
			return fmt.Errorf("count the instructions of the %s: %w", target.name, err)
		}
	}
	r.instructionSamples = append(r.instructionSamples, counts)
	return nil
}

func (r *rowResult) addCPUSamples(ctx context.Context, sides [2]side, sampleCount int) error {
	receivedBefore, err := backendRequests(ctx)
	if err != nil {
		return err
	}
	var baseRequests, candidateRequests int
	for range sampleCount {
		s, err := measurePair(ctx, r.row, sides)
		if err != nil {
			return err
		}
		r.cpuSamples = append(r.cpuSamples, s)
		baseRequests += s[baseSide].requests
		candidateRequests += s[candidateSide].requests
	}
	if f := r.site.feature; f == nil || !f.makesSubrequest {
		return nil
	}
	// The backend should have received two requests for each client request: the request itself and its subrequest. The base, a static nginx,
	// never drops a subrequest, so any missing requests were dropped by the candidate.
	receivedAfter, err := backendRequests(ctx)
	expected := 2 * (baseRequests + candidateRequests)
	missing := expected - (receivedAfter - receivedBefore)
	r.dropped = max(r.dropped, float64(missing)/float64(candidateRequests))
	return err
}

func (r row) startSides(ctx context.Context, s *stage.Stage, opts options) (sides [2]side, err error) {
	if err := startBackend(ctx, side{name: "backend", site: r.site, opts: opts, stage: s}); err != nil {
		return sides, err
	}
	for i, start := range []proxyStarter{r.base, r.candidate} {
		sides[i] = side{
			name: []string{"base", "candidate"}[i], address: fmt.Sprint("127.0.0.1:", firstPort+i),
			site: r.site, opts: opts, stage: s, underCallgrind: opts.countsInstructions(r), sent: new(atomic.Int64),
		}
		if sides[i].proxy, err = start(ctx, sides[i]); err != nil {
			return sides, err
		}
	}
	if opts.compareFeatures {
		return sides, nil // The flag -features compares headgate with and without a feature, so the work of the sides differs on purpose.
	}
	return sides, checkSameWork(ctx, r, sides)
}
