package nat

import (
	"testing"
	"time"
)

// The detector finds firewall drops by comparing two counters of new connections: offered is counted before the firewalls, and passed
// after them. The rows are successive readings. wantInARow is the number of drops since a connection last got through, and is reset
// after a minute without drops.
func TestOnlyRecentDropsCount(t *testing.T) {
	var detector dropDetector
	start := time.Now()
	for _, c := range []struct {
		name                        string
		second                      time.Duration
		offered, passed, wantInARow uint64
	}{
		{"drops from before the first reading are ignored", 0, 1000, 900, 0},
		{"a packet arrives between the reads of the two counters", 1, 1010, 911, 0},
		{"that packet is not counted as a drop later", 2, 1011, 911, 0},
		{"a firewall starts to drop", 3, 1014, 911, 3},
		{"the firewall keeps dropping", 4, 1016, 911, 5},
		{"no traffic", 30, 1016, 911, 5},
		{"no traffic for a minute", 64, 1016, 911, 0},
		{"a new drop", 65, 1017, 911, 1},
		{"some clients are dropped while another passes", 66, 1020, 912, 0},
		{"a flush resets the counters", 67, 0, 0, 0},
		{"a drop after the flush", 68, 1, 0, 1},
	} {
		detector.update(c.offered, c.passed, start.Add(c.second*time.Second))
		if detector.inARow != c.wantInARow {
			t.Errorf("%s: %d in a row, want %d", c.name, detector.inARow, c.wantInARow)
		}
	}
}
