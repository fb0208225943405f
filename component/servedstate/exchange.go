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
//
// A starting host compares itself with a partner before it takes any virtual IPs, so that it does not attract traffic with outdated routes.
// The served.Tracker makes that comparison, and its method SkipCheck waives it. monitor.configuredPartners is the number of partners in the
// configuration, and monitor.partnerNames lists the partners that are currently alive.
const (
	topic gossip.Topic = "served" // identifies these messages among all calls between hosts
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

// message is both the request and the response. It travels as the Head, the JSON part, of a group.Message.
type message struct {
	From   string        `json:"from"`
	Clock  time.Duration `json:"clock"` // the sender's reading of the shared logical clock
	Report served.Report `json:"report"`
}

// partnerState is the state of the exchange with one partner. busy is set while a goroutine sends to the partner, and only that goroutine
// may use the other fields.
type partnerState struct {
	busy     atomic.Bool
	sent     served.Report // the last report that the partner has received
	sentAt   time.Time
	failures int
	backoff  time.Duration // the current backoff
	retryAt  time.Time
}

// ownMessage returns this host's report. The tracker holds the reports of all hosts, and withTracker locks it.
func (monitor *Monitor) ownMessage() (m group.Message[message]) {
	monitor.withTracker(func(t *served.Tracker, now time.Time) {
		m.Head = message{From: monitor.host.Name, Clock: t.Clock(now), Report: t.Report()}
	})
	return m
}

func (monitor *Monitor) handleMessage(m message) {
	monitor.withTracker(func(t *served.Tracker, now time.Time) {
		if !slices.Contains(monitor.partnerNames, m.From) { // a partner may call before this host has listed it
			monitor.partnerNames = append(slices.Clip(monitor.partnerNames), m.From)
			t.SetMembers(monitor.partnerNames, monitor.configuredPartners)
		}
		t.ReceiveReport(now, m.From, m.Clock, m.Report)
	})
}

func (monitor *Monitor) respond(_ context.Context, request group.Message[message]) group.Message[message] {
	monitor.handleMessage(request.Head)
	return monitor.ownMessage()
}

// exchange sends this host's report to its partners until ctx ends. A partner that hangs does not delay the others.
func (monitor *Monitor) exchange(ctx context.Context) error {
	var sending sync.WaitGroup
	defer sending.Wait()
	partners := map[string]*partnerState{}
	var listedAt time.Time
	for {
		partnersMissing := len(partners) < monitor.configuredPartners
		listingIsDue := partnersMissing || time.Since(listedAt) >= membersInterval
		if monitor.host.InGroup() && listingIsDue {
			listedAt = time.Now()
			monitor.updateMembers(ctx, partners)
		}
		for name, partner := range partners {
			if partner.busy.CompareAndSwap(false, true) {
				sending.Go(func() { monitor.send(ctx, name, partner) })
			}
		}
		select {
		case <-ctx.Done():
			return nil
		case <-tick.After(sendInterval):
		}
	}
}

// updateMembers asks which members of the group are alive, and updates partners and the tracker accordingly.
func (monitor *Monitor) updateMembers(ctx context.Context, partners map[string]*partnerState) {
	ctx, cancel := context.WithTimeout(ctx, callTimeout)
	defer cancel()
	names, err := monitor.host.Channel(topic).Members(ctx)
	// After an error, names is empty, so this also stops the sending until the members can be listed again.
	maps.DeleteFunc(partners, func(name string, _ *partnerState) bool { return !slices.Contains(names, name) })
	if err != nil {
		return // The local process that knows the members is down, so do not tell the tracker that they are gone.
	}
	for _, name := range names {
		if partners[name] == nil {
			partners[name] = &partnerState{}
		}
	}
	monitor.withTracker(func(t *served.Tracker, _ time.Time) {
		monitor.partnerNames = names
		t.SetMembers(names, monitor.configuredPartners)
		// A host without partners has nobody to compare itself with.
		if monitor.configuredPartners == 0 && len(names) == 0 {
			t.SkipCheck()
		}
	})
}

// send sends this host's report to one partner, and processes the report in the response. It does nothing if the partner has recently
// received the same report, or during the backoff after a failure.
func (monitor *Monitor) send(ctx context.Context, name string, partner *partnerState) {
	defer partner.busy.Store(false)
	request := monitor.ownMessage()
	sentRecently := request.Head.Report == partner.sent && time.Since(partner.sentAt) < repeatInterval
	inBackoff := time.Now().Before(partner.retryAt)
	if sentRecently || inBackoff {
		return
	}
	ctx, cancel := context.WithTimeout(ctx, callTimeout)
	defer cancel()
	response, err := group.SendMessage[message](ctx, monitor.host.Channel(topic), name, request)
	if err != nil {
		partner.failures++
		// Backoff computes the next pause from the previous one and from the error. For ErrOlderRelease, which means that the partner's release
		// lacks this exchange, it would return a very long pause. So pass nil instead of err, because the partner needs the report as soon as it
		// is upgraded.
		partner.backoff = group.Backoff(partner.backoff, nil)
		partner.retryAt = time.Now().Add(partner.backoff)
		if partner.failures >= checkAttempts || errors.Is(err, gossip.ErrOlderRelease) {
			// No comparison is possible, so let a starting host take virtual IPs without it.
			monitor.withTracker(func(t *served.Tracker, _ time.Time) { t.SkipCheck() })
		}
		return
	}
	partner.sent = request.Head.Report
	partner.sentAt = time.Now()
	partner.failures = 0
	partner.backoff = 0
	monitor.handleMessage(response.Head)
}
