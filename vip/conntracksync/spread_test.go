package conntracksync

import (
	"net/netip"
	"sync"
	"testing"
	"time"

	"headgate/test/kit/netns"
	"headgate/vip/conntrack"
)

// If all hosts serve an address, routers may send the client's FIN to one host and the pod's FIN to another. Both hosts report their
// FIN to the flow's home, the host that allocated its source port. The home must close the conntrack entry even if it processes both
// reports concurrently. The test repeats this with many flows to provoke the race.
func TestFINsFromTwoHostsEndAConnection(t *testing.T) {
	netns.Require(t)
	const flows = 500
	homeHost, replicator := netns.New(t), New(Config{})
	// The test simulates the two receivers of the reports. Each has its own handle on the home's kernel table.
	var tables [2]*conntrack.Table
	for i := range tables {
		err := homeHost.Do(func() (err error) {
			tables[i], err = conntrack.Open()
			return err
		})
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(tables[i].Close)
	}
	for port := range uint16(flows) {
		f := flowFrom(20000 + port)
		if err := replicator.applySpreadRecord(tables[0], opPut, f); err != nil {
			t.Fatal(err)
		}
		var receivers sync.WaitGroup
		for _, table := range tables {
			receivers.Go(func() {
				if err := replicator.applySpreadRecord(table, opFIN, f); err != nil {
					t.Error(err)
				}
			})
		}
		receivers.Wait()
		if kernelEntry, found := tables[0].Find(f.Key); !found || kernelEntry.IsOpen() {
			t.Fatalf("after both FINs the entry is %+v", kernelEntry)
		}
	}
}

// spreadWithHome makes the lab's address a spread one, whose source ports all belong to that host.
func (l *sweepLab) spreadWithHome(host string) {
	l.sender.IsSpread = func(netip.Addr) bool { return true }
	l.sender.HomeOfPort = func(uint16) string { return host }
}

// Events are read in batches. By then, a client that has reset its connection may have a new one from the same port.
func TestTheEndOfAConnectionSparesItsSuccessor(t *testing.T) {
	for _, home := range []string{"owner", "other"} {
		l := newSweepLab(t)
		l.spreadWithHome(home)
		l.link.host, l.link.inSync = "other", true
		reconnected, copiedAgain := withTimeout(flowFrom(1), spreadLifetime), withTimeout(flowFrom(2), spreadLifetime)
		for _, f := range []conntrack.Flow{reconnected, copiedAgain} {
			l.must(l.sender.applySpreadRecord(l.sender.table, opPut, f))
		}
		l.must(l.sender.table.Renew(withTimeout(reconnected, unacknowledgedTimeout))) // as the packets of a new connection do
		for f, wantOpen := range map[conntrack.Flow]bool{reconnected: true, copiedAgain: false} {
			f.State = conntrack.Reset
			l.sender.handleEvent(conntrack.Closed, f, time.Now())
			if local, found := l.sender.table.Find(f.Key); (found && local.IsOpen()) != wantOpen {
				t.Errorf("with the home %s, client port %d has the entry %+v", home, f.Client.Port(), local)
			}
		}
	}
}

func TestACopyReplacesOnlyOlderConnections(t *testing.T) {
	sameClientPort, sameSourcePort := flowFrom(1), flowFrom(2)
	sameClientPort.Backend = netip.MustParseAddrPort("192.0.2.3:8080")
	sameSourcePort.Source = flowFrom(1).Source
	for _, rival := range []conntrack.Flow{sameClientPort, sameSourcePort} {
		for age, wantReplaced := range map[time.Duration]bool{0: true, time.Minute: true, 2 * time.Hour: false} {
			l := newSweepLab(t)
			table := l.sender.table
			l.must(l.sender.applySpreadRecord(table, opPut, withTimeout(flowFrom(1), spreadLifetime-time.Hour)))
			l.must(l.sender.applySpreadRecord(table, opPut, withTimeout(rival, spreadLifetime-age)))
			if local, _ := table.Find(rival.Key); (idOf(local) == idOf(rival)) != wantReplaced {
				t.Errorf("after the copy %+v with the age %s, the entry is %+v", rival, age, local)
			}
		}
	}
}

// A listing can show an entry that a received copy has replaced since.
func TestASweepDoesNotSendAReplacedConnection(t *testing.T) {
	l := newSweepLab(t)
	l.spreadWithHome("owner")
	replaced, successor := flowFrom(1), withTimeout(flowFrom(1), spreadLifetime)
	successor.Source = flowFrom(2).Source
	l.must(l.sender.table.Add(replaced))
	l.sender.spreadFlows.markOpen(successor, l.now.Add(time.Millisecond))
	l.expectSweep(0)
	l.expectSweep(2*sweepInterval, "P1")
}
