package edge

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"time"

	"headgate/bench/stage"
)

// Stalls records for how long an nginx worker was blocked, and so could not serve other requests.
type Stalls struct {
	CPUMs float64 `json:"maxCpuMs"` // CPU time of the longest iteration of the event loop
	Turns int     `json:"turns"`    // number of observed iterations
}

// Watch measures the worker's stalls while work runs. Each request to /v1/stalls makes the worker observe its event loop for a time
// window. Two goroutines send such requests, offset by half a window, so that no iteration is missed between two windows.
// If the worker does not respond yet, Watch retries.
func (s *Stalls) Watch(ctx context.Context, g *Gateway, work func() error) error {
	const window, retryDelay = 400 * time.Millisecond, 2 * time.Millisecond
	watchCtx, stopWatching := context.WithCancel(ctx)
	var mu sync.Mutex // guards s
	var watchers sync.WaitGroup
	// The second goroutine starts with half a window, which creates the offset. All later windows have the full length.
	for _, firstWindow := range []time.Duration{window, window / 2} {
		watchers.Go(func() {
			for length := firstWindow; watchCtx.Err() == nil; {
				var seen Stalls
				// Use ctx instead of watchCtx, so that the last window still completes after work has ended.
				if err := g.QueryProxy(ctx, fmt.Sprintf("/v1/stalls?ms=%d", length.Milliseconds()), &seen); err != nil {
					_ = stage.Wait(watchCtx, retryDelay) // The loop condition handles cancellation.
					continue
				}
				mu.Lock()
				s.CPUMs = max(s.CPUMs, seen.CPUMs)
				s.Turns += seen.Turns
				mu.Unlock()
				length = window
			}
		})
	}
	err := work()
	stopWatching()
	watchers.Wait()
	if err == nil && s.Turns == 0 {
		return errors.New("the worker has not reported its stalls")
	}
	return err
}
