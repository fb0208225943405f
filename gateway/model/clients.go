package model

import (
	"cmp"
	"crypto/sha256"
	"encoding/hex"
	"net/netip"
	"slices"
)

// ClientsID is a hash of what Clients hold: 32 hex digits, the first 128 bits of a SHA-256. Routes that are open to the same
// addresses share them, whoever wrote the lists.
type ClientsID string

// ClientsPrefix begins the name under which a list is pushed.
const ClientsPrefix = "clients-"

// Name is what routes and filters call the list in pushed objects.
func (id ClientsID) Name() string { return ClientsPrefix + string(id) }

// Clients are the client addresses that a route is open to; all others get 403. The zero value lets nobody in. An IPv4
// address that is written as IPv6 (::ffff:10.0.0.1) is the IPv4 address.
type Clients struct {
	ID ClientsID `json:"ID"`
	// IPv4 and IPv6 are sorted; no two ranges overlap or touch.
	IPv4 []AddressRange `json:"IPv4"`
	IPv6 []AddressRange `json:"IPv6"`
}

// AddressRange holds both of its ends.
type AddressRange struct {
	First netip.Addr `json:"First"`
	Last  netip.Addr `json:"Last"`
}

// NewClients lets in the addresses of allow but those of deny. A nil allow means every address; an empty one none.
// It gives nil when nobody is kept out.
func NewClients(allow, deny []netip.Prefix) *Clients {
	c := &Clients{IPv4: rangesOf(deny, true), IPv6: rangesOf(deny, false)}
	c.IPv4, c.IPv6 = outside(c.IPv4, wholeIPv4()), outside(c.IPv6, wholeIPv6())
	if allow != nil {
		c.IPv4, c.IPv6 = overlap(c.IPv4, rangesOf(allow, true)), overlap(c.IPv6, rangesOf(allow, false))
	}
	return c.named()
}

// Within gives the addresses that both let in; nil lets everybody in.
func (c *Clients) Within(o *Clients) *Clients {
	switch {
	case c == nil || c == o:
		return o
	case o == nil:
		return c
	}
	both := &Clients{IPv4: overlap(c.IPv4, o.IPv4), IPv6: overlap(c.IPv6, o.IPv6)}
	return both.named()
}

// Holds reports whether an address is let in. One that is not valid is not.
func (c *Clients) Holds(a netip.Addr) bool {
	if c == nil {
		return true
	}
	a = a.WithZone("").Unmap()
	ranges := c.IPv6
	if a.Is4() {
		ranges = c.IPv4
	}
	return slices.ContainsFunc(ranges, func(r AddressRange) bool { return r.First.Compare(a) <= 0 && a.Compare(r.Last) <= 0 })
}

func (c *Clients) named() *Clients {
	if slices.Equal(c.IPv4, []AddressRange{wholeIPv4()}) && slices.Equal(c.IPv6, []AddressRange{wholeIPv6()}) {
		return nil
	}
	hash := sha256.New()
	for _, r := range slices.Concat(c.IPv4, c.IPv6) {
		hash.Write(r.First.AsSlice()) // 4 or 16 bytes, so that families cannot be mistaken for one another
		hash.Write(r.Last.AsSlice())
	}
	// The number of ranges of IPv4 keeps four of them apart from one of IPv6.
	hash.Write([]byte{byte(len(c.IPv4) >> 16), byte(len(c.IPv4) >> 8), byte(len(c.IPv4))})
	c.ID = ClientsID(hex.EncodeToString(hash.Sum(nil)[:16]))
	return c
}

func wholeIPv4() AddressRange {
	return AddressRange{netip.IPv4Unspecified(), netip.AddrFrom4([4]byte{255, 255, 255, 255})}
}

func wholeIPv6() AddressRange { return RangeOf(netip.PrefixFrom(netip.IPv6Unspecified(), 0)) }

// mappedBits is the length of ::ffff:0:0/96, whose addresses are those of IPv4.
const mappedBits = 96

// rangesOf gives the networks of one family as ranges.
func rangesOf(prefixes []netip.Prefix, v4 bool) []AddressRange { //nolint:revive // flag-parameter: a family
	var all []AddressRange
	for _, p := range prefixes {
		if p.Addr().Is4In6() && p.Bits() >= mappedBits {
			p = netip.PrefixFrom(p.Addr().Unmap(), p.Bits()-mappedBits)
		}
		if p.IsValid() && p.Addr().Is4() == v4 {
			all = append(all, RangeOf(p.Masked()))
		}
	}
	slices.SortFunc(all, func(a, b AddressRange) int { return cmp.Or(a.First.Compare(b.First), a.Last.Compare(b.Last)) })
	joined := all[:0]
	for _, r := range all {
		if n := len(joined); n > 0 && (r.First.Compare(joined[n-1].Last) <= 0 || r.First == joined[n-1].Last.Next()) {
			if r.Last.Compare(joined[n-1].Last) > 0 {
				joined[n-1].Last = r.Last
			}
			continue
		}
		joined = append(joined, r)
	}
	return joined
}

// RangeOf gives the first and the last address of a masked prefix.
func RangeOf(p netip.Prefix) AddressRange {
	last := p.Addr().AsSlice()
	for i := range last {
		if ones := p.Bits() - 8*i; ones <= 0 {
			last[i] = 0xff
		} else if ones < 8 {
			last[i] |= 0xff >> ones
		}
	}
	end, _ := netip.AddrFromSlice(last) // of the length of an address, as it was one
	return AddressRange{p.Addr(), end}
}

// outside gives what of the whole is in none of the ranges.
func outside(ranges []AddressRange, whole AddressRange) []AddressRange {
	var rest []AddressRange
	next := whole.First
	for _, r := range ranges {
		if next.Less(r.First) {
			rest = append(rest, AddressRange{next, r.First.Prev()})
		}
		if next = r.Last.Next(); !next.IsValid() {
			return rest
		}
	}
	return append(rest, AddressRange{next, whole.Last})
}

// overlap gives what is in both lists.
func overlap(a, b []AddressRange) []AddressRange {
	var both []AddressRange
	for len(a) > 0 && len(b) > 0 {
		first := a[0].First
		last := a[0].Last
		if first.Less(b[0].First) {
			first = b[0].First
		}
		if b[0].Last.Less(last) {
			last = b[0].Last
		}
		if first.Compare(last) <= 0 {
			both = append(both, AddressRange{first, last})
		}
		if a[0].Last.Less(b[0].Last) {
			a = a[1:]
		} else {
			b = b[1:]
		}
	}
	return both
}
