package component

import (
	"cmp"
	"context"
	"fmt"
	"log/slog"
	"net"
	"sync/atomic"
	"time"

	"headgate/internal/tick"
)

// retryInterval is the pause before a failed task starts again. A start is cheap, so the pause does not grow.
const retryInterval = 2 * time.Second

// supervisor runs one Task and restarts it after a failure. A Task is background work of a daemon component. It has two optional
// functions: Start acquires resources, such as a port, and Run does the work until the context ends.
type supervisor struct {
	task      Task
	component string
	stage     Stage // the step of the daemon's shutdown in which the task is stopped
	log       *slog.Logger
	failure   atomic.Pointer[string] // nil while the task works
}

// start calls the task's Start once, and records the outcome in s.failure.
func (s *supervisor) start(ctx context.Context) {
	if s.task.Start != nil {
		if err := s.task.Start(ctx); err != nil {
			s.fail(err)
			return
		}
	}
	previousFailure := s.failure.Swap(nil)
	if previousFailure != nil {
		s.log.Info("the component has started after a failure")
	}
}

// fail records an error. An error that repeats is logged only once.
func (s *supervisor) fail(err error) {
	message := err.Error()
	previous := s.failure.Swap(&message)
	if previous == nil || *previous != message {
		s.log.Error("the component has failed and is being retried", "err", err)
	}
}

// run calls the task's Run, and restarts the task after each failure. start must have been called once before. run returns when the
// task has finished or ctx has ended.
func (s *supervisor) run(ctx context.Context) {
	for {
		if s.failure.Load() == nil { // the last start has succeeded
			if s.task.Run == nil {
				return
			}
			err := s.task.Run(ctx)
			if err == nil || ctx.Err() != nil {
				return
			}
			s.fail(err)
		}
		select {
		case <-ctx.Done():
			return
		case <-tick.After(retryInterval):
			s.start(ctx)
		}
	}
}

// TCPServer describes a component's TCP port.
type TCPServer struct {
	// Key is the configuration key that sets Address, for error messages. Example: "webhook.listen".
	Key     string
	Address string
	// Process names what to restart after a change of Key. The default is "the daemon".
	Process string
	// Options can set socket options.
	Options net.ListenConfig
	// Serve handles connections until ctx ends.
	Serve func(context.Context, net.Listener) error
}

// Task returns a task that opens the port and serves it.
func (s TCPServer) Task() Task {
	var listener net.Listener
	return Task{
		Start: func(ctx context.Context) (err error) {
			if listener, err = s.Options.Listen(ctx, "tcp", s.Address); err != nil {
				process := cmp.Or(s.Process, "the daemon")
				return fmt.Errorf("%w; free the port, or set %s to a free address of this host and restart %s", err, s.Key, process)
			}
			return nil
		},
		Run: func(ctx context.Context) error {
			defer listener.Close()
			return s.Serve(ctx, listener)
		},
	}
}
