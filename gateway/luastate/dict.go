package luastate

import (
	"hash/crc32"
	"math/bits"
)

// What an entry of an nginx shared dict costs (ngx_http_lua_shdict.c, ngx_slab.c): a red-black tree
// node and the entry's own header stand before key and value; the slab rounds up to a power of two
// below half a page, and to whole pages above.
const (
	// SlabPageBytes is the size of a page of the slab.
	SlabPageBytes    = 4096
	entryHeaderBytes = 32 + 36
	slabLargestBytes = SlabPageBytes / 2
	slabLeastBytes   = 8
	hashBytes        = 32
	bodyKeyBytes     = len("body/") + hashBytes
)

// PointerBytes is what a pointer takes in the dict.
func PointerBytes(pointer string) int64 { return entryBytes(len(pointer), hashBytes) }

// BodyBytes is what a body of that length takes in the dict.
func BodyBytes(length int) int64 { return entryBytes(bodyKeyBytes, length) }

func (o *Object) dictBytes() int64 {
	if o.Kept() {
		return PointerBytes(o.Pointer) + BodyBytes(0)
	}
	return PointerBytes(o.Pointer) + BodyBytes(len(o.Body))
}

func entryBytes(key, value int) int64 {
	n := entryHeaderBytes + key + value
	if n > slabLargestBytes {
		return int64((n + SlabPageBytes - 1) / SlabPageBytes * SlabPageBytes)
	}
	return int64(max(slabLeastBytes, 1<<bits.Len(uint(n-1)))) //nolint:gosec // n is at least the header
}

// Checksum is that of a dict with these pointers and bodies, as lua/headgate/control/checksum.lua keeps it: the sum of the CRC-32 of each
// pointer with its hash, and of the hash of each body.
func Checksum(pointers map[string]string, bodies map[string]int) (sum uint32) {
	var text []byte
	add := func(pointer, hash string) {
		text = append(append(text[:0], pointer...), hash...)
		sum += crc32.ChecksumIEEE(text)
	}
	for pointer, hash := range pointers {
		add(pointer, hash)
	}
	for hash := range bodies {
		add("", hash)
	}
	return sum
}
