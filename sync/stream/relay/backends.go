package relay

import (
	"net/netip"
	"slices"
	"sync"

	"headgate/gateway/model"
)

// backend is a Backend that is being served.
type backend struct {
	Backend
	balancer balancer
	credit   int64
}

// split shares the connections of a stream among its backends, by weight.
type split struct {
	// These change only under pause.
	backends []*backend
	total    int64
	sticky   bool

	mu sync.Mutex // guards the credits; loops pick at the same time
}

// named returns the backend of an upstream, or a new one without peers.
func (s *split) named(id model.UpstreamID) *backend {
	if at := slices.IndexFunc(s.backends, func(b *backend) bool { return b.Upstream == id }); at >= 0 {
		return s.backends[at]
	}
	return &backend{}
}

func (s *split) update(wanted []Backend, maxBound int) {
	same := slices.EqualFunc(s.backends, wanted, func(b *backend, want Backend) bool { return b.Upstream == want.Upstream && b.Weight == want.Weight })
	var next []*backend
	s.total = 0
	s.sticky = false
	for _, want := range wanted {
		b := s.named(want.Upstream)
		if b.Backend = want; !same {
			b.credit = 0
		}
		b.balancer.update(want, maxBound/len(wanted))
		next = append(next, b)
		s.total = s.total + int64(want.Weight)
		s.sticky = s.sticky || want.Affinity > 0
	}
	s.backends = next
}

// pick is smooth weighted round robin. With session affinity, the client's address decides, in the same way on all hosts.
func (s *split) pick(client netip.Addr) *backend {
	switch {
	case s.total == 0:
		return &backend{}
	case len(s.backends) == 1:
		return s.backends[0]
	case s.sticky:
		point := int64(hashOf(client.AsSlice()) % uint64(s.total))
		for _, b := range s.backends {
			if point -= int64(b.Weight); point < 0 {
				return b
			}
		}
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	best := s.backends[0]
	for _, b := range s.backends {
		if b.credit += int64(b.Weight); b.credit > best.credit {
			best = b
		}
	}
	best.credit -= s.total
	return best
}
