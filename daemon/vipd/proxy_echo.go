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
	// overdueEchoDeduction is deducted from the next poll's timeout if an echo is overdue. That poll starts two echo intervals (100 ms)
	// after the last reply: one until the next echo is sent, and one until it is overdue.
	// With polling alone, it would have started after 30 ms.
	// Deducting the difference detects a hung nginx equally fast in both cases.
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
	unanswered    atomic.Bool
	endAfterReply atomic.Bool   // end the session after the next reply
	ended         chan struct{} // closed when readReplies has returned
}

// runEchoSession sends echoes until the state must be polled again. That is the case if the worker closes the connection or replies
// late, if this host must stop serving for another reason, or after maxStatePollInterval.
// The caller must call end on the result, which is nil if no session was started.
func (p *proxyCheck) runEchoSession(ctx context.Context) *echoSession {
	// Echoes are disabled, or the running version of nginx's Lua code is known not to support them.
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
	// tick.Until returns the time until the next multiple of the interval, at which the process's other timers also wake it up.
	// pollAt is half an echo interval earlier, so that the echo at that wake-up is reliably the first one after pollAt.
	pollAt := time.Now().Add(tick.Until(maxStatePollInterval) - echoInterval/2)
	_ = p.every(ctx, echoInterval, func() { // If the timer fails, the caller falls back to polling.
		now := time.Now()
		unanswered := e.unanswered.Load()
		switch {
		case unanswered && now.Sub(sentAt) < echoInterval*9/10: // The worker has not had a full interval yet; allow for timer jitter.
		case unanswered || p.relay.lost() || p.veto() != "":
			// The reply is late, the TCP and UDP proxy (the relay) is gone, or veto gives another reason why the host must not serve.
			stop(nil)
		default:
			sentAt = now
			// A poll is due after pollAt, or if the last poll found new workers, because more may be starting. Send one more echo, and
			// poll right after its reply. If the poll came an interval after a reply, a hang in between would be detected late.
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
		last := e.endAfterReply.Load() // Read this first, because the next line allows another echo.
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
