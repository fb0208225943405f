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

// Diagnose derives the conditions of the VIP process from the other fields of its status. A condition has a code and a message, and
// usually reports a fault, such as a virtual IP address (VIP) that no host owns. extra lists conditions that cannot be derived.
// Diagnose stores the result in s.Conditions, and the messages alone in s.Degraded.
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
		if v.ForeignMAC != "" {
			list = append(list, s.conflictCondition(v))
		}
		condition, found := s.vipCondition(v)
		if !found {
			continue
		}
		// If the administrator told this host to release the VIP, and another host owns it now, everything works as intended.
		// Keep the message, but replace the code of the fault with VIPReleased.
		if v.Released && v.Owner != "" {
			condition = health.New(health.VIPReleased, "%s", condition.Message)
		}
		list = append(list, condition.About(v.Name)) // About sets the subject of the condition.
	}
	list = append(list, s.failingHooks()...) // failures of vip.hook, the script that makes a hosting provider route a VIP
	if !s.Ready {
		list.Add(health.VIPProxyNotReady, "the proxy of this host cannot serve: %s", s.Health)
	}
	if s.DegradedReason != "" { // This host is less healthy than it should be, and gives way to other hosts.
		list = append(list, s.poorHealthCondition())
	}
	if s.Draining {
		list.Add(health.HostDrained, "this host is drained: 'headgate undrain' ends that")
	}
	return list
}

func (s Status) conflictCondition(v speaker.VIPStatus) health.Condition {
	return health.New(health.VIPConflict, "clients of %s may reach another machine (last seen at %s): %s",
		v.Name, v.ForeignAt.UTC().Format(time.RFC3339), s.describeOccupant(v.ForeignMAC)).About(v.Name)
}

// poorHealthCondition reports that this host hands its VIPs to healthier hosts. Each host assesses its own health. The assessment
// consists of a grade, such as "down", and the reasons for that grade.
func (s Status) poorHealthCondition() health.Condition {
	assessment := s.Grade
	// A VIP process of an older release sends no grade. It hands its VIPs over only when it is down.
	ownGrade := cmp.Or(assessment.Grade, grade.Down)
	command := health.RunDoctor
	if assessment.Has(grade.NodesUnreachable) {
		command = "headgate reach" // diagnoses the network path into the cluster
	}
	condition := health.New(health.HostGivesWay, "this host is %s, and gives way to healthier hosts: %s", ownGrade, s.DegradedReason)
	return condition.WithRemedy(command)
}

// vipCondition explains why a VIP gets no traffic, or why this host could not take it. It returns false if there is nothing to report.
func (s Status) vipCondition(v speaker.VIPStatus) (health.Condition, bool) {
	// A VIP can carry the addresses of Services. If other machines already use all of them, the conditions of those Services report it.
	areAllAddressesOccupied := len(v.Occupied) > 0 && len(v.Addresses) == 0
	if areAllAddressesOccupied {
		return health.Condition{}, false
	}
	if v.Owner == "" && v.OccupantMAC != "" { // No host takes the VIP, because another machine already uses its address.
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

// missingOwnerCondition reports a VIP that no host serves. v.Intent completes the message, as in "this host stands by".
func missingOwnerCondition(v speaker.VIPStatus) health.Condition {
	if v.Mode == speaker.ByAll { // ECMP: there is no single owner, and every healthy host should announce the VIP by BGP.
		return health.New(health.VIPWithoutOwner, "no host announces %s: this host %s", v.Name, v.Intent)
	}
	return health.New(health.VIPWithoutOwner, "%s has no owner: this host %s", v.Name, v.Intent)
}

// memberConditions returns the faults of the members, which are the other hosts in the group that shares the VIPs.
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
	// If no member could take over, the VIP process gives its addresses a long lifetime in the kernel, so that they survive its death.
	// The long lifetime is therefore the sign of a missing standby.
	lacksStandby := s.HasLongLifetime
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

// linkConditions lists the heartbeat channels and gossip connections that fail.
func (s Status) linkConditions() (list health.List) {
	if s.LostAddress != "" { // Every connection then fails, and advice about firewalls would mislead.
		list.Add(health.HostAddressChanged, "this host's address has changed, but gossip and the copying of connections still use %s: "+
			"write the new address into gossip.members on all hosts, and run 'systemctl restart headgate-vip'", s.LostAddress)
		return list
	}
	// Heartbeats travel over several channels, such as UDP. A channel is lost if it is silent while another channel still hears the member.
	for _, member := range s.Heartbeats {
		for _, channel := range member.Channels {
			if channel.Lost {
				list.Add(health.MemberLinkFailing, "%s is not heard by %s, only by others", member.Host, channel.Channel)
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
func (services *Services) conditions() (list health.List) {
	if len(services.Conditions) > 0 {
		return services.Conditions
	}
	// An older VIP process sends messages without codes. Problems lists all of them, and Unserved repeats the ones that stop traffic.
	list.AddEach(health.ForwardingFailed, services.Unserved)
	list.AddEach(health.ForwardingIncomplete, without(services.Problems, services.Unserved))
	return list
}
