// Package shutdown orders the shutdown of a process such as the VIP process. Goroutines run in stages, and a stage is stopped only after
// the stages that depend on it have finished.
package shutdown

import (
	"context"
	"sync"

	"golang.org/x/sync/errgroup"
)

// Go runs functions on g until ctx ends, and calls next when all have returned. next cancels the following stage. An error of one function
// ends the context of g.
func Go(ctx context.Context, g *errgroup.Group, next func(), runs ...func(context.Context) error) {
	var left sync.WaitGroup
	left.Add(len(runs))
	for _, run := range runs {
		g.Go(func() error {
			defer left.Done()
			return run(ctx)
		})
	}
	g.Go(func() error {
		left.Wait()
		next()
		return nil
	})
}
