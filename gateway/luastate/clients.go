package luastate

import (
	"encoding/hex"
	"net/netip"
	"strings"

	"headgate/gateway/model"
)

// allowListKeyPrefix is the prefix of the keys ("pointers") under which the proxy stores IP allow-lists. They use the existing kind
// "setting", because an older proxy rejects an update that contains an unknown kind.
const allowListKeyPrefix = "setting/" + model.ClientsPrefix

// AllowListName returns the name by which routes and filters reference an allow-list, or "" for an empty ID.
func AllowListName(id model.IPAllowListID) string {
	if id == "" {
		return ""
	}
	return id.Name()
}

func allowListSortsBefore(a, b *model.IPAllowList) bool { return a.ID < b.ID }

// allowListObject encodes an allow-list as the ascending bounds of its ranges. Each range contributes its first address and the
// address after its end. IPv4 bounds are numbers, and IPv6 bounds are hexadecimal. For 10.0.0.0/8 and 2001:db8::/32, the result is:
//
//	{"ipv4": [167772160, 184549376], "ipv6": ["20010db8", "20010db9"]}
//
// An address is allowed if it has passed an odd number of bounds, which means that those bounds are less than or equal to it. For example,
// 10.1.2.3 has passed one IPv4 bound and is allowed, while 11.0.0.1 has passed both and is not.
func allowListObject(list *model.IPAllowList) *Object {
	var j jsonWriter
	j.allowList(list)
	return newObject(allowListKeyPrefix+string(list.ID), j.buf)
}

// allowList writes the JSON that is described at allowListObject.
func (j *jsonWriter) allowList(list *model.IPAllowList) {
	j.object(func() {
		// Each range gives two elements: its lower bound at an even index, and its upper bound at the following odd index.
		j.field(fieldIPv4).array(2*len(list.IPv4), func(i int) {
			r := list.IPv4[i/2]
			if i%2 == 0 {
				j.number(ipv4ToNumber(r.First))
			} else {
				j.number(ipv4ToNumber(r.Last) + 1)
			}
		})
		bounds := ipv6Bounds(list.IPv6)
		j.field(fieldIPv6).array(len(bounds), func(i int) { j.text(bounds[i]) })
	})
}

func ipv4ToNumber(a netip.Addr) int64 {
	n := int64(0)
	for _, b := range a.AsSlice() {
		n = n<<8 | int64(b)
	}
	return n
}

// ipv6Bounds returns the bounds of the ranges. A range that ends at the highest address has no upper bound.
func ipv6Bounds(ranges []model.AddressRange) []string {
	var bounds []string
	for _, r := range ranges {
		bounds = append(bounds, trimmedHex(r.First))
		if afterLast := r.Last.Next(); afterLast.IsValid() {
			bounds = append(bounds, trimmedHex(afterLast))
		}
	}
	return bounds
}

// trimmedHex returns the address in hexadecimal, without trailing zero bytes.
func trimmedHex(a netip.Addr) string {
	return hex.EncodeToString([]byte(strings.TrimRight(string(a.AsSlice()), "\x00")))
}
