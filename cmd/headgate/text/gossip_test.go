package text

import (
	"net/netip"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"headgate/group/gossip"
)

// The test runs with synctest's fake clock, so that the age of the problem is exactly 0s.
func TestGossipStatus(t *testing.T) { synctest.Test(t, testGossipStatus) }

// testGossipStatus prints a status with every kind of line. The status also has a peer with a wrong key, a member, and the keys of an
// unfinished rotation. The host's address and group name are not set, so they are blank in the line "host".
func testGossipStatus(t *testing.T) {
	status := gossip.Status{
		Host: "a", Keys: []string{"11111111", "22222222"}, Retired: []gossip.RetiredKeyID{{ID: "33333333", At: time.Unix(0, 0)}},
		Members:    []gossip.Member{{Name: "b", Address: netip.MustParseAddrPort("10.0.0.2:7946")}},
		Clash:      "an older one",
		Conditions: []gossip.Condition{{Kind: gossip.WrongKey, Peer: "10.0.0.3", Message: "another key", Since: time.Now()}},
	}
	var out strings.Builder
	if err := GossipStatus(&out, status); err != nil {
		t.Fatal(err)
	}
	want := `REFUSED     an older one
problem     WrongKey 10.0.0.3 for 0s: another key
host        a at , group
member      b at 10.0.0.2:7946
key         11111111 in use
key         22222222 is also accepted, because the key rotation is not finished
key         33333333 retired at 1970-01-01T00:00:00Z
`
	if out.String() != want || !status.Degraded() {
		t.Errorf("printed\n%s\nwant\n%s", out.String(), want)
	}
}

func TestRotationReportsHostWithoutNewKey(t *testing.T) {
	r := gossip.Rotation{
		Old: "1", New: "2", Used: true,
		Hosts: []gossip.Outcome{{Host: "a", OK: true, Message: "done"}, {Host: "b", Message: "add: write the keyring"}},
	}
	want := "ok       a: done\nMISSING  b: add: write the keyring\nthe key 2 is in use, and 1 is still accepted"
	if got := printToString(t, Rotation, r); !strings.HasPrefix(got, want) {
		t.Errorf("printed\n%s\nwant\n%s", got, want)
	}
}
