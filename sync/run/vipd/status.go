package vipd

import (
	"fmt"
	"os"
	"slices"
	"sync"
	"time"

	"headgate/sync/config"
	"headgate/sync/gossip"
	"headgate/vip/detect"
	"headgate/vip/election"
	"headgate/vip/speaker"
)

// Status is what the process reports on itself; `headgate vip status -o json` prints it.
type Status struct {
	Version   string    `json:"version"`
	PID       int       `json:"pid"`
	Started   time.Time `json:"started"`
	Time      time.Time `json:"time"`
	Scheduler string    `json:"scheduler"`
	// Degraded says what keeps the VIPs from being as safe as they could be; empty when nothing does.
	Degraded []string `json:"degraded"`

	speaker.Status

	// Detectors report how each member is heard; empty when this host is alone, as are the next three.
	Detectors []detect.MemberStatus `json:"detectors"`
	Strangers []detect.Stranger     `json:"strangers"` // whose packets are rejected
	Gossip    *gossip.Status        `json:"gossip,omitempty"`
	Flows     []Flow                `json:"flows"` // second chances of open connections
	// DetectorStalls counts how often the detectors found this process stalled, and paused judging.
	DetectorStalls uint64  `json:"detectorStalls"`
	Counts         []Count `json:"counts"`
	Routes         Routes  `json:"routes,omitzero"`
	// Services is nil without TCP and UDP services.
	Services *Services `json:"services,omitempty"`
	// RoutesOnly is set if the process was started without a VIP.
	RoutesOnly bool `json:"routesOnly,omitempty"`
}

// Flow is a VIP whose open connections live on after a planned move.
type Flow struct {
	VIP   string    `json:"vip"`
	Role  string    `json:"role"` // "forwarding" or "keeping"
	To    string    `json:"to,omitempty"`
	Until time.Time `json:"until"`
}

// Count is how often a VIP became a state for a reason.
type Count struct {
	VIP    string         `json:"vip"`
	State  string         `json:"state"`
	Reason speaker.Reason `json:"reason"`
	Count  uint64         `json:"count"`
}

// account counts transitions.
type account struct {
	mu     sync.Mutex // guards counts
	counts map[Count]uint64
}

func newAccount() *account { return &account{counts: map[Count]uint64{}} }

func (a *account) count(t speaker.Transition) {
	a.mu.Lock()
	defer a.mu.Unlock()
	a.counts[Count{VIP: t.VIP, State: t.To.String(), Reason: t.Reason}]++
}

func (a *account) list() []Count {
	a.mu.Lock()
	defer a.mu.Unlock()
	list := []Count{}
	for c, n := range a.counts {
		c.Count = n
		list = append(list, c)
	}
	slices.SortFunc(list, func(a, b Count) int {
		return slices.Compare([]string{a.VIP, a.State, string(a.Reason)}, []string{b.VIP, b.State, string(b.Reason)})
	})
	return list
}

func (p *Process) status() Status {
	now := time.Now()
	s := p.groupStatus()
	s.Version, s.PID, s.Started, s.Time, s.Scheduler, s.Routes = p.version, os.Getpid(), p.started, now, p.scheduler, p.countRoutes()
	if p.speaker != nil {
		s.Flows, s.Counts, s.Degraded = p.flows.status(), p.account.list(), s.degraded()
	}
	if s.Services = p.services.status(s); s.Services != nil {
		s.Degraded = append(s.Degraded, s.Services.Problems...)
	}
	s.Degraded = append(s.Degraded, p.faults...)
	s.byClock(now)
	return s
}

// groupStatus is the part of the status about the VIPs and the other hosts.
func (p *Process) groupStatus() Status {
	s := Status{Detectors: []detect.MemberStatus{}, Strangers: []detect.Stranger{}, Flows: []Flow{}, Counts: []Count{}, Degraded: []string{}}
	if p.speaker == nil {
		s.RoutesOnly = true
		s.Status = speaker.Status{Host: election.Host(p.host), VIPs: []speaker.VIPStatus{}, Members: []speaker.MemberStatus{}, Recent: []speaker.Transition{}}
		return s
	}
	s.Status = p.speaker.Status()
	if p.gossip != nil {
		g := p.gossip.Status()
		s.Gossip = &g
		s.Detectors = append(s.Detectors, p.detector.Status()...)
		s.Strangers = append(s.Strangers, p.detector.Strangers()...)
		s.DetectorStalls = p.detector.Stalls()
	}
	return s
}

