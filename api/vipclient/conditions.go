package vipclient

import (
	"cmp"
	"slices"
	"time"

	"headgate/gateway/bgpconfig"
	"headgate/internal/health"
	"headgate/vip/grade"
	"headgate/vip/speaker"
)

// Diagnose fills in Conditions and Degraded from the other fields of the VIP process's status. A condition is a fault with a code and
// a message, such as a virtual IP address (VIP) that no host holds. extra lists conditions that cannot be derived from the fields.
func (s *Status) Diagnose(extra ...health.Condition) {
	s.Conditions = append(s.deriveConditions(), extra...)
	s.Degraded = s.Conditions.Messages()
}

// AllConditions returns the conditions of the VIP process. A process of release 0.4 or older sends only messages, without codes.
// Its conditions are then derived from the other fields, and each remaining message gets the code Unknown.
func (s Status) AllConditions() health.List {
	if len(s.Conditions) > 0 {
		return s.Conditions
	}
	list := s.deriveConditions()
	list.AddEach(health.Unknown, without(s.Degraded, list.Messages()))
	return list
}

func without(all, unwanted []string) []string {
	return slices.DeleteFunc(slices.Clone(all), func(entry string) bool { return slices.Contains(unwanted, entry) })
}

func (s Status) deriveConditions() (list health.List) {
	if !s.RoutesOnly { // A process that started without VIPs only manages routes to pods.
		list = slices.Concat(s.ownConditions(), s.memberConditions(), s.linkConditions(), s.controlPlaneConditions())
	}
	if s.Services != nil {
		list = append(list, s.Services.conditions()...)
	}
	list.AddEach(health.VIPConfigNotInUse, s.ConfigFaults)
	list.AddEach(health.BGPSessionFailing, bgpconfig.Status{Sessions: s.BGP}.Problems())
	return list
}

// ownConditions returns the faults of this host and of its VIPs.
func (s Status) ownConditions() (list health.List) {
	if s.Gossip != nil && s.Gossip.Clash != "" { // Two hosts use the same name.
		list.Add(health.HostNameClash, "%s", s.Gossip.Clash)
	}
	for _, v := range s.VIPs {
		if c, found := s.vipCondition(v); found {
			if v.Released && v.Owner != "" { // no fault: the administrator released it, and another host has it
				c = health.New(health.VIPReleased, "%s", c.Message)
			}
			list = append(list, c.About(v.Name))
		}
	}
	list = append(list, s.failingHooks()...)
	if !s.Ready {
		list.Add(health.VIPProxyNotReady, "the proxy of this host cannot serve: %s", s.Health)
	}
	// This reason is set while the host's health grade is so low that it hands its VIPs to healthier hosts.
	if s.DegradedReason != "" {
		ownGrade := cmp.Or(s.Grade.Grade, grade.Down) // a process of an older release lowers its priority only when it is down
		command := "headgate status"
		if s.Grade.Has(grade.NodesUnreachable) { // a network problem is one cause of the low grade
			command = "headgate reach"
		}
		c := health.New(health.HostGivesWay, "this host is %s, and gives way to healthier hosts: %s; see '%s'",
			ownGrade, s.DegradedReason, command)
		list = append(list, c.WithRemedy(command))
	}
	if s.Draining {
		list.Add(health.HostDrained, "this host is drained: 'headgate undrain' ends that")
	}
	return list
}

