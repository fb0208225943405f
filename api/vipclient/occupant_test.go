package vipclient

import (
	"strings"
	"testing"

	"headgate/group/gossip"
	"headgate/vip/heartbeat"
	"headgate/vip/speaker"
)

// describeOccupant may advise removing the address from the occupant only if the occupant is certainly no edge host. If it were an edge
// host that has lost contact with the group, following that advice would cause an outage.
func TestOccupantAdviceNeverTargetsAnEdgeHost(t *testing.T) {
	const mac = "aa:00:00:00:00:01"
	const removeAdvice = "remove the address there"
	inGroup := new(gossip.Status) // only a host in a group has a gossip status
	// The occupant sends heartbeats in the name of host "b", but this host rejects them.
	rejectedFromB := []heartbeat.RejectedSender{{From: mac, ClaimedHost: "b"}}
	for name, c := range map[string]struct {
		gossip          *gossip.Status
		members         []speaker.MemberStatus
		rejectedSenders []heartbeat.RejectedSender
		want            string
	}{
		"a single host":               {want: removeAdvice},
		"all hosts are heard":         {gossip: inGroup, members: []speaker.MemberStatus{{Alive: true}}, want: removeAdvice},
		"its heartbeats are rejected": {gossip: inGroup, rejectedSenders: rejectedFromB, want: `the edge host "b"`},
		"without heartbeats":          {gossip: inGroup, want: "may be an edge host"},
		"a member is silent":          {gossip: inGroup, members: []speaker.MemberStatus{{Alive: false}}, want: "may be an edge host"},
		"a member has the address in another VIP": {
			gossip:  inGroup,
			members: []speaker.MemberStatus{{Host: "b", Alive: true, MACAddresses: []string{mac}}},
			want:    `the edge host "b"`,
		},
		"a third host has the wrong key": {
			gossip:          &gossip.Status{Conditions: []gossip.Condition{{Kind: gossip.WrongKey}}},
			members:         []speaker.MemberStatus{{Alive: true}},
			rejectedSenders: rejectedFromB,
			want:            `the edge host "b"`,
		},
	} {
		s := Status{Status: speaker.Status{Members: c.members}, Gossip: c.gossip, RejectedSenders: c.rejectedSenders}
		got := s.describeOccupant(mac)
		if !strings.Contains(got, c.want) {
			t.Errorf("%s: got %q, want %q", name, got, c.want)
		}
		if c.want != removeAdvice && strings.Contains(got, removeAdvice) {
			t.Errorf("%s: got %q, want no advice to remove the address", name, got)
		}
	}
}
