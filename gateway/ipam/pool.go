// Package ipam allocates IP addresses from pools to objects such as LoadBalancer Services and Gateways. It is deterministic and does no
// I/O, so the same input gives the same addresses on every host.
package ipam

import (
	"cmp"
	"encoding/binary"
	"fmt"
	"iter"
	"math"
	"math/bits"
	"net/netip"
	"slices"
	"strings"

	"go4.org/netipx"
	"k8s.io/apimachinery/pkg/labels"

	"headgate/gateway/model"
	"headgate/gateway/problem"
	"headgate/gateway/snapshot"
)

// Pool is a set of IP addresses, with rules for which objects may use them.
type Pool struct {
	Name   string  `json:"Name"`
	Ranges []Range `json:"Ranges"`
	// Interface is the network interface for the addresses. "" selects the interface whose subnet contains the address.
	Interface string `json:"Interface"`
	// Manual assigns addresses only to objects that ask for the pool or for one of its addresses.
	Manual bool `json:"Manual"`
	// AvoidBuggyIPs leaves out IPv4 addresses that end in .0 or .255.
	AvoidBuggyIPs bool `json:"AvoidBuggyIPs"`
	// Priority orders the pools: 1 is tried first, then 2, and so on. 0 means no priority, and such pools are tried last.
	Priority int `json:"Priority"`
	// If Namespaces or NamespaceSelectors is set, the object's namespace must be listed or match a selector.
	// If Selectors is set, the object's own labels must also match one of them.
	Namespaces         []string   `json:"Namespaces"`
	NamespaceSelectors []Selector `json:"NamespaceSelectors"`
	Selectors          []Selector `json:"Selectors"`
}

func (p *Pool) Contains(a netip.Addr) bool {
	return !p.avoidsAsBuggy(a) && slices.ContainsFunc(p.Ranges, func(r Range) bool { return r.overlaps(Range{a, a}) })
}

func (p *Pool) Overlaps(o *Pool) bool {
	return slices.ContainsFunc(p.Ranges, func(r Range) bool { return slices.ContainsFunc(o.Ranges, r.overlaps) })
}

// Size returns the number of usable addresses. An IPv6 range counts as at most 2^32 addresses.
func (p *Pool) Size() uint64 {
	var size uint64
	for _, r := range p.Ranges {
		size += r.size()
		if p.AvoidBuggyIPs && r.First.Is4() {
			size -= r.countBuggyIPs()
		}
	}
	return size
}

func (r Range) countBuggyIPs() uint64 {
	// Both bounds are inclusive.
	countMultiplesOf256 := func(from, to uint64) uint64 { return to/256 - (from-1)/256 }
	_, first := toUint128(r.First)
	_, last := toUint128(r.Last)
	// As a number, an address that ends in .0 is a multiple of 256. An address that ends in .255 becomes one when 1 is added.
	endingIn0 := countMultiplesOf256(first, last)
	endingIn255 := countMultiplesOf256(first+1, last+1)
	return endingIn0 + endingIn255
}

func (p *Pool) avoidsAsBuggy(a netip.Addr) bool {
	if !p.AvoidBuggyIPs || !a.Is4() {
		return false
	}
	lastOctet := a.As4()[3]
	return lastOctet == 0 || lastOctet == 255
}

func (p *Pool) hasFamily(family snapshot.Family) bool {
	return slices.ContainsFunc(p.Ranges, func(r Range) bool { return snapshot.FamilyOf(r.First) == family })
}

// addresses iterates over the pool's addresses of one IP family. Within each range, it starts at the offset and wraps around.
func (p *Pool) addresses(family snapshot.Family, offset uint64) iter.Seq[netip.Addr] {
	return func(yield func(netip.Addr) bool) {
		for _, r := range p.Ranges {
			if snapshot.FamilyOf(r.First) != family {
				continue
			}
			size := r.size()
			for i := range size {
				address := r.addressAt((offset + i) % size)
				if p.avoidsAsBuggy(address) {
					continue
				}
				if !yield(address) {
					return
				}
			}
		}
	}
}

