package vipclient

import (
	"slices"
	"time"

	"headgate/gateway/bgpconfig"
	"headgate/internal/health"
	"headgate/vip/grade"
	"headgate/vip/speaker"
)

// Diagnose takes as extra the conditions that cannot be derived from the other fields.
func (s *Status) Diagnose(extra ...health.Condition) {
	s.Conditions = append(s.deriveConditions(), extra...)
	s.Degraded = s.Conditions.Messages()
}

// AllConditions returns s.Conditions, or derives them from the other fields if there are none.
func (s Status) AllConditions() health.List {
	if len(s.Conditions) > 0 {
		return s.Conditions
	}
	return s.deriveConditions()
}

func (s Status) deriveConditions() (list health.List) {
	if !s.RoutesOnly {
		list = slices.Concat(s.ownConditions(), s.memberConditions(), s.linkConditions(), s.controlPlaneConditions())
	}
	if s.Services != nil {
		list = append(list, s.Services.Conditions...)
	}
	list.AddEach(health.VIPConfigNotInUse, s.ConfigFaults)
	if s.IgnoredMembers != "" {
		list.Add(health.MembersIgnored, "%s", s.IgnoredMembers)
	}
	list.AddEach(health.BGPSessionFailing, bgpconfig.Status{Sessions: s.BGP}.Problems())
	return list
}

func (s Status) ownConditions() (list health.List) {
	if s.Gossip != nil && s.Gossip.Clash != "" {
		list.Add(health.HostNameClash, "%s", s.Gossip.Clash)
	}
	for _, v := range s.VIPs {
		if v.ForeignMAC != "" {
			list = append(list, s.conflictCondition(v))
		}
		condition, found := s.vipCondition(v)
		if !found {
			continue
		}
		// If the administrator told this host to release the VIP, and another host owns it now, everything works as intended.
		if v.Released && v.Owner != "" {
			condition = health.New(health.VIPReleased, "%s", condition.Message)
		}
		list = append(list, condition.About(v.Name))
	}
	list = append(list, s.failingHooks()...)
	if !s.Ready {
		list.Add(health.VIPProxyNotReady, "the proxy of this host cannot serve: %s", s.Health)
	}
	if s.DegradedReason != "" {
		list = append(list, s.poorHealthCondition())
	}
	if s.Draining {
		list.Add(health.HostDrained, "this host is drained: run 'headgate undrain' to put it back into service")
	}
	return list
}

func (s Status) conflictCondition(v speaker.VIPStatus) health.Condition {
	return health.New(health.VIPConflict, "clients of %s may reach another machine (last seen at %s): %s",
		v.Name, v.ForeignAt.UTC().Format(time.RFC3339), s.describeOccupant(v.ForeignMAC)).About(v.Name)
}

func (s Status) poorHealthCondition() health.Condition {
	assessment := s.Grade
	command := health.RunDoctor
	if assessment.Has(grade.NodesUnreachable) {
		command = "headgate reach"
	}
	consequence := ", and gives way to healthier hosts"
	if s.WithoutVIPs {
		consequence = ""
	}
	return health.New(health.HostGivesWay, "this host is %s%s: %s", assessment.Grade, consequence, s.DegradedReason).WithRemedy(command)
}

func (s Status) vipCondition(v speaker.VIPStatus) (health.Condition, bool) {
	// A VIP can carry the addresses of Services. If other machines already use all of them, the conditions of those Services report it.
	areAllAddressesOccupied := len(v.Occupied) > 0 && len(v.Addresses) == 0
	if areAllAddressesOccupied {
		return health.Condition{}, false
	}
	if v.Owner == "" && v.OccupantMAC != "" {
		return health.New(health.VIPWithoutOwner, "%s has no owner: %s", v.Name, s.describeOccupant(v.OccupantMAC)), true
	}
	if v.LacksBGPSession {
		return health.New(health.VIPNotRouted, "%s reaches no router, because no BGP session carries it: see 'headgate bgp status'", v.Name), true
	}
	// A missing owner is normal in the state Init, in which this host is still waiting to hear from the other hosts.
	if v.Owner == "" && v.State != speaker.Init {
		return missingOwnerCondition(v), true
	}
	// An obstacle is, for example, a link that is down. It does not matter if the BGP settings exclude this host from the VIP anyway.
	if v.Obstacle != "" && !v.Excluded {
		return health.New(health.VIPNotEligible, "this host cannot take %s: %s", v.Name, v.Obstacle), true
	}
	return health.Condition{}, false
}

func missingOwnerCondition(v speaker.VIPStatus) health.Condition {
	if v.Mode == speaker.ByAll { // ECMP: there is no single owner, and every healthy host should announce the VIP by BGP.
		return health.New(health.VIPWithoutOwner, "no host announces %s: this host %s", v.Name, v.Intent)
	}
	return health.New(health.VIPWithoutOwner, "%s has no owner: this host %s", v.Name, v.Intent)
}

func (s Status) memberConditions() (list health.List) {
	for _, m := range s.Members {
		var c health.Condition
		switch {
		case m.Error != "": // its messages cannot be decoded
			c = health.New(health.MemberIncompatible, "the heartbeats of %s cannot be decoded: %s", m.Host, m.Error)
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
	// If no member could take over, the VIP process gives its addresses a long lifetime in the kernel, so that they survive its death.
	// The long lifetime is therefore the sign of a missing standby.
	lacksStandby := s.HasLongLifetime && !s.WithoutVIPs
	if lacksStandby && len(s.Members) > 0 { // A single host never has a standby, so that is no fault.
		list.Add(health.NoStandby, "no other host could take over")
	}
	if groupSize := len(s.Members) + 1; groupSize > speaker.MaxHosts { // Members does not include this host.
		list.Add(health.GroupTooLarge, "the group has %d hosts, and at most %d are supported: split it into groups with VIPs of their own",
			groupSize, speaker.MaxHosts)
	}
	return list
}

// WhyDown explains why a member counts as down, for example:
//
//	it has sent no heartbeat since 2026-01-31T12:00:00Z (first sign: quiet for 151ms)
//
// m.Reason was recorded when the member was declared down, so it does not show how long the outage has lasted.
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

// StateOf returns the state of a member, as far as its heartbeats show it.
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

func (s Status) linkConditions() (list health.List) {
	if s.LostAddress != "" { // Every connection then fails, and advice about firewalls would mislead.
		list.Add(health.HostAddressChanged, "this host has lost its address %s, which it needs for gossip and for copying connections: "+
			"restore the address; if it has changed, write the new one into gossip.members on all hosts, "+
			"and run 'systemctl restart headgate-vip'", s.LostAddress)
		return list
	}
	for _, member := range s.Heartbeats {
		for _, channel := range member.Channels {
			if channel.Lost {
				list.Add(health.MemberLinkFailing, "the heartbeats of %s do not arrive over the channel %s, only over other channels",
					member.Host, channel.Channel)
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
