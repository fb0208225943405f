package replication

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"sync"
	"time"

	"headgate/group"
	"headgate/group/gossip"
	"headgate/internal/retry"
	"headgate/internal/wakeup"
)

// member is the replication state for one other host of the group.
//
// Each member has two goroutines of its own, so that a slow host does not delay the others. push sends it this host's new records, and pull
// fetches the member's full state after this host has missed something.
type member struct {
	name string
	stop func()
	// outbox buffers one second of messages, so that a host that stalls briefly misses none.
	outbox chan []byte
	// These channels are wake-up signals with capacity 1:
	//   - mustTellMissed: the member has missed records of this host, and must be told so.
	//   - pullNeeded: this host has missed records of the member, and must fetch them.
	//   - reachable: the member has contacted this host, so a failed push can be retried immediately.
	mustTellMissed, pullNeeded, reachable chan struct{}

	origin           string // the ID with which the member's proxy tags its quota counts; "" until the first pull
	lastRecordsAt    time.Time
	pushErr, pullErr error
}

// startMember starts the goroutines for a new member. Both hosts may have missed records, so this host pulls at once, and tells the member
// to pull too.
func (r *Replicator) startMember(ctx context.Context, running *sync.WaitGroup, name string) *member {
	const maxMessagesPerSecond = time.Second / shortestRound
	m := &member{
		name: name, outbox: make(chan []byte, maxMessagesPerSecond),
		mustTellMissed: make(chan struct{}, 1), pullNeeded: make(chan struct{}, 1), reachable: make(chan struct{}, 1),
	}
	ctx, m.stop = context.WithCancel(ctx)
	wakeup.Send(m.mustTellMissed)
	wakeup.Send(m.pullNeeded)
	running.Go(func() { r.push(ctx, m) })
	running.Go(func() { r.pull(ctx, m) })
	return m
}

func (m *member) errorText() string {
	for _, err := range []error{m.pushErr, m.pullErr} {
		if err != nil {
			return err.Error()
		}
	}
	return ""
}

// A failed message is not resent. Instead, push sends a message with the flag Missed, which makes the member pull the current state. It
// retries that notice with backoff, and goes back to the queued messages once the notice is delivered.
func (r *Replicator) push(ctx context.Context, m *member) {
	var backoff time.Duration
	for {
		req := group.Message[request]{Head: request{From: r.cfg.Host}}
		if backoff == 0 {
			select {
			case <-ctx.Done():
				return
			case req.Body = <-m.outbox:
			case <-m.mustTellMissed:
				req.Head.Missed = true
			}
		} else {
			req.Head.Missed = true
			if !retry.SleepOrWake(ctx, backoff, m.reachable) {
				return
			}
			for len(m.outbox) > 0 {
				<-m.outbox // discard: the rate limit usage in this message is stale by now
			}
		}
		_, err := group.SendMessage[response](ctx, r.cfg.Channel, m.name, req)
		backoff = r.noteResult(m, &m.pushErr, err, backoff, len(req.Body))
	}
}

func (r *Replicator) pull(ctx context.Context, m *member) {
	var backoff time.Duration
	cursor := ""
	for {
		if cursor == "" && backoff == 0 {
			select {
			case <-ctx.Done():
				return
			case <-m.pullNeeded:
			}
		}
		next, err := r.pullPage(ctx, m, cursor)
		backoff = r.noteResult(m, &m.pullErr, err, backoff, 0)

		var wakeEarly chan struct{} // ends the pause below early; nil if nothing should
		if err == nil {
			cursor = next
		} else if errors.Is(err, gossip.ErrOlderRelease) {
			cursor = ""
			// After an upgrade, the member sends a Missed notice, which signals pullNeeded. Let that signal end the backoff.
			wakeEarly = m.pullNeeded
		}
		pause := cmp.Or(backoff, r.roundInterval())
		if !retry.SleepOrWake(ctx, pause, wakeEarly) {
			return
		}
	}
}

// pullPage copies one page of the member's records to the local proxy.
//
// Suppose that host a pulls from host b, which also holds the counts of host c. Normally a gets those from c directly, so it asks b to skip
// c's origin. But if c is unreachable or has left the group, a needs b's copy of c's counts.
func (r *Replicator) pullPage(ctx context.Context, m *member, cursor string) (next string, err error) {
	req := request{From: r.cfg.Host, List: true, Cursor: cursor}
	r.mu.Lock()
	for _, other := range r.members {
		canPullDirectly := other.origin != "" && other.pullErr == nil
		if other != m && canPullDirectly {
			req.Skip = append(req.Skip, other.origin)
		}
	}
	r.mu.Unlock()
	resp, err := group.SendMessage[response](ctx, r.cfg.Channel, m.name, group.Message[request]{Head: req})
	if err != nil {
		return "", err
	}
	r.mu.Lock()
	m.origin = resp.Head.Origin
	r.mu.Unlock()
	if len(resp.Body) > 0 {
		const hostsSharingCounts = 2 // this host and the member
		if err := r.cfg.Proxy.PutRecords(ctx, resp.Body, hostsSharingCounts); err != nil {
			return "", fmt.Errorf("the proxy of this host does not accept that host's counters: %w", err)
		}
	}
	return resp.Head.Next, nil
}

func (r *Replicator) noteResult(m *member, lastErr *error, err error, backoff time.Duration, sentBytes int) time.Duration {
	r.mu.Lock()
	defer r.mu.Unlock()
	if err == nil {
		*lastErr = nil
		r.stats.SentMessages++
		r.stats.SentBytes += uint64(sentBytes)
		return 0
	}
	if *lastErr == nil {
		r.cfg.Log.Debug("counts are not exchanged with a host", "host", m.name, "err", err)
	}
	*lastErr = err
	r.stats.FailedMessages++
	return group.Backoff(backoff, err)
}
