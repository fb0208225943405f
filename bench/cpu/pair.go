package main

import (
	"context"
	"errors"
	"fmt"
	"time"

	"golang.org/x/sync/errgroup"

	"headgate/bench/stage"
)

// sample is one pair: the costs of base and candidate.
type sample [2]cost

// cost is what one side's requests (or handshakes) cost.
type cost struct {
	served
	cpu time.Duration // of a request
}

// errStarved is of a pair in which a side was not served at all: other work had the cores.
var errStarved = errors.New("no request was served")

// pair loads both sides at the same time; one that says nothing is repeated, for a while.
func pair(ctx context.Context, r row, sides [2]side) (sample, error) {
	const tries = 5
	for n := 1; ; n++ {
		s, err := loadBoth(ctx, r, sides)
		if n == tries || !errors.Is(err, errStarved) {
			return s, err
		}
	}
}

func loadBoth(ctx context.Context, r row, sides [2]side) (s sample, err error) {
	g, both := errgroup.WithContext(ctx)
	for i, a := range sides {
		g.Go(func() (err error) {
			if s[i], err = costOf(both, r.load, a); err != nil {
				return fmt.Errorf("%s: %w", a.name, err)
			}
			return nil
		})
	}
	err = g.Wait()
	return s, err
}

func costOf(ctx context.Context, l load, a side) (cost, error) {
	pid, err := a.worker.pid(ctx)
	if err != nil {
		return cost{}, err
	}
	core, _, err := stage.Cores()
	if err != nil {
		return cost{}, err
	}
	if err := stage.Pin(pid, core); err != nil {
		return cost{}, err
	}
	before, err := stage.ProcessCPU(pid)
	if err != nil {
		return cost{}, err
	}
	s, err := l.during(ctx, a, time.Duration(a.plan.seconds)*time.Second)
	if err != nil {
		return cost{}, err
	}
	after, err := stage.ProcessCPU(pid)
	if err != nil {
		return cost{}, err
	}
	switch same, err := a.worker.pid(ctx); {
	case err != nil:
		return cost{}, err
	case same != pid:
		return cost{}, fmt.Errorf("worker %d was replaced by %d while it was measured", pid, same)
	case s.requests == 0:
		return cost{}, errStarved
	}
	return cost{s, (after - before) / time.Duration(s.requests)}, nil
}
