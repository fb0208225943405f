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
func TestNobodyIsToldToRemoveTheAddressOfAnEdgeHost(t *testing.T) {
	const hardware, remove = "aa:00:00:00:00:01", "remove the address there"
	group, heard := new(gossip.Status), []heartbeat.Stranger{{From: hardware, Claims: "b"}}
	for name, c := range map[string]struct {
		gossip    *gossip.Status
		members   []speaker.MemberStatus
		strangers []heartbeat.Stranger
		want      string
	}{
		"a single host":                  {nil, nil, nil, remove},
		"all hosts are heard":            {group, []speaker.MemberStatus{{Alive: true}}, nil, remove},
		"its heartbeats are rejected":    {group, nil, heard, `the edge host "b"`},
		"without heartbeats":             {group, nil, nil, "may be an edge host"},
		"a member is silent":             {group, []speaker.MemberStatus{{}}, nil, "may be an edge host"},
		"a third host has the wrong key": {&gossip.Status{Conditions: []gossip.Condition{{Kind: gossip.WrongKey}}}, []speaker.MemberStatus{{Alive: true}}, heard, `the edge host "b"`},
	} {
		s := Status{Status: speaker.Status{Members: c.members}, Gossip: c.gossip, Strangers: c.strangers}
		if got := s.occupant(hardware); !strings.Contains(got, c.want) || strings.Contains(got, remove) != (c.want == remove) {
			t.Errorf("%s: got %q, want %q", name, got, c.want)
		}
	}
}
