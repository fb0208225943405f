package luastate

import (
	"encoding/binary"
	"encoding/hex"
	"encoding/json"
	"fmt"
	"math"
	"net/netip"
	"slices"
	"strings"

	"headgate/gateway/filter"
)

// maxShownRanges limits how many ranges of an IP allow-list appear in its description.
const maxShownRanges = 10

// describeAllowListOfRoute describes the IP allow-list that a route references by name. The result is one human-readable setting, such as
// allowlist-source-range = "10.0.0.0/8,192.0.2.7".
//
// The list itself is pushed to the proxy as a separate JSON object. If refs cannot find that object, the result shows only the name.
func describeAllowListOfRoute(name string, refs References) filter.Settings {
	if refs.LookUpObject != nil {
		var f fields // a JSON object whose values are still encoded
		if json.Unmarshal(refs.LookUpObject("setting/"+name), &f) == nil {
			return describeAllowList(name, f, "allowlist-source-range", "denylist-source-range")
		}
	}
	return filter.Settings{}.Add("allowlist-source-range", name, "") // the last argument is the setting's default value
}

// describeAllowList describes an encoded allow-list. The list stores each allowed range as two bounds: the first address of the range, and
// the address after its end. For example, 10.0.0.0/8 has the bounds 10.0.0.0 and 11.0.0.0.
//
// Normally, the result shows the allowed ranges under allowedLabel. A deny-list is stored in the same form, as the ranges around the denied
// networks. For such a list, the result shows the denied networks under deniedLabel.
//
// A long list is shortened, and noteIfTooLong is appended in parentheses: "10.0.0.0/8,… and 25 more (NOTE)". For a route, the note is the
// list's name, which contains a hash of all ranges. So two lists get different descriptions even if they differ only in an omitted range.
func describeAllowList(noteIfTooLong string, list fields, allowedLabel, deniedLabel string) filter.Settings {
	// read decodes one field of the JSON object. IPv4 bounds are stored as numbers, and IPv6 bounds as strings.
	encodedBounds4 := read[[]uint64](list, fieldIPv4)
	encodedBounds6 := read[[]string](list, fieldIPv6)
	var bounds4, bounds6 []netip.Addr
	for _, n := range encodedBounds4 {
		// The bound after 255.255.255.255 is not an address. Dropping it leaves the last range open-ended.
		if n <= math.MaxUint32 {
			var address [4]byte
			binary.BigEndian.PutUint32(address[:], uint32(n))
			bounds4 = append(bounds4, netip.AddrFrom4(address))
		}
	}
	// IPv6 bounds are hexadecimal, without trailing zero bytes.
	for _, digits := range encodedBounds6 {
		var padded [16]byte
		if b, err := hex.DecodeString(digits); err == nil && len(b) <= len(padded) {
			copy(padded[:], b)
			bounds6 = append(bounds6, netip.AddrFrom16(padded))
		}
	}
	label := allowedLabel
	// Recognize a deny-list by its first allowed ranges, which start at the lowest addresses, 0.0.0.0 and ::.
	// elementAt is like indexing, but returns the zero value for an empty list.
	isDenyList := elementAt(bounds4, 0) == netip.IPv4Unspecified() && elementAt(bounds6, 0) == netip.IPv6Unspecified()
	if isDenyList {
		label = deniedLabel
		// Drop the first bound, so that each pair encloses a denied range. For example, the allowed ranges with the bounds
		// [0.0.0.0, 10.0.0.0, 11.0.0.0] become the denied range [10.0.0.0, 11.0.0.0].
		bounds4 = bounds4[1:]
		bounds6 = bounds6[1:]
	}
	all := append(formatBounds(bounds4), formatBounds(bounds6)...)
	value := strings.Join(all[:min(len(all), maxShownRanges)], ",")
	if more := len(all) - maxShownRanges; more > 0 {
		value += fmt.Sprintf(" and %d more (%s)", more, noteIfTooLong)
	}
	if value == "" {
		value = "nobody"
	}
	return filter.Settings{}.Add(label, value, "")
}

// formatBounds formats each pair of bounds as a range. A final bound without a partner starts a range that ends at the highest address.
func formatBounds(bounds []netip.Addr) []string {
	var all []string
	for pair := range slices.Chunk(bounds, 2) {
		first, last := pair[0], highestAddressOfFamily(pair[0])
		if len(pair) == 2 {
			last = pair[1].Prev()
		}
		all = append(all, formatRange(first, last))
	}
	return all
}

func highestAddressOfFamily(a netip.Addr) netip.Addr {
	bytes := a.AsSlice()
	for i := range bytes {
		bytes[i] = 0xff
	}
	last, _ := netip.AddrFromSlice(bytes) // cannot fail, because the length is unchanged
	return last
}

// formatRange formats a range as a single address or a CIDR if possible, and otherwise as "first-last".
func formatRange(first, last netip.Addr) string {
	if first == last {
		return first.String()
	}
	firstBytes := first.AsSlice()
	lastBytes := last.AsSlice()
	// Look for a prefix length whose network starts at first and ends at last.
	for bits := range first.BitLen() {
		network := netip.PrefixFrom(first, bits)
		if network.Masked().Addr() != first {
			continue
		}
		// Set all host bits to get the network's last address.
		end := slices.Clone(firstBytes)
		for i := bits; i < first.BitLen(); i++ {
			end[i/8] |= 0x80 >> (i % 8) // bit i, counted from the most significant bit of the address
		}
		if slices.Equal(end, lastBytes) {
			return network.String()
		}
	}
	return first.String() + "-" + last.String()
}
