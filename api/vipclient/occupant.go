package vipclient

import (
	"fmt"
	"slices"

	"headgate/vip/speaker"
)

// EdgeHostAt knows a name only if this host has rejected heartbeats from that MAC address, for example because of a wrong key. It comes
// from those heartbeats, so it is not authenticated.
func (s Status) EdgeHostAt(mac string) string {
	for _, sender := range slices.Backward(s.RejectedSenders) {
		if sender.From == mac && sender.ClaimedHost != "" {
			return sender.ClaimedHost
		}
	}
	return ""
}

// MissesHosts reports whether this host may have lost contact with other edge hosts of its group.
func (s Status) MissesHosts() bool {
	if s.Gossip == nil {
		return false
	}
	hasGossipFault := len(s.Gossip.Conditions) > 0
	hasDeadMember := slices.ContainsFunc(s.Members, func(m speaker.MemberStatus) bool { return !m.Alive })
	return hasGossipFault || hasDeadMember || len(s.Members) == 0
}

// An occupant may be the active edge host, cut off by a firewall or a wrong key, and removing the address from it would cause an outage. So
// that is advised only if all edge hosts are in contact, and none of them is the occupant.
func (s Status) describeOccupant(mac string) string {
	for _, member := range s.Members {
		if member.Alive && slices.Contains(member.MACAddresses, mac) {
			return fmt.Sprintf("the edge host %q (hardware address %s) answers for it: check that all hosts configure the same VIPs, "+
				"and restart headgate-vip where they have changed", member.Host, mac)
		}
	}
	if !s.MissesHosts() {
		return fmt.Sprintf("the machine with hardware address %s answers for it: remove the address there", mac)
	}
	if host := s.EdgeHostAt(mac); host != "" {
		return fmt.Sprintf("the edge host %q (hardware address %s) answers for it, but is not in the group: leave the address there, "+
			"and see 'headgate doctor'", host, mac)
	}
	return fmt.Sprintf(
		"the machine with hardware address %s answers for it, and may be an edge host whose heartbeats do not arrive: see 'headgate doctor'", mac)
}

func (s Status) OccupiedAddresses() map[string][]string {
	addressesByMAC := map[string][]string{}
	for _, v := range s.VIPs {
		for _, occupied := range v.Occupied {
			addressesByMAC[occupied.Hardware] = append(addressesByMAC[occupied.Hardware], occupied.Address)
		}
	}
	return addressesByMAC
}

func (s Status) OccupiedText(mac string, addresses ...string) string {
	text := fmt.Sprintf("the service address %s is not served here: %s", slices.Min(addresses), s.describeOccupant(mac))
	if len(addresses) > 1 {
		text += fmt.Sprintf(" (the same applies to %d more: see 'headgate services')", len(addresses)-1)
	}
	return text
}
