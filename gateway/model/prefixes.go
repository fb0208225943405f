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
func (r AddressRange) Prefixes() []netip.Prefix { return r.IPRange().Prefixes() }
