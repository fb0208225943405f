package clusters

import (
	"testing"
	"testing/synctest"
	"time"
)

func TestAClusterMustAppearDrainedTwiceInARow(t *testing.T) {
	for name, c := range map[string]struct {
		responses   []bool // whether each response of the daemon says "drained"; AwaitDrain must fetch exactly these
		wantDrained bool
	}{
		"already drained":            {[]bool{true, true}, true},
		"a request has just begun":   {[]bool{true, false, true, true}, true},
		"busy until the timeout":     {[]bool{false, false, false, false}, false},
		"confirmed past the timeout": {[]bool{false, false, false, true, true}, true},
	} {
		synctest.Test(t, func(t *testing.T) {
			calls := 0
			fetch := func() (Drain, error) {
				if calls == len(c.responses) {
					t.Fatalf("%s: more than %d calls", name, calls)
				}
				calls++
				return Drain{Drained: c.responses[calls-1]}, nil
			}
			const timeout = 3 * time.Second // passes between the third and the fourth call
			got, err := AwaitDrain(t.Context(), timeout, fetch, func(Drain) {})
			if err != nil || got.Drained != c.wantDrained || calls != len(c.responses) {
				t.Errorf("%s: got %+v and %v after %d calls, want drained=%t after %d", name, got, err, calls, c.wantDrained, len(c.responses))
			}
		})
	}
}
