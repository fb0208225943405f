package acme

import (
	"context"
	"time"

	"headgate/component/acme/replica"
	"headgate/config"
)

// These limits apply to each lane. One namespace gets at most half of each.
const (
	// maxOrders is how many orders start at once. An order makes room for the next one when it ends, or after startTime. By then it is
	// usually waiting for the CA or for DNS, which can take up to an hour.
	maxOrders = 16
	startTime = 2 * time.Second
	// maxOpenOrders is how many orders are under way, including those that wait.
	maxOpenOrders = 128
)

// prospect says how likely the order of a name is to succeed. Names with a better prospect, which is a lower value, go first.
type prospect int

const (
	// promising means that nothing is known to be wrong.
	promising prospect = iota
	// doubtful means that DNS does not point at this gateway. The order still succeeds behind NAT or a CDN.
	doubtful
	// failedBefore means that the last order has failed, and nothing has changed since.
	failedBefore
	prospects
)

func (s *scheduler) prospectOf(r *replica.Record) prospect {
	if r.State.Failures > 0 && r.State.FailedAt == s.cfg.Directory() {
		return failedBefore
	}
	if seen, known := s.addresses.of(r.Name); known && !seen.pointsHere {
		return doubtful
	}
	return promising
}

// candidate is a name that is due.
type candidate struct {
	*replica.Record
	namespace string
	prospect  prospect
}

// lane is a group of orders that compete with each other, and with no others. Names that fail, and names that wait for a slow DNS
// provider, therefore never take the place of another name.
type lane struct {
	prospect prospect
	byDNS    bool
}

// openOrder is an order that this host is working on.
type openOrder struct {
	lane      lane
	namespace string
	started   time.Time
}

// hasRoomFor reports whether the limits of its lane allow another order. s.mu is held.
func (s *scheduler) hasRoomFor(next openOrder) bool {
	var open, starting, ownOpen, ownStarting int
	for _, o := range s.running {
		if o.lane != next.lane {
			continue
		}
		isStarting := next.started.Sub(o.started) < startTime
		open++
		if isStarting {
			starting++
		}
		if o.namespace == next.namespace {
			ownOpen++
			if isStarting {
				ownStarting++
			}
		}
	}
	return open < maxOpenOrders && starting < maxOrders && ownOpen < maxOpenOrders/2 && ownStarting < maxOrders/2
}

// start begins the orders for which there is room, in the given order.
func (s *scheduler) start(ctx context.Context, due []candidate) {
	for _, c := range due {
		if !s.admit(c) {
			continue
		}
		s.orders.Go(func() {
			s.order(ctx, c.Record, c.namespace)
			s.mu.Lock()
			defer s.mu.Unlock()
			delete(s.running, c.Name)
			s.signal()
		})
	}
}

// admit enters the order of a name into s.running, unless it has to wait.
func (s *scheduler) admit(c candidate) bool {
	next := openOrder{lane{c.prospect, s.challengeFor(c.Name) == config.DNS01}, c.namespace, time.Now()}
	if twin := twinOf(c.Name); next.lane.byDNS && s.challengeFor(twin) == config.DNS01 && s.isTaken(s.store.Get(twin)) {
		return false // that order may run on another host, where the lock of the TXT record does not reach
	}
	now := s.ca.now()
	isRationed := c.prospect == failedBefore && s.cfg.UsesLetsEncrypt() && !c.State.FailedWith.CABusy
	if isRationed && now.Before(scheduledRetries().nextToken(s.retriesFullAt)) {
		return false
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	if !s.hasRoomFor(next) {
		return false
	}
	if isRationed {
		s.retriesFullAt = scheduledRetries().spend(s.retriesFullAt, now)
	}
	s.running[c.Name] = next
	return true
}
