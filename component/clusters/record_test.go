package clusters

import (
	"testing"
	"time"
)

// Hosts keep the record with the highest number. If a shift got a lower number than the one before, the group would undo it.
func TestANewRecordWinsWhateverTheClockSays(t *testing.T) {
	noon := time.Date(2026, time.June, 1, 12, 0, 0, 0, time.UTC)
	previous := Record{Number: NextNumber(0, noon), Author: "edge2"}
	for clock, now := range map[string]time.Time{
		"ahead":       noon.Add(time.Hour),
		"the same":    noon,
		"behind":      noon.Add(-time.Hour),
		"before 1970": time.Unix(-1, 0),
	} {
		next := Record{Number: NextNumber(previous.Number, now), Author: "edge1"}
		if !next.replaces(previous, nil) {
			t.Errorf("the clock of edge1 is %s: its record %d does not replace record %d", clock, next.Number, previous.Number)
		}
	}
}
