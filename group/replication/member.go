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

// member is another host. It has goroutines of its own, so that a slow one delays no other.
type member struct {
	name string
	stop func()
	// messages has room for those of a second, so that a host that stalls for a moment misses none.
	messages chan []byte
	// These are signals of capacity 1: the member lacks records of this host; this host lacks records of the member; the member has spoken.
	missed, behind, back chan struct{}

	origin           string
	heard            time.Time
	pushErr, pullErr error
}

// startMember assumes that each side lacks records of the other.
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

func (m *member) trouble() string {
	for _, err := range []error{m.pushErr, m.pullErr} {
		if err != nil {
			return err.Error()
		}
	}
	return ""
}

// push sends messages until ctx ends. After a failure it sends none until the member has been told that it has missed some.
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
		} else if q.Head.Missed = true; !retry.SleepOrWake(ctx, pause, m.back) {
			return
		}
		for pause > 0 && len(m.messages) > 0 {
			<-m.messages // its rates are stale
		}
		_, err := group.Ask[answer](ctx, r.cfg.Channel, m.name, q)
		pause = r.note(m, &m.pushErr, err, pause, len(q.Body))
	}
}

// pull reads all quotas and keys of the member whenever this host is behind, one page in each round.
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
			cursor, early = "", m.behind // it says so when it is upgraded
		}
		if !retry.SleepOrWake(ctx, cmp.Or(pause, r.round()), early) {
			return
		}
	}
}

// pullPage leaves out the counts that other members give themselves. Those of hosts that are gone come from everybody.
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
		if err := r.cfg.Proxy.PutRecords(ctx, a.Body, 2); err != nil {
			return "", fmt.Errorf("the proxy of this host does not take its counts: %w", err)
		}
	}
	return a.Head.Next, nil
}

// note counts a message, keeps its error, and returns the pause before the next one.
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
