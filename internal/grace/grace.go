// Package grace gives cleanup work a limited time after a stop, for example to release a Lease.
package grace

import (
	"context"
	"time"
)

// After returns a context with the values of stop, which ends when the period has passed since the end of stop. If stop has already
// ended, the period begins now.
func After(stop context.Context, period time.Duration) (context.Context, context.CancelFunc) {
	longer, cancel := context.WithCancel(context.WithoutCancel(stop))
	unregister := context.AfterFunc(stop, func() {
		select {
		case <-time.After(period):
			cancel()
		case <-longer.Done():
		}
	})
	return longer, func() {
		unregister()
		cancel()
	}
}
