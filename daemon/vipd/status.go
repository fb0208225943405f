package vipd

import (
	"os"
	"slices"
	"sync"
	"time"

	"headgate/api/vipclient"
	"headgate/internal/health"
	"headgate/sync/backend/hostnet"
	"headgate/vip/election"
	"headgate/vip/heartbeat"
	"headgate/vip/speaker"
)

type transitionCounts struct {
	mu     sync.Mutex                 // guards counts
	counts map[vipclient.Count]uint64 // A key has VIP, State and Reason. Its field Count stays 0 until list fills it in.
}

func newTransitionCounts() *transitionCounts {
	return &transitionCounts{counts: map[vipclient.Count]uint64{}}
}

func (tc *transitionCounts) count(t speaker.Transition) {
	tc.mu.Lock()
	defer tc.mu.Unlock()
	tc.counts[vipclient.Count{VIP: t.VIP, State: t.To.String(), Reason: t.Reason}]++
}

func (tc *transitionCounts) list() []vipclient.Count {
	tc.mu.Lock()
	defer tc.mu.Unlock()
	list := []vipclient.Count{}
	for c, n := range tc.counts {
		c.Count = n
		list = append(list, c)
	}
	slices.SortFunc(list, func(a, b vipclient.Count) int {
		return slices.Compare([]string{a.VIP, a.State, string(a.Reason)}, []string{b.VIP, b.State, string(b.Reason)})
	})
	return list
}

func (p *Process) status() vipclient.Status {
	now := time.Now()
	s := p.groupStatus()
	s.Version = p.version
	s.PID = os.Getpid()
	s.Started = p.started
	s.Time = now
	s.Scheduler = p.scheduler
	s.Routes = p.countRoutes()
	if p.speaker != nil {
		s.Flows = p.drainer.status(s.VIPs)
		s.Hook = p.floating.status()
		s.Counts = p.transitionCounts.list()
	}
	s.Services = p.services.Status(s)
	s.ControlPlane = p.services.ControlPlaneStatus()
	s.Tunnel = p.rehash.status()
	s.ConfigFaults = p.ConfigFaults
	if keys := p.unappliedSettings.Load(); keys != nil {
		s.ChangedKeys = *keys
	}
	s.BGP = p.routers.status(now).Sessions
	toWallClock(&s, now)
	var setupProblems health.List
	setupProblems.AddEach(health.VIPSetupIncomplete,
		slices.Concat(p.classes.problems(), p.rehash.problems(), p.sysctlFaults, p.metrics.problems()))
	s.Diagnose(setupProblems...)
	return s
}

// The lists start empty rather than nil, so that they are encoded as [] in JSON.
func (p *Process) groupStatus() vipclient.Status {
	s := vipclient.Status{
		Heartbeats: []heartbeat.MemberStatus{}, RejectedSenders: []heartbeat.RejectedSender{}, Flows: []vipclient.Flow{},
		Counts: []vipclient.Count{}, Degraded: []string{},
	}
	s.WithoutVIPs = !p.config.UsesVIPs()
	s.IgnoredMembers = p.ignoredMembers
	if p.speaker == nil {
		s.RoutesOnly = true
		s.Status = speaker.Status{
			Host: election.Host(p.host), VIPs: []speaker.VIPStatus{}, Members: []speaker.MemberStatus{}, RecentTransitions: []speaker.Transition{},
		}
		return s
	}
	s.Status = p.speaker.Status()
	if p.members != nil {
		p.members.addToStatus(&s)
	}
	return s
}

func (m *members) addToStatus(s *vipclient.Status) {
	g := m.gossip.Status()
	s.Gossip = &g
	if ip := m.ownIP(); !ip.IsLinkLocalUnicast() && !hostnet.IsLocal(ip) {
		s.LostAddress = ip.String()
	}
	s.Heartbeats = append(s.Heartbeats, m.detector.Status()...)
	s.RejectedSenders = append(s.RejectedSenders, m.detector.RejectedSenders()...)
	s.DetectorStalls = m.detector.Stalls()
}

// toWallClock rewrites each timestamp in the status as now minus its age, where the age is measured with the monotonic clock. JSON drops
// the monotonic clock reading. Without this step, clients would compute wrong durations after the wall clock has jumped, for example at the
// first NTP sync.
func toWallClock(s *vipclient.Status, now time.Time) {
	adjust := func(t *time.Time) {
		if !t.IsZero() {
			age := now.Sub(*t)
			*t = now.Add(-age)
		}
	}
	// Copy the slices before changing them, because other goroutines read them too.
	s.VIPs = slices.Clone(s.VIPs)
	s.Members = slices.Clone(s.Members)
	s.RecentTransitions = slices.Clone(s.RecentTransitions)
	adjust(&s.Started)
	for i := range s.VIPs {
		adjust(&s.VIPs[i].Since)
		adjust(&s.VIPs[i].OwnerSince)
		adjust(&s.VIPs[i].ForeignAt)
	}
	s.OwnerChanges = slices.Clone(s.OwnerChanges)
	for i := range s.OwnerChanges {
		adjust(&s.OwnerChanges[i].At)
	}
	for i := range s.Members {
		adjust(&s.Members[i].Since)
	}
	for i := range s.RecentTransitions {
		adjust(&s.RecentTransitions[i].At)
	}
	for i := range s.Heartbeats {
		adjust(&s.Heartbeats[i].Since)
		for j := range s.Heartbeats[i].Channels {
			adjust(&s.Heartbeats[i].Channels[j].LastReceived)
		}
	}
	for i := range s.RejectedSenders {
		adjust(&s.RejectedSenders[i].First)
		adjust(&s.RejectedSenders[i].Last)
	}
	for i := range s.Flows {
		adjust(&s.Flows[i].Until)
	}
}
