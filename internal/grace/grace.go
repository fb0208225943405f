// Package grace gives cleanup work a grace period after shutdown begins, for example to release a Kubernetes Lease.
package grace

import (
	"context"
	"time"
)

// After returns a context that keeps the values of parent, but outlives it by period.
// If parent is already cancelled, the period starts now.
func After(parent context.Context, period time.Duration) (context.Context, context.CancelFunc) {
	extended, cancel := context.WithCancel(context.WithoutCancel(parent))
	unregister := context.AfterFunc(parent, func() {
		select {
		case <-time.After(period):
			cancel()
		case <-extended.Done():
		}
	})
	return extended, func() {
		unregister()
		cancel()
	}
}
