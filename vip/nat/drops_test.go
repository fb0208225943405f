package nat

import (
	"testing"
	"time"
)

// The detector finds firewall drops by comparing two counters of new connections: offered is counted before the firewalls, and passed after
// them. So the growth of offered - passed is the number of new drops.
//
// The rows are successive readings of one detector. wantInARow is the number of drops since a connection last got through. It is reset
// after a minute without drops.
func TestOnlyRecentDropsCount(t *testing.T) {
	var detector dropDetector
	start := time.Now()
	for _, c := range []struct {
		name                        string
		second                      time.Duration
		offered, passed, wantInARow uint64
	}{
		{name: "drops from before the first reading are ignored", second: 0, offered: 1000, passed: 900, wantInARow: 0},
		// In the next reading, passed grows by 11 and offered only by 10. offered catches up in the reading after that.
		{name: "a packet arrives between the reads of the two counters", second: 1, offered: 1010, passed: 911, wantInARow: 0},
		{name: "that packet is not counted as a drop later", second: 2, offered: 1011, passed: 911, wantInARow: 0},
		{name: "a firewall starts to drop", second: 3, offered: 1014, passed: 911, wantInARow: 3},
		{name: "the firewall keeps dropping", second: 4, offered: 1016, passed: 911, wantInARow: 5},
		{name: "no traffic", second: 30, offered: 1016, passed: 911, wantInARow: 5},
		{name: "no traffic for a minute", second: 64, offered: 1016, passed: 911, wantInARow: 0},
		{name: "a new drop", second: 65, offered: 1017, passed: 911, wantInARow: 1},
		{name: "some clients are dropped while another passes", second: 66, offered: 1020, passed: 912, wantInARow: 0},
		{name: "a flush resets the counters", second: 67, offered: 0, passed: 0, wantInARow: 0},
		{name: "a drop after the flush", second: 68, offered: 1, passed: 0, wantInARow: 1},
	} {
		detector.update(c.offered, c.passed, start.Add(c.second*time.Second))
		if detector.inARow != c.wantInARow {
			t.Errorf("%s: %d in a row, want %d", c.name, detector.inARow, c.wantInARow)
		}
	}
}
