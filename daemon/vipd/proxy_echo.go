package vipd

import (
	"context"
	"sync/atomic"
	"time"

	"headgate/internal/tick"
)

// Without echoes, the check polls every statePollInterval (30 ms). With echoes, it alternates between one poll and a session of echoes,
// which lasts for up to 5 s.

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
	waitingPollInterval  = 250 * time.Millisecond
)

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

// The caller must call end on the result, which is nil if no session was started.
func (check *proxyCheck) runEchoSession(ctx context.Context) *echoSession {
	if echoesAreDisabled := check.dialEcho == nil; echoesAreDisabled {
		return nil
	}
	conn, err := check.dialEcho(ctx)
	if err != nil {
		return nil // The next poll will report the cause.
	}
	ctx, stop := context.WithCancel(ctx)
	defer stop()
	session := &echoSession{conn: conn, ended: make(chan struct{})}
	session.unanswered.Store(true) // Opening the connection counts as the first echo.
	go func() {
		session.readReplies()
		stop()
	}()
	sentAt := time.Now()
	// Regular polls are aligned to the clock, for example at 12:00:05 and 12:00:10. The echo that is sent at that moment is the session's
	// last. Its timer may fire a little early, so leave a margin of half an echo interval.
	interval := maxStatePollInterval
	if check.awaitsChange {
		interval = waitingPollInterval
	}
	nextPollAt := time.Now().Add(tick.Until(interval))
	lastEchoFrom := nextPollAt.Add(-echoInterval / 2)
	// If the timer cannot be created, the caller falls back to polling.
	_ = check.every(ctx, echoInterval, func() {
		now := time.Now()
		unanswered := session.unanswered.Load()
		const replyTimeout = echoInterval * 9 / 10 // a little less than one interval, because the timer may fire early
		switch {
		case unanswered && now.Sub(sentAt) < replyTimeout:
		case unanswered || check.streamProcess.lost() || check.veto() != "":
			stop()
		default:
			sentAt = now
			// If a poll is due, end the session only after the reply, so that a hang cannot go unnoticed in between. A poll is also due if
			// the previous poll has found new workers, because more workers may be starting.
			isPollDue := check.workersChanged || now.After(lastEchoFrom)
			session.endAfterReply.Store(isPollDue)
			session.unanswered.Store(true)
			_ = conn.Ping() // readReplies notices a broken connection.
		}
	})
	return session
}

func (session *echoSession) readReplies() {
	defer close(session.ended)
	for {
		err := session.conn.AwaitReply()
		last := session.endAfterReply.Load() // Read this first. After the next line, the timer may send another echo and set it for that one.
		session.unanswered.Store(false)
		if err != nil || last {
			return
		}
	}
}

// The session may be nil.
func (session *echoSession) overdue() bool { return session != nil && session.unanswered.Load() }

// The session may be nil.
func (session *echoSession) end() {
	if session != nil {
		session.conn.Close()
		<-session.ended
	}
}
