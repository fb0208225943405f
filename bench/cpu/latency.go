package main

import (
	"context"
	"fmt"
	"time"

	headload "headgate/bench/load"
	"headgate/bench/stage"
)

// fixedRate is far below what a core serves, so that latency is the proxy's and not the queue's.
const fixedRate = 1500

// latency compares two sides at a fixed rate, counted from when a request was due.
type latency struct{ base, candidate *headload.Segment }

// atFixedRate loads both sides at the same time, each at the same rate.
func atFixedRate(ctx context.Context, sides [2]side, d time.Duration) (*latency, error) {
	var generators [2]*headload.Generator
	for i, a := range sides {
		generators[i] = headload.Start(ctx, headload.Config{
			Address: a.address, Rate: fixedRate, URL: func(int64) string { return "http://" + a.site.host(0) + "/" },
		})
	}
	err := stage.Wait(ctx, d)
	l := &latency{base: generators[0].Stop(), candidate: generators[1].Stop()}
	if err != nil {
		return nil, err //nolint:wrapcheck // Ctrl-C
	}
	for _, s := range []*headload.Segment{l.base, l.candidate} {
		if s.Failed > 0 {
			return nil, fmt.Errorf("%d of %d requests failed: %s", s.Failed, s.Requests, s.First)
		}
	}
	return l, nil
}

// at gives a percentile of both sides and their ratio.
func (l *latency) at(q float64) (base, candidate time.Duration, ratio float64) {
	base, candidate = l.base.Latency(q), l.candidate.Latency(q)
	if base > 0 {
		ratio = float64(candidate) / float64(base)
	}
	return base, candidate, ratio
}
