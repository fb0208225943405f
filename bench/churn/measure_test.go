package main

import (
	"testing"
	"time"
)

// A phase of the benchmark may take up to 10% longer than planned. Beyond that, the changes were too slow for a valid result.
func TestCheckPaceAllowsTenPercentOverrun(t *testing.T) {
	b := &testbed{opts: options{phaseDuration: 10 * time.Second}}
	for took, wantOK := range map[time.Duration]bool{
		9950 * time.Millisecond: true, 11 * time.Second: true, 11*time.Second + 1: false, time.Minute: false,
	} {
		if err := b.checkPace(200, took); (err == nil) != wantOK {
			t.Errorf("200 changes in %s: error %v, want success: %t", took, err, wantOK)
		}
	}
}
