package luastate

import (
	"encoding/hex"
	"net/netip"
	"strings"

	"headgate/gateway/model"
)

// allowListKeyPrefix is the prefix of the keys ("pointers") under which the proxy stores IP allow-lists. They use the existing kind
// "setting", as they do in stored states.
const allowListKeyPrefix = "setting/" + model.ClientsPrefix

// AllowListName returns the name by which routes and filters reference an allow-list, or "" for an empty ID.
func AllowListName(id model.IPAllowListID) string {
	if id == "" {
		return ""
	}
	return id.Name()
}

func allowListSortsBefore(a, b *model.IPAllowList) bool { return a.ID < b.ID }

// allowList holds the ascending bounds of the allowed ranges. Each range contributes its first address and the
// address after its end. IPv4 bounds are numbers, and IPv6 bounds are hexadecimal. For 10.0.0.0/8 and 2001:db8::/32, the result is:
//
//	{"ipv4": [167772160, 184549376], "ipv6": ["20010db8", "20010db9"]}
//
// An address is allowed if it has passed an odd number of bounds, which means that those bounds are less than or equal to it. For example,
// 10.1.2.3 has passed one IPv4 bound and is allowed, while 11.0.0.1 has passed both and is not.
type allowList struct {
	IPv4 []int64  `json:"ipv4"`
	IPv6 []string `json:"ipv6" show:"plain"`
}

func newAllowList(list *model.IPAllowList) *allowList {
	bounds := make([]int64, 0, 2*len(list.IPv4))
	for _, r := range list.IPv4 {
		bounds = append(bounds, ipv4ToNumber(r.First), ipv4ToNumber(r.Last)+1)
	}
	return &allowList{IPv4: bounds, IPv6: ipv6Bounds(list.IPv6)}
}

func allowListObject(list *model.IPAllowList) *Object {
	return newObject(allowListKeyPrefix+string(list.ID), encodeBody(newAllowList(list)))
}

func ipv4ToNumber(a netip.Addr) int64 {
	n := int64(0)
	for _, b := range a.AsSlice() {
		n = n<<8 | int64(b)
	}
	return n
}

// A range that ends at the highest address has no upper bound.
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

func trimmedHex(a netip.Addr) string {
	return hex.EncodeToString([]byte(strings.TrimRight(string(a.AsSlice()), "\x00")))
}