// byClock expresses all times by the clock as it is now. Whoever reads them has no monotonic clock to compare them with, and a clock
// that was set meanwhile, as at the first answer of NTP, would make an hour of a second.
func (s *Status) byClock(now time.Time) {
	wall := func(t *time.Time) {
		if !t.IsZero() {
			*t = now.Add(t.Sub(now))
		}
	}
	s.VIPs, s.Members, s.Recent = slices.Clone(s.VIPs), slices.Clone(s.Members), slices.Clone(s.Recent) // others read the speaker's
	wall(&s.Started)
	for i := range s.VIPs {
		wall(&s.VIPs[i].Since)
		wall(&s.VIPs[i].OwnerSince)
	}
	s.OwnerChanges = slices.Clone(s.OwnerChanges)
	for i := range s.OwnerChanges {
		wall(&s.OwnerChanges[i].At)
	}
	for i := range s.Members {
		wall(&s.Members[i].Since)
	}
	for i := range s.Recent {
		wall(&s.Recent[i].At)
	}
	for i := range s.Detectors {
		wall(&s.Detectors[i].Since)
		for j := range s.Detectors[i].Detectors {
			wall(&s.Detectors[i].Detectors[j].Heard)
		}
	}
	for i := range s.Strangers {
		wall(&s.Strangers[i].First)
		wall(&s.Strangers[i].Last)
	}
	for i := range s.Flows {
		wall(&s.Flows[i].Until)
	}
}

// StartedWithoutVIPs reports whether VIPs were configured only after the process had started.
func (s Status) StartedWithoutVIPs(c config.Config) bool { return s.RoutesOnly && c.SharesAddresses() }

// degraded lists what somebody should look at, the gravest first.
func (s Status) degraded() []string {
	list := []string{}
	add := func(format string, args ...any) { list = append(list, fmt.Sprintf(format, args...)) }
	if s.Gossip != nil && s.Gossip.Clash != "" {
		add("%s", s.Gossip.Clash)
	}
	for _, v := range s.VIPs {
		if fault := s.vipFault(v); fault != "" {
			add("%s", fault)
		}
	}
	if !s.Ready {
		add("the proxy of this host cannot serve: %s", s.Health)
	}
	if s.Lowered != "" {
		add("this host has lowered its priority: %s; see 'headgate reach'", s.Lowered)
	}
	if s.Draining {
		add("this host is drained: 'headgate undrain' ends that")
	}
	for _, p := range s.Members {
		switch {
		case p.Error != "":
			add("%s is not understood: %s", p.Host, p.Error)
		case !p.Alive:
			add("%s is not there: %s", p.Host, p.Reason)
		case !p.Ready:
			add("%s is alive, but its proxy cannot serve", p.Host)
		}
	}
	if s.Lasting && len(s.Members) > 0 {
		add("no other host could take over")
	}
	return append(list, s.weak()...)
}

// vipFault says why a VIP has no owner, or why this host could not own it; "" if neither is so.
func (s Status) vipFault(v speaker.VIPStatus) string {
	switch {
	case len(v.Occupied) > 0 && len(v.Addresses) == 0: // reported with the services
	case v.Owner == "" && v.Occupant != "":
		return v.Name + " has no owner: " + s.occupant(v.Occupant)
	case v.Owner == "" && v.State != speaker.Init:
		return fmt.Sprintf("%s has no owner: this host %s", v.Name, v.Wants)
	case v.Why != "":
		return fmt.Sprintf("this host cannot take %s: %s", v.Name, v.Why)
	}
	return ""
}

// weak lists what works only in part.
func (s Status) weak() []string {
	var list []string
	for _, p := range s.Detectors {
		for _, d := range p.Detectors {
			if d.Lost {
				list = append(list, fmt.Sprintf("%s is not heard by %s, only by others", p.Host, d.Detector))
			}
		}
	}
	if s.Gossip != nil {
		for _, c := range s.Gossip.Conditions {
			list = append(list, c.Message)
		}
	}
	return list
}