// Among the pools without a priority, as in MetalLB, a restricted pool comes before an unrestricted one.
func comparePools(a, b Pool) int {
	rank := func(p *Pool) int {
		if p.Priority != 0 {
			return p.Priority
		}
		if p.isRestricted() {
			return math.MaxInt - 1
		}
		return math.MaxInt
	}
	return cmp.Compare(rank(&a), rank(&b))
}

// Range is an inclusive range of addresses of one IP family.
type Range model.AddressRange

// ParseRange reads an address, a CIDR, or two addresses with a hyphen between them.
func ParseRange(text string) (Range, error) {
	r, ok := parseRangeSyntax(text)
	if !ok {
		return Range{}, fmt.Errorf("%s is not a range of addresses: write one such as 192.0.2.16/28 or 192.0.2.20-192.0.2.29",
			problem.Quote(text))
	}
	usable := func(a netip.Addr) bool { return a.IsGlobalUnicast() && !a.Is4In6() && a.Zone() == "" }
	switch {
	case r.First.Is4() != r.Last.Is4():
		return Range{}, fmt.Errorf("%s mixes IPv4 and IPv6: write a range for each", problem.Quote(text))
	case r.Last.Less(r.First):
		return Range{}, fmt.Errorf("%s ends before it begins: write %s", problem.Quote(text), Range{r.Last, r.First})
	case !usable(r.First) || !usable(r.Last):
		return Range{}, fmt.Errorf("%s holds addresses that hosts cannot share: write unicast addresses of the edge hosts' network",
			problem.Quote(text))
	}
	return r, nil
}

func parseRangeSyntax(text string) (r Range, ok bool) {
	if prefix, err := netip.ParsePrefix(strings.TrimSpace(text)); err == nil {
		return Range(model.RangeOf(prefix.Masked())), true
	}
	from, to, hasHyphen := strings.Cut(text, "-")
	if !hasHyphen {
		to = from
	}
	first, firstErr := netip.ParseAddr(strings.TrimSpace(from))
	last, lastErr := netip.ParseAddr(strings.TrimSpace(to))
	return Range{First: first, Last: last}, firstErr == nil && lastErr == nil
}

func (r Range) String() string {
	if prefix, ok := r.ipRange().Prefix(); ok {
		return prefix.String()
	}
	return r.First.String() + "-" + r.Last.String()
}

func (r Range) overlaps(o Range) bool { return r.ipRange().Overlaps(o.ipRange()) }

func (r Range) ipRange() netipx.IPRange { return model.AddressRange(r).IPRange() }

func (r Range) size() uint64 {
	firstHigh, firstLow := toUint128(r.First)
	lastHigh, lastLow := toUint128(r.Last)
	differenceLow, borrow := bits.Sub64(lastLow, firstLow, 0)
	differenceHigh := lastHigh - firstHigh - borrow
	const maxSize = 1 << 32
	if differenceHigh > 0 || differenceLow >= maxSize {
		return maxSize
	}
	return differenceLow + 1
}

func (r Range) addressAt(index uint64) netip.Addr {
	high, low := toUint128(r.First)
	low, carry := bits.Add64(low, index, 0)
	var raw [16]byte
	binary.BigEndian.PutUint64(raw[:], high+carry)
	binary.BigEndian.PutUint64(raw[8:], low)
	return netip.AddrFrom16(raw).Unmap()
}

func toUint128(a netip.Addr) (high, low uint64) {
	raw := a.As16()
	return binary.BigEndian.Uint64(raw[:]), binary.BigEndian.Uint64(raw[8:])
}

// Selector is a label selector in the syntax of `kubectl --selector`. An invalid selector matches nothing.
type Selector string

// Selectors converts strings to Selectors without validating them.
func Selectors(texts []string) []Selector {
	var list []Selector
	for _, text := range texts {
		list = append(list, Selector(text))
	}
	return list
}

func (s Selector) Validate() error {
	if _, err := labels.Parse(string(s)); err != nil {
		return fmt.Errorf(`%q is not a label selector: write one such as "tier=public" or "env in (test,stage),!legacy"`, s)
	}
	return nil
}

func anyMatches(selectors []Selector, set map[string]string) bool {
	return slices.ContainsFunc(selectors, func(s Selector) bool {
		parsed, err := labels.Parse(string(s))
		return err == nil && parsed.Matches(labels.Set(set))
	})
}
