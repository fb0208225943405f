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
	callTimeout     = 2 * time.Second
	// checkAttempts is how often a starting host tries an unresponsive partner. After that, it may take virtual IPs without a comparison.
	checkAttempts = 3
)

// message is both the request and the response.
type message struct {
	From   string        `json:"from"`
	Clock  time.Duration `json:"clock"`
	Report served.Report `json:"report"`
}

// partnerState is the state of the exchange with one partner. The goroutine that has set busy owns the other fields.
type partnerState struct {
	busy     atomic.Bool
	sent     served.Report // the last report that the partner has received
	sentAt   time.Time
	failures int
	pause    time.Duration // the current backoff
	retryAt  time.Time
}

// ownMessage returns this host's report. The tracker holds the reports of all hosts, and withTracker locks it.
func (k *Monitor) ownMessage() (m group.Message[message]) {
	k.withTracker(func(t *served.Tracker, now time.Time) {
		m.Head = message{From: k.host.Name, Clock: t.Clock(now), Report: t.Report()}
	})
	return m
}

func (k *Monitor) handleMessage(m message) {
	k.withTracker(func(t *served.Tracker, now time.Time) {
		if !slices.Contains(k.members, m.From) { // a partner may call before this host has listed it
			k.members = append(slices.Clip(k.members), m.From)
			t.SetMembers(k.members, k.expected)
		}
		t.ReceiveReport(now, m.From, m.Clock, m.Report)
	})
}

func (k *Monitor) respond(_ context.Context, request group.Message[message]) group.Message[message] {
	k.handleMessage(request.Head)
	return k.ownMessage()
}

// exchange sends this host's report to its partners until ctx ends. A partner that hangs does not delay the others.
func (k *Monitor) exchange(ctx context.Context) error {
	var sending sync.WaitGroup
	defer sending.Wait()
	partners := map[string]*partnerState{}
	var listedAt time.Time
	for {
		partnersMissing := len(partners) < k.expected
		listingIsDue := partnersMissing || time.Since(listedAt) >= membersInterval
		if k.host.InGroup() && listingIsDue {
			listedAt = time.Now()
			k.updateMembers(ctx, partners)
		}
		for name, partner := range partners {
			if partner.busy.CompareAndSwap(false, true) {
				sending.Go(func() { k.send(ctx, name, partner) })
			}
		}
		select {
		case <-ctx.Done():
			return nil
		case <-tick.After(sendInterval):
		}
	}
}

func (k *Monitor) updateMembers(ctx context.Context, partners map[string]*partnerState) {
	ctx, cancel := context.WithTimeout(ctx, callTimeout)
	defer cancel()
	names, err := k.host.Channel(topic).Members(ctx)
	maps.DeleteFunc(partners, func(name string, _ *partnerState) bool { return !slices.Contains(names, name) })
	if err != nil {
		return // the local process that knows the members is down, so do not conclude that they are gone
	}
	for _, name := range names {
		if partners[name] == nil {
			partners[name] = &partnerState{}
		}
	}
	k.withTracker(func(t *served.Tracker, _ time.Time) {
		k.members = names
		t.SetMembers(names, k.expected)
		// A starting host normally compares itself with a partner before it takes virtual IPs. Without partners, skip that check.
		if k.expected == 0 && len(names) == 0 {
			t.SkipCheck()
		}
	})
}

func (k *Monitor) send(ctx context.Context, name string, partner *partnerState) {
	defer partner.busy.Store(false)
	request := k.ownMessage()
	sentRecently := request.Head.Report == partner.sent && time.Since(partner.sentAt) < repeatInterval
	inBackoff := time.Now().Before(partner.retryAt)
	if sentRecently || inBackoff {
		return
	}
	ctx, cancel := context.WithTimeout(ctx, callTimeout)
	defer cancel()
	response, err := group.SendMessage[message](ctx, k.host.Channel(topic), name, request)
	if err != nil {
		partner.failures++
		// Given ErrOlderRelease, Backoff would pause very long. Pass nil instead, because the partner needs the report as soon as it is
		// upgraded.
		partner.pause = group.Backoff(partner.pause, nil)
		partner.retryAt = time.Now().Add(partner.pause)
		if partner.failures >= checkAttempts || errors.Is(err, gossip.ErrOlderRelease) {
			// No comparison is possible, so let a starting host take virtual IPs without it.
			k.withTracker(func(t *served.Tracker, _ time.Time) { t.SkipCheck() })
		}
		return
	}
	partner.sent = request.Head.Report
	partner.sentAt = time.Now()
	partner.failures = 0
	partner.pause = 0
	k.handleMessage(response.Head)
}
