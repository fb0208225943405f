package model

import (
	"net/netip"
	"slices"
)

// Prefixes returns the fewest networks that hold the same addresses, sorted. It is nil only for nil.
func (c *Clients) Prefixes() []netip.Prefix {
	if c == nil {
		return nil
	}
	prefixes := []netip.Prefix{}
	for _, r := range slices.Concat(c.IPv4, c.IPv6) {
		prefixes = append(prefixes, r.Prefixes()...)
	}
	return prefixes
}

// Prefixes returns the fewest networks that hold the same addresses, sorted.
func (r AddressRange) Prefixes() []netip.Prefix {
	var prefixes []netip.Prefix
	for next := r.First; next.IsValid() && !r.Last.Less(next); {
		p := netip.PrefixFrom(next, next.BitLen())
		for p.Bits() > 0 {
			wider := netip.PrefixFrom(next, p.Bits()-1)
			if wider != wider.Masked() || r.Last.Less(RangeOf(wider).Last) {
				break
			}
			p = wider
		}
		prefixes, next = append(prefixes, p), RangeOf(p).Last.Next()
	}
	return prefixes
}
