package vipclient

import (
	"strings"
	"testing"

	"headgate/group/gossip"
	"headgate/vip/heartbeat"
	"headgate/vip/speaker"
)

// Another machine is using one of this host's virtual IP addresses. The message may advise removing the address from that machine only
// if it cannot be an edge host that has lost contact with the group, because that advice would cause an outage.
func TestOccupantAdviceNeverTargetsAnEdgeHost(t *testing.T) {
	const mac, removeAdvice = "aa:00:00:00:00:01", "remove the address there"
	inGroup, rejectedFromB := new(gossip.Status), []heartbeat.RejectedSender{{From: mac, ClaimedHost: "b"}}
	for name, c := range map[string]struct {
		gossip          *gossip.Status
		members         []speaker.MemberStatus
		rejectedSenders []heartbeat.RejectedSender
		want            string
	}{
		"a single host":               {nil, nil, nil, removeAdvice},
		"all hosts are heard":         {inGroup, []speaker.MemberStatus{{Alive: true}}, nil, removeAdvice},
		"its heartbeats are rejected": {inGroup, nil, rejectedFromB, `the edge host "b"`},
		"without heartbeats":          {inGroup, nil, nil, "may be an edge host"},
		"a member is silent":          {inGroup, []speaker.MemberStatus{{}}, nil, "may be an edge host"},
		"a third host has the wrong key": {
			&gossip.Status{Conditions: []gossip.Condition{{Kind: gossip.WrongKey}}}, []speaker.MemberStatus{{Alive: true}},
			rejectedFromB, `the edge host "b"`,
		},
	} {
		s := Status{Status: speaker.Status{Members: c.members}, Gossip: c.gossip, RejectedSenders: c.rejectedSenders}
		if got := s.describeOccupant(mac); !strings.Contains(got, c.want) || strings.Contains(got, removeAdvice) != (c.want == removeAdvice) {
			t.Errorf("%s: got %q, want %q", name, got, c.want)
		}
	}
}
