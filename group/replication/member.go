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

// member is the replication state for one other host of the group. The hosts exchange records, such as the usage of rate limits and
// quotas.
// Each member has its own push and pull goroutines, so that a slow host does not delay the others.
type member struct {
	name string
	stop func()
	// outbox buffers one second of messages, so that a host that stalls briefly misses none.
	messages chan []byte
	// These channels are wake-up signals with capacity 1:
	//   - recordsMissed: the member has missed records of this host, and must be told so.
	//   - pullNeeded: this host has missed records of the member, and must fetch them.
	//   - reachable: the member has contacted this host, so a failed push can be retried immediately.
	missed, behind, back chan struct{}

	origin           string    // the ID under which the member's proxy counts quotas
	heard            time.Time // when the member last sent records
	pushErr, pullErr error
}

// startMember starts the goroutines for a new member. Both hosts may have missed records, so both begin with a full pull.
func (r *Replicator) startMember(ctx context.Context, running *sync.WaitGroup, name string) *member {
	m := &member{
		name: name, messages: make(chan []byte, time.Second/shortestRound),
		missed: make(chan struct{}, 1), behind: make(chan struct{}, 1), back: make(chan struct{}, 1),
	}
	ctx, m.stop = context.WithCancel(ctx)
	wakeup.Send(m.missed)
	wakeup.Send(m.behind)
	running.Go(func() { r.push(ctx, m) })
	running.Go(func() { r.pull(ctx, m) })
	return m
}

// errorText returns the text of the current push or pull error, or "" if there is none.
func (m *member) trouble() string {
	for _, err := range []error{m.pushErr, m.pullErr} {
		if err != nil {
			return err.Error()
		}
	}
	return ""
}

// push sends the queued messages to the member until ctx ends. A failed message is not resent. Instead, push retries a Missed notice
// with backoff, and resumes once the notice is delivered. The notice makes the member pull the current state.
func (r *Replicator) push(ctx context.Context, m *member) {
	var pause time.Duration
	for {
		q := group.Message[question]{Head: question{From: r.cfg.Host}}
		if pause == 0 {
			select {
			case <-ctx.Done():
				return
			case q.Body = <-m.messages:
			case <-m.missed:
				q.Head.Missed = true
			}
		} else {
			q.Head.Missed = true
			if !retry.SleepOrWake(ctx, pause, m.back) {
				return
			}
		}
		for pause > 0 && len(m.messages) > 0 {
			<-m.messages // discard: the rate limit usage in this message is stale by now
		}
		_, err := group.Ask[answer](ctx, r.cfg.Channel, m.name, q)
		pause = r.note(m, &m.pushErr, err, pause, len(q.Body))
	}
}

// pull fetches all quota counts and TLS ticket keys of the member whenever pullNeeded is signalled. It fetches one page per round,
// which is the interval between two messages.
func (r *Replicator) pull(ctx context.Context, m *member) {
	var pause time.Duration
	for cursor := ""; ; {
		if cursor == "" && pause == 0 {
			select {
			case <-ctx.Done():
				return
			case <-m.behind:
			}
		}
		next, err := r.pullPage(ctx, m, cursor)
		pause = r.note(m, &m.pullErr, err, pause, 0)
		var early chan struct{}
		if err == nil {
			cursor = next
		} else if errors.Is(err, gossip.ErrOlderRelease) {
			cursor, early = "", m.behind // after its upgrade, the member sends a Missed notice, which ends the backoff
		}
		if !retry.SleepOrWake(ctx, cmp.Or(pause, r.round()), early) {
			return
		}
	}
}

// pullPage copies one page of the member's records to the local proxy. It skips the counts that originate from other reachable
// members, because this host pulls them directly. The counts of departed hosts are therefore fetched from every member.
func (r *Replicator) pullPage(ctx context.Context, m *member, cursor string) (next string, err error) {
	q := question{From: r.cfg.Host, List: true, Cursor: cursor}
	r.mu.Lock()
	for _, other := range r.others {
		if other != m && other.origin != "" && other.pullErr == nil {
			q.Skip = append(q.Skip, other.origin)
		}
	}
	r.mu.Unlock()
	a, err := group.Ask[answer](ctx, r.cfg.Channel, m.name, group.Message[question]{Head: q})
	if err != nil {
		return "", err
	}
	r.mu.Lock()
	m.origin = a.Head.Origin
	r.mu.Unlock()
	if len(a.Body) > 0 {
		if err := r.cfg.Proxy.PutRecords(ctx, a.Body, 2); err != nil { // 2 hosts share the counts: this host and the member
			return "", fmt.Errorf("the proxy of this host does not take its counts: %w", err)
		}
	}
	return a.Head.Next, nil
}

// recordResult updates the statistics after a request, and stores err in *lastErr. It returns the next backoff, which is 0 after a
// success.
func (r *Replicator) note(m *member, last *error, err error, pause time.Duration, bytes int) time.Duration {
	r.mu.Lock()
	defer r.mu.Unlock()
	if err == nil {
		*last = nil
		r.counts.SentMessages++
		r.counts.SentBytes += uint64(bytes)
		return 0
	}
	if *last == nil {
		r.cfg.Log.Debug("counts are not exchanged with a host", "host", m.name, "err", err)
	}
	*last = err
	r.counts.FailedMessages++
	return group.Backoff(pause, err)
}
