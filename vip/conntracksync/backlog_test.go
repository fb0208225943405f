package conntracksync

import (
	"fmt"
	"net/netip"
	"slices"
	"testing"
	"time"

	"headgate/vip/conntrack"
)

// expectReplay takes records such as "O1", for the opening of flow 1.
func expectReplay(t *testing.T, b *backlog, want ...string) {
	t.Helper()
	var got []string
	for record := range slices.Chunk(b.replay(), recordBytes) {
		op, f := parseRecord((*[recordBytes]byte)(record))
		got = append(got, fmt.Sprintf("%c%d", op, f.Client.Port()))
	}
	if slices.Sort(got); !slices.Equal(got, want) {
		t.Errorf("the replay is %v, want %v", got, want)
	}
}

func TestABacklogKeepsTheLatestUnacknowledgedEventOfEachConnection(t *testing.T) {
	var b backlog
	b.add(opEnded, flowFrom(1), 1)
	b.add(opOpened, flowFrom(2), 1)
	b.add(opEnded, flowFrom(2), 2)
	b.add(opEnded, flowFrom(3), 2)
	b.add(opOpened, flowFrom(3), 2)
	b.dropUpTo(1)
	b.keepAllForReplay()
	expectReplay(t, &b, "O3", "Z2")
	b.lostAt = time.Now()
	expectReplay(t, &b, "P3", "Z2")
	b.dropUpTo(0)
	expectReplay(t, &b)
}

func TestAnOverflowedBacklogReplaysNoOpening(t *testing.T) {
	var b backlog
	overflows := 0
	for i := range 3 * maxBacklog {
		f := flowFrom(uint16(i))
		f.Client = netip.AddrPortFrom(netip.AddrFrom4([4]byte{198, 51, 100, byte(i >> 16)}), f.Client.Port())
		if b.add([]byte{opOpened, opEnded}[i%2], f, 0) {
			overflows++
		}
	}
	if overflows != 1 || len(b.events) != maxBacklog {
		t.Errorf("the backlog has %d events after %d overflows", len(b.events), overflows)
	}
	for record := range slices.Chunk(b.replay(), recordBytes) {
		if record[0] != opEnded {
			t.Fatalf("the replay has the record %q", record[0])
		}
	}
	b.dropUpTo(0)
	b.add(opOpened, flowFrom(1), 0)
	expectReplay(t, &b, "O1")
}

func TestAMissedEndRemovesOnlyItsOwnConnection(t *testing.T) {
	for name, home := range map[string]string{"one owner": "", "at the home": "owner", "at another host": "other"} {
		l := newSweepLab(t)
		if home != "" {
			l.spreadWithHome(home)
		}
		table, stale, otherPod, reopened := l.sender.table, flowFrom(1), flowFrom(2), flowFrom(3)
		otherPod.Backend = netip.MustParseAddrPort("192.0.2.3:8080")
		l.link.remember(opOpened, reopened)
		r := l.receiverFrom("other")
		for f, wantOpen := range map[conntrack.Flow]bool{stale: false, otherPod: true, reopened: true} {
			l.must(table.Add(f))
			l.deliver(r, appendRecord(nil, opEnded, flowFrom(f.Client.Port())))
			if local, found := table.Find(f.Key); (found && local.IsOpen()) != wantOpen {
				t.Errorf("%s, client port %d has the entry %+v", name, f.Client.Port(), local)
			}
		}
		if local, _ := table.Find(stale.Key); local.IsRetired != (home == "owner") {
			t.Errorf("%s, the stale entry is %+v", name, local)
		}
	}
}

func TestReceivedEventsUpdateTheBacklogOfAThirdHost(t *testing.T) {
	l := newSweepLab(t)
	l.spreadWithHome("owner")
	r, absent := l.receiverFrom("other"), l.addLink("absent")
	absent.remember(opOpened, flowFrom(1))
	absent.remember(opEnded, flowFrom(2))
	l.deliver(r, appendRecord(appendRecord(nil, opDelete, flowFrom(1)), opOpened, flowFrom(2)))
	expectReplay(t, &absent.backlog, "Z1")
	expectReplay(t, &l.link.backlog)
}
