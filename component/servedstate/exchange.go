package servedstate

import (
	"context"
	"errors"
	"maps"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"headgate/group"
	"headgate/group/gossip"
	"headgate/internal/tick"
	"headgate/vip/served"
)

// The gateway hosts of a group exchange reports about the Kubernetes objects that they serve, so that each can tell whether it lags
// behind the others (its partners). This file sends and receives these reports.
const (
	topic gossip.Topic = "served"
	// A host sends its report within sendInterval of a change. It repeats an unchanged report after repeatInterval, which keeps the
	// hosts' shared logical clock in step.
	sendInterval   = time.Second
	repeatInterval = 30 * time.Second
	// membersInterval is how often a host that has nothing to send looks for new members.
	membersInterval = 5 * time.Second
	askTimeout      = 2 * time.Second
	// checkAttempts is how often a starting host tries an unresponsive partner. After that, it may take virtual IPs without a comparison.
	checkAttempts = 3
)

// message is both the request and the response.
type message struct {
	From   string        `json:"from"`
	Clock  time.Duration `json:"clock"`
	Report served.Report `json:"report"`
}

// link is the state of the exchange with one partner. The goroutine that has set busy owns the other fields.
type link struct {
	busy     atomic.Bool
	sent     served.Report
	sentAt   time.Time
	failures int
	pause    time.Duration
	retryAt  time.Time
}

func (k *Keeper) message() (m group.Message[message]) {
	k.with(func(t *served.Tracker, now time.Time) {
		m.Head = message{From: k.host.Name, Clock: t.Clock(now), Report: t.Report()}
	})
	return m
}

func (k *Keeper) hear(m message) {
	k.with(func(t *served.Tracker, now time.Time) {
		if !slices.Contains(k.members, m.From) {
			k.members = append(slices.Clip(k.members), m.From)
			t.SetMembers(k.members, k.expected)
		}
		t.Hear(now, m.From, m.Clock, m.Report)
	})
}

func (k *Keeper) respond(_ context.Context, request group.Message[message]) group.Message[message] {
	k.hear(request.Head)
	return k.message()
}

// exchange sends this host's report to its partners until ctx ends. A partner that hangs does not delay the others.
func (k *Keeper) exchange(ctx context.Context) error {
	var sending sync.WaitGroup
	defer sending.Wait()
	links := map[string]*link{}
	var listedAt time.Time
	for {
		if k.host.InGroup() && (len(links) < k.expected || time.Since(listedAt) >= membersInterval) {
			listedAt = time.Now()
			k.updateMembers(ctx, links)
		}
		for name, l := range links {
			if l.busy.CompareAndSwap(false, true) {
				sending.Go(func() { k.send(ctx, name, l) })
			}
		}
		select {
		case <-ctx.Done():
			return nil
		case <-tick.After(sendInterval):
		}
	}
}

func (k *Keeper) updateMembers(ctx context.Context, links map[string]*link) {
	ctx, cancel := context.WithTimeout(ctx, askTimeout)
	defer cancel()
	names, err := k.host.Channel(topic).Members(ctx)
	maps.DeleteFunc(links, func(name string, _ *link) bool { return !slices.Contains(names, name) })
	if err != nil {
		return // the local process that knows the members is down, so do not conclude that they are gone
	}
	for _, name := range names {
		if links[name] == nil {
			links[name] = &link{}
		}
	}
	k.with(func(t *served.Tracker, _ time.Time) {
		k.members = names
		t.SetMembers(names, k.expected)
		if k.expected == 0 && len(names) == 0 {
			t.SkipCheck()
		}
	})
}

func (k *Keeper) send(ctx context.Context, name string, l *link) {
	defer l.busy.Store(false)
	request := k.message()
	if request.Head.Report == l.sent && time.Since(l.sentAt) < repeatInterval || time.Now().Before(l.retryAt) {
		return
	}
	ctx, cancel := context.WithTimeout(ctx, askTimeout)
	defer cancel()
	response, err := group.Ask[message](ctx, k.host.Channel(topic), name, request)
	if err != nil {
		l.failures++
		// nil avoids the long backoff for older releases, which need the report as soon as they are upgraded
		l.pause = group.Backoff(l.pause, nil)
		l.retryAt = time.Now().Add(l.pause)
		if l.failures >= checkAttempts || errors.Is(err, gossip.ErrOlderRelease) {
			k.with(func(t *served.Tracker, _ time.Time) { t.SkipCheck() })
		}
		return
	}
	l.sent = request.Head.Report
	l.sentAt = time.Now()
	l.failures = 0
	l.pause = 0
	k.hear(response.Head)
}
