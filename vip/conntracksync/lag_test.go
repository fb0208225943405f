package conntracksync

import (
	"testing"
	"testing/synctest"
	"time"

	"headgate/vip/conntrack"
)

// On the fake clock, a listing of these flows takes 0.6 s, and the standby needs 1.5 s for a snapshot.
func TestNewConnectionsAreCopiedPromptlyBesideManyOpenOnes(t *testing.T) {
	const openFlows, maxLag = 30_000, 250 * time.Millisecond
	for name, isSpread := range map[string]bool{"one owner": false, "spread": true} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				g := newSimulatedGroup(t, 2)
				owner, standby := g.hosts[0], g.hosts[1]
				g.isSpread, owner.table.isSlow, standby.table.isSlow = isSpread, true, true
				count := 0
				open := func() conntrack.Flow {
					count++
					f := withTimeout(flowFrom(uint16(count)), establishedTimeout())
					f.State = conntrack.Established
					if err := owner.table.Add(f); err != nil {
						t.Fatal(err)
					}
					return f
				}
				expectPromptCopies := func(when string, d time.Duration) {
					for end := time.Now().Add(d); time.Now().Before(end); {
						f := open()
						owner.process.Load().events.emit(conntrack.Opened, f)
						time.Sleep(maxLag) // the promise under test, on the fake clock
						if _, found := findConnection(standby.table.open(), f); !found {
							t.Fatalf("%s %s, a new connection has no copy after %s", clock(), when, maxLag)
						}
					}
				}
				for range openFlows {
					open()
				}
				g.start()
				time.Sleep(2 * retryInterval) // the processes subscribe to the events
				expectPromptCopies("during the first snapshots", 4*time.Second)
				owner.miss(standby)
				time.Sleep(300 * time.Millisecond) // the length of the cut
				owner.notice(standby)
				expectPromptCopies("after a cut", 12*time.Second)
				synctest.Wait()
				if copies := len(standby.table.entries) / 2; copies != count || !owner.process.Load().HasCopiedTo(standby.name) {
					t.Errorf("the standby has %d of %d flows, and the status is %+v", copies, count, owner.process.Load().Status())
				}
			})
		})
	}
}

// On the fake clock, each sweep needs 0.6 s to skip these flows.
func TestNewConnectionsAreCopiedPromptlyBesideManyClosedOnes(t *testing.T) {
	const closedFlows, maxLag = 30_000, 250 * time.Millisecond
	synctest.Test(t, func(t *testing.T) {
		g := newSimulatedGroup(t, 2)
		owner, standby := g.hosts[0], g.hosts[1]
		owner.table.isSlow = true
		add := func(port int) conntrack.Flow {
			f := withTimeout(flowFrom(uint16(port)), establishedTimeout())
			f.State = conntrack.Established
			if err := owner.table.Add(f); err != nil {
				t.Fatal(err)
			}
			return f
		}
		for port := 1; port <= closedFlows; port++ {
			if err := owner.table.RecordClose(add(port)); err != nil {
				t.Fatal(err)
			}
		}
		g.start()
		time.Sleep(2 * retryInterval) // the processes subscribe to the events
		for n := range int(2 * sweepInterval / maxLag) {
			f := add(closedFlows + 1 + n)
			owner.process.Load().events.emit(conntrack.Opened, f)
			time.Sleep(maxLag) // the promise under test, on the fake clock
			if _, found := findConnection(standby.table.open(), f); !found {
				t.Fatalf("%s a new connection has no copy after %s", clock(), maxLag)
			}
		}
	})
}
