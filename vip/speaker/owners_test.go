package speaker

import (
	"fmt"
	"testing"
	"time"

	"headgate/vip/election"
)

// Host a watches the virtual IP "web" move between the hosts b, c and itself. The history must infer the reason for each move from
// successive status snapshots.
func TestOwnerChangesAmongOtherHosts(t *testing.T) {
	var history owners
	// observe passes in a snapshot with the given time, owner ("" for none) and status of host b.
	look := func(second int, owner election.Host, b MemberStatus) Status {
		b.Host = "b"
		s := Status{
			Host: "a", Time: time.Unix(int64(second), 0), Members: []MemberStatus{b, {Host: "c", Alive: true, Ready: true}},
			VIPs: []VIPStatus{{Name: "web", State: Backup, Reason: Adopted, Owner: owner, Views: []View{{Host: "b", Priority: 150}}}},
		}
		history.note(&s)
		return s
	}
	well := MemberStatus{Alive: true, Ready: true}
	look(1, "b", well)
	look(2, "c", MemberStatus{Alive: true, Ready: true, Draining: true})
	look(3, "b", well)
	look(4, "", MemberStatus{Reason: "no heartbeat"})
	look(5, "a", well)
	s := look(6, "a", well)
	// Many more moves must neither exceed the limit of the history nor change the snapshot above.
	for i := range 2 * keptOwnerChanges {
		if n := len(look(7+i, []election.Host{"b", "c"}[i%2], well).OwnerChanges); n > keptOwnerChanges {
			t.Fatalf("%d changes are kept", n)
		}
	}
	var got string
	for _, c := range s.OwnerChanges {
		got += fmt.Sprintf("%s>%s %s (%s); ", c.From, c.To, c.Reason, c.Detail)
	}
	// Each change is written as "from>to reason (detail)".
	const want = ">b started (); b>c handed-over (b is drained); c>b handed-over (b has the higher priority); b> owner-silent (no heartbeat); >a adopted (); "
	if got != want || s.VIPs[0].OwnerSince.Unix() != 5 {
		t.Errorf("since %d: %s", s.VIPs[0].OwnerSince.Unix(), got)
	}
}
