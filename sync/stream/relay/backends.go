package relay

import (
	"slices"
	"sync"

	"headgate/gateway/model"
)

type backend struct {
	Backend
	balancer balancer
	credit   int64 // current weight in the smooth weighted round robin among backends
}

// trafficSplit distributes a route's connections among its backends by weight.
type trafficSplit struct {
	// These fields change only while all event loops are paused.
	backends    []*backend
	totalWeight int64
	sticky      bool // at least one backend has client IP affinity

	mu sync.Mutex // guards the backends' credits, because several event loops call pick concurrently
}

func (s *trafficSplit) findOrEmpty(id model.UpstreamID) *backend {
	if at := slices.IndexFunc(s.backends, func(b *backend) bool { return b.Upstream == id }); at >= 0 {
		return s.backends[at]
	}
	return &backend{}
}

// update restarts the round robin only if the backends or their weights have changed. maxStickyClients is the number of sticky clients that
// all backends together may remember.
func (s *trafficSplit) update(wanted []Backend, maxStickyClients int) {
	weightsUnchanged := slices.EqualFunc(s.backends, wanted, func(b *backend, want Backend) bool {
		return b.Upstream == want.Upstream && b.Weight == want.Weight
	})
	var next []*backend
	s.totalWeight = 0
	s.sticky = false
	for _, want := range wanted {
		b := s.findOrEmpty(want.Upstream)
		b.Backend = want
		if !weightsUnchanged {
			b.credit = 0
		}
		b.balancer.update(want, maxStickyClients/len(wanted))
		next = append(next, b)
		s.totalWeight = s.totalWeight + int64(want.Weight)
		s.sticky = s.sticky || want.Affinity > 0
	}
	s.backends = next
}

// If all weights are 0, pick returns a backend without endpoints.
func (s *trafficSplit) pick(client clientKey) *backend {
	hash, isHashed := client.hash(s.sticky)
	switch {
	case s.totalWeight == 0:
		return &backend{}
	case len(s.backends) == 1:
		return s.backends[0]
	case isHashed:
		point := int64(hash % uint64(s.totalWeight))
		for _, b := range s.backends {
			point -= int64(b.Weight)
			if point < 0 {
				return b
			}
		}
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	best := s.backends[0]
	for _, b := range s.backends {
		b.credit += int64(b.Weight)
		if b.credit > best.credit {
			best = b
		}
	}
	best.credit -= s.totalWeight
	return best
}
