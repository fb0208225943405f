package vipd

import (
	"context"
	"os"
	"sync/atomic"
	"time"

	"headgate/internal/tick"
	"headgate/sync/assemble"
	"headgate/sync/stream/relay"
)

// relayFailures is the number of failed checks in a row after which systemd's restart of the stream process has not helped.
const relayFailures = 3

// relayCheck notices that the stream process is gone while there are streams for it. One that has never answered does not count:
// a host on which it cannot start must still be able to serve HTTP.
type relayCheck struct {
	answered bool
	failures atomic.Int64
}

func (r *relayCheck) lost() bool { return r.failures.Load() >= relayFailures }

func (r *relayCheck) run(ctx context.Context, paths assemble.Paths) {
	for {
		next := tick.After(time.Second) // a ping that times out takes longer
		r.look(ctx, paths)
		select {
		case <-ctx.Done():
			return
		case <-next:
		}
	}
}

func (r *relayCheck) look(ctx context.Context, paths assemble.Paths) {
	switch _, err := os.Stat(paths.Streams); {
	case err != nil:
		r.failures.Store(0)
	case relay.Ping(ctx, paths.ProxyDir) == nil:
		r.answered = true
		r.failures.Store(0)
	case r.answered:
		r.failures.Add(1)
	}
}