// vipCondition explains why no host holds a VIP, or why this host could not take it. It returns false if neither is the case.
func (s Status) vipCondition(v speaker.VIPStatus) (health.Condition, bool) {
	switch {
	case len(v.Occupied) > 0 && len(v.Addresses) == 0:
		// Other machines use all Service addresses of this VIP. The conditions of the Services already report that.
		return health.Condition{}, false
	case v.Owner == "" && v.Occupant != "": // Another machine, with this MAC address, uses the VIP.
		return health.New(health.VIPWithoutOwner, "%s has no owner: %s", v.Name, s.describeOccupant(v.Occupant)), true
	case v.Unrouted:
		return health.New(health.VIPNotRouted, "%s reaches no router, because no BGP session carries it: see 'headgate bgp status'", v.Name), true
	// A missing owner is normal in the state Init, while this host waits for the others. In the mode ByAll, every healthy host should
	// announce the VIP by BGP. Intent says what this host is doing about the VIP, such as "stands by".
	case v.Owner == "" && v.State != speaker.Init && v.Mode == speaker.ByAll:
		return health.New(health.VIPWithoutOwner, "no host announces %s: this host %s", v.Name, v.Intent), true
	case v.Owner == "" && v.State != speaker.Init:
		return health.New(health.VIPWithoutOwner, "%s has no owner: this host %s", v.Name, v.Intent), true
	// Something, such as a link that is down, keeps this host from taking the VIP. That is no fault if the BGP settings exclude this host.
	case v.Obstacle != "" && !v.Excluded:
		return health.New(health.VIPNotEligible, "this host cannot take %s: %s", v.Name, v.Obstacle), true
	}
	return health.Condition{}, false
}

// memberConditions returns the faults of the other hosts in the group.
func (s Status) memberConditions() (list health.List) {
	for _, m := range s.Members {
		var c health.Condition
		switch {
		case m.Error != "": // its messages cannot be decoded
			c = health.New(health.MemberIncompatible, "%s is not understood: %s", m.Host, m.Error)
		case !m.Alive:
			c = health.New(health.MemberDown, "%s is down: %s", m.Host, WhyDown(m))
		case !m.Ready:
			c = health.New(health.MemberDegraded, "%s is alive, but its proxy cannot serve", m.Host)
		case m.Grade.IsFault():
			c = health.New(health.MemberDegraded, "%s is %s; see 'headgate status' there", m.Host, m.Grade)
		default:
			continue
		}
		list = append(list, c.About(string(m.Host)))
	}
	// The process gives its addresses a long lifetime exactly when no member could take over. That is a fault only in a group.
	if s.HasLongLifetime && len(s.Members) > 0 {
		list.Add(health.NoStandby, "no other host could take over")
	}
	if len(s.Members) >= speaker.MaxHosts { // Members does not include this host.
		list.Add(health.GroupTooLarge, "the group has %d hosts, and at most %d are supported: split it into groups with VIPs of their own",
			len(s.Members)+1, speaker.MaxHosts)
	}
	return list
}

// WhyDown explains why another host counts as down. It adds the time of the loss, because m.Reason is from that moment: a reason such
// as "quiet for 151ms" does not show how long the host has been down.
func WhyDown(m speaker.MemberStatus) string {
	text := "it has sent no heartbeat"
	if !m.Since.IsZero() {
		text += " since " + m.Since.UTC().Format(time.RFC3339)
	}
	if m.Reason != "" {
		text += " (first sign: " + m.Reason + ")"
	}
	return text
}

// StateOf returns the state of another host, as far as its heartbeats show it.
func StateOf(m speaker.MemberStatus) health.State {
	switch {
	case !m.Alive:
		return health.Down
	case m.Error != "" || m.Leaving || !m.Ready || m.Grade.Grade.Level() > 0: // Level 0 is the best health grade.
		return health.Degraded
	case m.Draining:
		return health.Drained
	}
	return health.OK
}

// linkConditions lists the heartbeat paths and gossip connections that fail.
func (s Status) linkConditions() (list health.List) {
	// A detector is one path for heartbeats. It is lost if it is silent while another path still hears the member.
	for _, member := range s.Detectors {
		for _, d := range member.Detectors {
			if d.Lost {
				list.Add(health.MemberLinkFailing, "%s is not heard by %s, only by others", member.Host, d.Detector)
			}
		}
	}
	if s.Gossip != nil {
		for _, c := range s.Gossip.Conditions {
			list.Add(health.MemberLinkFailing, "%s: %s", c.Peer, c.Message)
		}
	}
	return list
}

// conditions returns the faults in the forwarding of TCP and UDP Services.
func (s *Services) conditions() (list health.List) {
	if len(s.Conditions) > 0 {
		return s.Conditions
	}
	// An older VIP process has no codes. It only says which of its problems stop traffic.
	list.AddEach(health.ForwardingFailed, s.Unserved)
	list.AddEach(health.ForwardingIncomplete, without(s.Problems, s.Unserved))
	return list
}
