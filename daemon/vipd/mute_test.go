package vipd

import (
	"testing"
	"time"
)

// TestSilence: an interface that loses its address for a moment keeps its VIPs; one that never had any gets none.
func TestSilence(t *testing.T) {
	start := time.Now()
	var s silence
	for _, look := range []struct {
		after         time.Duration
		mute, passing bool
	}{
		{0, true, false}, // at the start
		{time.Second, false, false},
		{time.Hour, true, true}, // however long ago the last look was
		{time.Hour + time.Second, true, true},
		{time.Hour + time.Second, false, false},
		{2 * time.Hour, true, true},
		{2*time.Hour + muteGrace, true, false},
		{2*time.Hour + 2*muteGrace, true, false},
		{3 * time.Hour, false, false},
	} {
		if s = s.next(look.mute, start.Add(look.after)); s.passing != look.passing {
			t.Errorf("after %s: passing is %t", look.after, s.passing)
		}
	}
}
