// Package stages stops the parts of a process in order, so that each outlives those that use it.
package stages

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
