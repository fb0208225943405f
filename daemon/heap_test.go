package daemon

import (
	"runtime"
	"testing"
)

// The GC percentage lets the heap grow by 32 MiB, but stays between 20 and 800.
func TestGCPercentForLiveHeapSize(t *testing.T) {
	const mib = 1 << 20
	for _, c := range []struct {
		live uint64
		want int
	}{
		{0, 800}, {mib, 800}, {4 * mib, 800}, {10 * mib, 320}, {32 * mib, 100}, {64 * mib, 50}, {106 * mib, 30}, {160 * mib, 20}, {1 << 40, 20},
	} {
		if got := gcPercentFor(c.live); got != c.want {
			t.Errorf("with %d bytes: %d percent, want %d", c.live, got, c.want)
		}
	}
}

func TestGCPercentChangesOnlyByMoreThanATenth(t *testing.T) {
	for _, c := range []struct {
		wanted, current int
		want            bool
	}{
		{50, 50, false}, {55, 50, false}, {56, 50, true}, {300, 320, false}, {280, 320, true}, {800, 50, true}, {50, 800, true},
	} {
		if got := isWorthChanging(c.wanted, c.current); got != c.want {
			t.Errorf("%d after %d: %t, want %t", c.wanted, c.current, got, c.want)
		}
	}
}

func TestLiveBytes(t *testing.T) {
	const size = 64 << 20
	kept := make([]byte, size)
	runtime.GC()
	if got := liveBytes(); got < size {
		t.Errorf("%d bytes are live, want at least %d", got, len(kept))
	}
	runtime.KeepAlive(kept)
}
