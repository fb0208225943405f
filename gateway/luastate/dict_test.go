package luastate

import (
	"strings"
	"testing"
)

// An entry of an nginx shared dict needs a 68-byte header plus its key and value. nginx rounds that up to a power of two,
// or to whole 4,096-byte pages above 2,048 bytes. Most cases lie just below or above such a boundary.
func TestEntryBytes(t *testing.T) {
	for _, tc := range []struct {
		keyLength, valueLength int
		want                   int64
	}{
		{keyLength: 11, valueLength: 32, want: 128},
		{keyLength: 37, valueLength: 23, want: 128}, // 68 + 37 + 23 is exactly 128
		{keyLength: 37, valueLength: 24, want: 256},
		{keyLength: 37, valueLength: 1943, want: 2048}, // 68 + 37 + 1943 is exactly 2048
		{keyLength: 37, valueLength: 1944, want: 4096},
		{keyLength: 37, valueLength: 4096, want: 8192},
	} {
		if got := entryBytes(tc.keyLength, tc.valueLength); got != tc.want {
			t.Errorf("entryBytes(%d, %d) = %d, want %d", tc.keyLength, tc.valueLength, got, tc.want)
		}
	}
}

// Go and Lua must compute the same checksum. lua/spec/control/checksum_spec.lua expects the same value for the same dict.
func TestChecksum(t *testing.T) {
	hash := strings.Repeat("a", hashBytes)
	// The dict stores each object's JSON under its hash. Here, two names refer to the same object, which is one byte long.
	hashesByName := map[string]string{"host/a": hash, "host/b": hash}
	lengthsByHash := map[string]int{hash: 1}
	if got := Checksum(hashesByName, lengthsByHash); got != 797527392 {
		t.Errorf("the checksum is %d", got)
	}
}
