package luastate

import (
	"strings"
	"testing"
)

// The sizes of the slab: powers of two to half a page, then whole pages.
func TestEntryBytes(t *testing.T) {
	for _, tc := range []struct {
		key, value int
		want       int64
	}{{11, 32, 128}, {37, 23, 128}, {37, 24, 256}, {37, 1943, 2048}, {37, 1944, 4096}, {37, 4096, 8192}} {
		if got := entryBytes(tc.key, tc.value); got != tc.want {
			t.Errorf("entryBytes(%d, %d) = %d, want %d", tc.key, tc.value, got, tc.want)
		}
	}
}

// lua/spec/control/checksum_spec.lua has the same dict and sum.
func TestChecksum(t *testing.T) {
	hash := strings.Repeat("a", hashBytes)
	if got := Checksum(map[string]string{"host/a": hash, "host/b": hash}, map[string]int{hash: 1}); got != 797527392 {
		t.Errorf("the checksum is %d", got)
	}
}
