package vipclient

import (
	"fmt"
	"slices"

	"headgate/vip/speaker"
)

// EdgeHostAt returns the name in the rejected heartbeats that came from a hardware address, or "". Nothing proves that name.
func (s Status) EdgeHostAt(hardware string) string {
	for _, stranger := range slices.Backward(s.Strangers) {
		if stranger.From == hardware && stranger.Claims != "" {
			return stranger.Claims
		}
	}
	return ""
}

// MissesHosts reports that this host may not hear all hosts in gossip.members.
func (s Status) MissesHosts() bool {
	dead := func(m speaker.MemberStatus) bool { return !m.Alive }
	return s.Gossip != nil && (len(s.Gossip.Conditions) > 0 || len(s.Members) == 0 || slices.ContainsFunc(s.Members, dead))
}

// occupant says who answers for an address, and what to do. Removing it there would be an outage if that is an edge host which a
// firewall or a wrong key keeps out of the group.
func (s Status) occupant(hardware string) string {
	if !s.MissesHosts() {
		return fmt.Sprintf("the machine with hardware address %s answers for it: remove the address there", hardware)
	}
	if host := s.EdgeHostAt(hardware); host != "" {
		return fmt.Sprintf("the edge host %q (hardware address %s) answers for it, but is not a member: leave the address there, and see 'headgate doctor'", host, hardware)
	}
	return fmt.Sprintf("the machine with hardware address %s answers for it, and may be an edge host that is not heard: see 'headgate doctor'", hardware)
}

// OccupiedAddresses lists the service addresses that other machines have, by hardware address.
func (s Status) OccupiedAddresses() map[string][]string {
	list := map[string][]string{}
	for _, v := range s.VIPs {
		for _, o := range v.Occupied {
			list[o.Hardware] = append(list[o.Hardware], o.Address)
		}
	}
	return list
}

// OccupiedText says why addresses that another machine has are not served.
func (s Status) OccupiedText(hardware string, addresses ...string) string {
	text := fmt.Sprintf("the service address %s is not served here: %s", slices.Min(addresses), s.occupant(hardware))
	if len(addresses) > 1 {
		text += fmt.Sprintf(" (likewise %d more: see 'headgate services')", len(addresses)-1)
	}
	return text
}
