// Package shutdown stops the goroutines of a process in a defined order. The goroutines are grouped into stages, each with its own
// context. A stage is cancelled only after all goroutines of the previous stage have returned.
package shutdown

import (
	"context"
	"sync"

	"golang.org/x/sync/errgroup"
)

// StartStage runs each task in g with the stage's context. When all tasks have returned, it calls cancelNextStage.
// As usual for an errgroup, an error of any task cancels the group's context.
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
