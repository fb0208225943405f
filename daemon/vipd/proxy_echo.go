package vipd

import (
	"context"
	"errors"
	"sync/atomic"
	"time"

	"headgate/internal/tick"
	"headgate/sync/nginx/luapush"
)

const (
	// echoEvery is the time between two echoes. It is that of the heartbeats, so that one wake-up sends both.
	echoEvery = 50 * time.Millisecond
	// echoLead is the part of the timeout that has passed when an echo is overdue. A hung proxy is then noticed as soon after its last answer as
	// with polls of the state: checkEvery and the timeout.
	echoLead = 2*echoEvery - checkEvery
	// stateEvery is the longest time between two polls of the state. Each costs as much as twenty echoes.
	stateEvery = 5 * time.Second
)

// echoer is a luapush.Echo.
type echoer interface {
	Ask() error
	Await() error
	Close()
}

// echoes is the exchange with one worker. It never makes the proxy count as unready, because another worker may serve. It only ends the pause
// between two polls of the state.
type echoes struct {
	conn       echoer
	unanswered atomic.Bool
	last       atomic.Bool   // the next answer ends the exchange
	ended      chan struct{} // closed when the reader has ended
}

// followEchoes returns once the state must be polled again: the worker has closed the connection or is late, this host must not serve, or
// stateEvery has passed. The caller ends the result, which is nil if there was no exchange.
func (p *proxyCheck) followEchoes(ctx context.Context) *echoes {
	if p.echo == nil || p.echoFails == p.luaBuild {
		return nil
	}
	conn, err := p.echo(ctx)
	if err != nil {
		return nil // the next poll finds out why
	}
	ctx, stop := context.WithCancelCause(ctx)
	defer stop(nil)
	e := &echoes{conn: conn, ended: make(chan struct{})}
	e.unanswered.Store(true) // opening is the first question
	go func() { stop(e.read()) }()
	asked := time.Now()
	until := time.Now().Add(tick.Until(stateEvery) - echoEvery/2)
	_ = p.every(ctx, echoEvery, func() { // without a timer, the state is polled
		now := time.Now()
		switch unanswered := e.unanswered.Load(); {
		case unanswered && now.Sub(asked) < echoEvery*9/10: // it was not sent at the previous tick
		case unanswered || p.relay.lost() || p.veto() != "":
			stop(nil)
		default:
			asked = now
			// The state is polled right after an answer, or a hang that begins between the two would be noticed later.
			e.last.Store(p.newWorkers || now.After(until))
			e.unanswered.Store(true)
			_ = conn.Ask() // the reader sees the end of the connection
		}
	})
	if errors.Is(context.Cause(ctx), luapush.ErrNoEcho) {
		p.echoFails = p.luaBuild
	}
	return e
}

// read notes the answers until the last one, or until the connection ends, and returns why it did.
func (e *echoes) read() error {
	defer close(e.ended)
	for {
		err := e.conn.Await()
		last := e.last.Load() // before the next question may be asked
		e.unanswered.Store(false)
		if err != nil || last {
			return err
		}
	}
}

// overdue reports whether the worker has neither answered the last question nor closed the connection. e may be nil.
func (e *echoes) overdue() bool { return e != nil && e.unanswered.Load() }

// end closes the connection. e may be nil.
func (e *echoes) end() {
	if e != nil {
		e.conn.Close()
		<-e.ended
	}
}
