package vipd

import (
	"context"
	"errors"
	"sync/atomic"
	"time"

	"headgate/internal/tick"
	"headgate/sync/nginx/luapush"
)

// proxyCheck watches nginx, so that this host can give up its virtual IPs quickly if nginx fails. It has two means. A poll fetches
// nginx's full state, and decides whether nginx is healthy. An echo is a much cheaper ping to one nginx worker. Without echoes, the
// check polls every statePollInterval (30 ms). While echoes succeed, it rarely has to poll.

const (
	// echoInterval equals the interval of the heartbeats to the other hosts, so that one wake-up sends both.
	echoInterval = 50 * time.Millisecond
	// overdueEchoDeduction shortens the timeout of the poll that follows an overdue echo, so that echoes do not slow down the detection of a
	// hang. Suppose that nginx replies at 0 ms, and then hangs:
	//   - Without echoes, the next poll would start at 30 ms.
	//   - With echoes, the next echo is sent at 50 ms, and is overdue at 100 ms. Only then does the poll start.
	//
	// The deduction is the difference, 70 ms.
	overdueEchoDeduction = 2*echoInterval - statePollInterval
	// maxStatePollInterval is how often the state is polled while echoes succeed. A poll costs as much as twenty echoes.
	maxStatePollInterval = 5 * time.Second
)

// echoer is a connection for echoes. luapush.Echo implements it.
type echoer interface {
	Ping() error
	AwaitReply() error
	Close()
}

// echoSession is a series of echoes to one worker. A failed echo does not make nginx unhealthy, because other workers may still serve.
// It only triggers a poll of the full state.
type echoSession struct {
	conn          echoer
	unanswered    atomic.Bool   // the last echo has had no reply yet
	endAfterReply atomic.Bool   // end the session after the next reply
	ended         chan struct{} // closed when readReplies has returned
}

// runEchoSession sends echoes until the state must be polled again. That is the case if the worker closes the connection or replies
// late, if this host must stop serving for another reason, or after maxStatePollInterval.
// The caller must call end on the result, which is nil if no session was started.
func (p *proxyCheck) runEchoSession(ctx context.Context) *echoSession {
	// Echoes are disabled, or an earlier session has found that this version of nginx's Lua code (p.luaBuild) does not support them.
	if p.dialEcho == nil || p.buildWithoutEcho == p.luaBuild {
		return nil
	}
	conn, err := p.dialEcho(ctx)
	if err != nil {
		return nil // The next poll will report the cause.
	}
	ctx, stop := context.WithCancelCause(ctx)
	defer stop(nil)
	e := &echoSession{conn: conn, ended: make(chan struct{})}
	e.unanswered.Store(true) // Opening the connection counts as the first echo.
	go func() {
		cause := e.readReplies()
		stop(cause)
	}()
	sentAt := time.Now()
	// The first echo after pollAt is the last of the session. Echoes are sent at multiples of echoInterval, so one falls exactly on the next
	// multiple of maxStatePollInterval. tick.Until returns the time until then. That echo should be the last. Its timer may fire a little
	// early, so pollAt lies half an echo interval before it.
	pollAt := time.Now().Add(tick.Until(maxStatePollInterval) - echoInterval/2)
	// The callback runs every echoInterval, until stop ends the session. If the timer cannot be created, the caller falls back to polling.
	_ = p.every(ctx, echoInterval, func() {
		now := time.Now()
		unanswered := e.unanswered.Load()
		switch {
		case unanswered && now.Sub(sentAt) < echoInterval*9/10: // The reply is not overdue yet. 9/10 allows for timer jitter.
		case unanswered || p.relay.lost() || p.veto() != "":
			// The reply is late, the stream process (the relay) is gone, or veto gives another reason why the host must not serve.
			stop(nil)
		default:
			sentAt = now
			// Send the next echo. It is the session's last if the regular poll is due, or if the last poll found new workers, because more may be
			// starting. The session then ends as soon as the reply arrives. So the poll follows without a gap in which a hang would go unnoticed.
			e.endAfterReply.Store(p.workersChanged || now.After(pollAt))
			e.unanswered.Store(true)
			_ = conn.Ping() // readReplies notices a broken connection.
		}
	})
	if errors.Is(context.Cause(ctx), luapush.ErrNoEcho) {
		p.buildWithoutEcho = p.luaBuild
	}
	return e
}

// readReplies records replies until the session's last reply, or until the connection fails.
func (e *echoSession) readReplies() error {
	defer close(e.ended)
	for {
		err := e.conn.AwaitReply()
		last := e.endAfterReply.Load() // Read this first. After the next line, the timer may send another echo and set it for that one.
		e.unanswered.Store(false)
		if err != nil || last {
			return err
		}
	}
}

// overdue reports whether an echo is unanswered while the connection is still open. e may be nil.
func (e *echoSession) overdue() bool { return e != nil && e.unanswered.Load() }

// end closes the connection. e may be nil.
func (e *echoSession) end() {
	if e != nil {
		e.conn.Close()
		<-e.ended
	}
}
