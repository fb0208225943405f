package forwarder

import (
	"cmp"
	"fmt"
	"net/netip"
	"slices"
	"time"

	"headgate/gateway/forward"
	"headgate/vip/conntrack"
	"headgate/vip/nat"
	"headgate/vip/speaker"
)

const (
	// crowdedPercent is the use of a port range from which connections can fail, because the kernel gives up after some hundred tries.
	crowdedPercent = 90
	// shortageMemory keeps the condition from flapping while clients retry only now and then.
	shortageMemory = 3 * surveyInterval
	maxShortages   = 5
)

// portUsage finds the backends towards which the source ports have run out. A crowded range is no proof of that, because since Linux 6.5
// a new connection can take the port of a closed one. So the kernel must also have failed to insert an entry.
type portUsage struct {
	spreadPorts [2]uint16 // this host's first and last source port on the addresses that all hosts serve at once
	failures    *uint32   // the kernel's count at the last survey
	lastFailure time.Time
	ranges      map[portRange]*portShortage // of the current survey
}

// portRange identifies the flows that must differ in their source port.
type portRange struct {
	protocol uint8
	source   netip.Addr
	backend  netip.AddrPort
}

type portShortage struct {
	service                *forward.Service
	backend                netip.AddrPort
	capacity, used, closed int
}

func (p *portUsage) visit(state *serviceState, f conntrack.Flow) {
	capacity := p.capacityFor(state, f)
	if capacity == 0 {
		return
	}
	key := portRange{f.Protocol, f.Source.Addr(), f.Backend}
	usage := p.ranges[key]
	if usage == nil {
		service := state.serviceOf(f)
		if service == nil {
			return
		}
		if p.ranges == nil {
			p.ranges = map[portRange]*portShortage{}
		}
		usage = &portShortage{service: service, backend: f.Backend, capacity: capacity}
		p.ranges[key] = usage
	}
	usage.used++
	if f.State == conntrack.TimeWait {
		usage.closed++
	}
}

// capacityFor returns how many source ports the flows like f share. It is 0 for the copy of a flow from another host's range.
func (p *portUsage) capacityFor(state *serviceState, f conntrack.Flow) int {
	if !f.Movable() || state.modes[f.Service.Addr()] != speaker.ByAll {
		return nat.SourcePorts(f)
	}
	first, last := p.spreadPorts[0], p.spreadPorts[1]
	if f.Source.Port() < first || f.Source.Port() > last {
		return 0
	}
	return int(last-first) + 1
}

// conclude ends the survey, and returns one shortage for each service at most.
func (p *portUsage) conclude(failures uint32, now time.Time) (shortages []portShortage) {
	if p.failures != nil && *p.failures != failures {
		p.lastFailure = now
	}
	ranges := p.ranges
	p.failures, p.ranges = &failures, nil
	if now.Sub(p.lastFailure) > shortageMemory {
		return nil
	}
	for _, usage := range ranges {
		if 100*usage.used >= crowdedPercent*usage.capacity {
			shortages = append(shortages, *usage)
		}
	}
	slices.SortFunc(shortages, func(a, b portShortage) int {
		return cmp.Or(a.service.Compare(b.service.Key), a.backend.Compare(b.backend))
	})
	shortages = slices.CompactFunc(shortages, func(a, b portShortage) bool { return a.service == b.service })
	return shortages[:min(len(shortages), maxShortages)]
}

// String has no counts of flows, so that the message stays the same while the problem lasts.
func (s portShortage) String() string {
	remedy := "add pods, or make the clients and the pods close idle connections"
	if 2*s.closed > s.used {
		remedy = "most of them belong to closed connections, so add pods, or lower net.netfilter.nf_conntrack_tcp_timeout_time_wait"
	}
	return fmt.Sprintf("new connections to %s fail, because the %d source ports towards its endpoint %s are taken; %s",
		describeService(s.service), s.capacity, s.backend, remedy)
}

func describeService(s *forward.Service) string {
	if s.Object == "" {
		return s.Key.String()
	}
	return s.Object + " (" + s.Key.String() + ")"
}
