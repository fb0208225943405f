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
	}{{11, 32, 128}, {37, 23, 128}, {37, 24, 256}, {37, 1943, 2048}, {37, 1944, 4096}, {37, 4096, 8192}} {
		if got := entryBytes(tc.keyLength, tc.valueLength); got != tc.want {
			t.Errorf("entryBytes(%d, %d) = %d, want %d", tc.keyLength, tc.valueLength, got, tc.want)
		}
	}
}

// Go and Lua must compute the same checksum. lua/spec/control/checksum_spec.lua expects the same value for the same dict.
func TestChecksum(t *testing.T) {
	hash := strings.Repeat("a", hashBytes)
	if got := Checksum(map[string]string{"host/a": hash, "host/b": hash}, map[string]int{hash: 1}); got != 797527392 {
		t.Errorf("the checksum is %d", got)
	}
}
