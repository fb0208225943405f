// Package ipam gives addresses from pools to the objects that ask for them, whatever their kind. It does no I/O: the same pools,
// claims and leases give the same result on every host. gateway/compose runs it.
package ipam

import (
	"cmp"
	"encoding/binary"
	"errors"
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

// Pool is a set of addresses, and who may have them.
type Pool struct {
	Name   string  `json:"Name"`
	Ranges []Range `json:"Ranges"`
	// Interface is "" for the one whose network holds the address.
	Interface string `json:"Interface"`
	// Manual assigns addresses only to objects that ask for the pool or for one of its addresses.
	Manual bool `json:"Manual"`
	// AvoidBuggyIPs leaves out IPv4 addresses that end in .0 or .255.
	AvoidBuggyIPs bool `json:"AvoidBuggyIPs"`
	// Priority orders the pools: 1 is tried first, and 0 last.
	Priority int `json:"Priority"`
	// An object must be in one of Namespaces or match one of NamespaceSelectors, if there are any, and match one of Selectors, if there are any.
	Namespaces         []string   `json:"Namespaces"`
	NamespaceSelectors []Selector `json:"NamespaceSelectors"`
	Selectors          []Selector `json:"Selectors"`
}

// Contains reports whether the pool gives out the address.
func (p *Pool) Contains(a netip.Addr) bool {
	return !p.avoids(a) && slices.ContainsFunc(p.Ranges, func(r Range) bool { return r.overlaps(Range{a, a}) })
}

// Overlaps reports whether two pools have an address in common.
func (p *Pool) Overlaps(o *Pool) bool {
	return slices.ContainsFunc(p.Ranges, func(r Range) bool { return slices.ContainsFunc(o.Ranges, r.overlaps) })
}

// Size is the number of its addresses. A range counts as 2^32 at most.
func (p *Pool) Size() uint64 {
	var size uint64
	for _, r := range p.Ranges {
		size += r.size()
		if p.AvoidBuggyIPs && r.First.Is4() {
			_, first := halves(r.First)
			_, last := halves(r.Last)
			size -= last/256 - (first-1)/256 + (last+1)/256 - first/256
		}
	}
	return size
}

func (p *Pool) avoids(a netip.Addr) bool {
	return p.AvoidBuggyIPs && a.Is4() && (a.As4()[3] == 0 || a.As4()[3] == 255)
}

func (p *Pool) has(family snapshot.Family) bool {
	return slices.ContainsFunc(p.Ranges, func(r Range) bool { return snapshot.FamilyOf(r.First) == family })
}

// addresses yields those of one family. Each range starts at the offset and wraps around.
func (p *Pool) addresses(family snapshot.Family, offset uint64) iter.Seq[netip.Addr] {
	return func(yield func(netip.Addr) bool) {
		for _, r := range p.Ranges {
			if snapshot.FamilyOf(r.First) != family {
				continue
			}
			for i, size := uint64(0), r.size(); i < size; i++ {
				if a := r.at((offset + i) % size); !p.avoids(a) && !yield(a) {
					return
				}
			}
		}
	}
}

// comparePools orders by priority, and puts restricted pools before unrestricted ones, as MetalLB does.
func comparePools(a, b Pool) int {
	rank := func(p *Pool) int {
		return cmp.Or(p.Priority, math.MaxInt-min(1, len(p.Namespaces)+len(p.NamespaceSelectors)+len(p.Selectors)))
	}
	return cmp.Compare(rank(&a), rank(&b))
}

// Range includes both of its ends, which are of one family.
type Range model.AddressRange

// ParseRange reads an address, a CIDR, or two addresses with a hyphen between them.
func ParseRange(text string) (Range, error) {
	from, to, isRange := strings.Cut(text, "-")
	if !isRange {
		to = from
	}
	first, firstErr := netip.ParseAddr(strings.TrimSpace(from))
	last, lastErr := netip.ParseAddr(strings.TrimSpace(to))
	r := Range{first, last}
	if prefix, err := netip.ParsePrefix(strings.TrimSpace(text)); err == nil {
		r = Range(model.RangeOf(prefix.Masked()))
	} else if errors.Join(firstErr, lastErr) != nil {
		return Range{}, fmt.Errorf("%s is not a range of addresses: write one such as 192.0.2.16/28 or 192.0.2.20-192.0.2.29", problem.Quote(text))
	}
	usable := func(a netip.Addr) bool { return a.IsGlobalUnicast() && !a.Is4In6() && a.Zone() == "" }
	switch {
	case r.First.Is4() != r.Last.Is4():
		return Range{}, fmt.Errorf("%s mixes IPv4 and IPv6: write a range for each", problem.Quote(text))
	case r.Last.Less(r.First):
		return Range{}, fmt.Errorf("%s ends before it begins: write %s", problem.Quote(text), Range{r.Last, r.First})
	case !usable(r.First) || !usable(r.Last):
		return Range{}, fmt.Errorf("%s holds addresses that hosts cannot share: write unicast addresses of the edge hosts' network", problem.Quote(text))
	}
	return r, nil
}

// String gives a form that ParseRange reads.
func (r Range) String() string {
	if prefix, ok := r.ipRange().Prefix(); ok {
		return prefix.String()
	}
	return r.First.String() + "-" + r.Last.String()
}

func (r Range) overlaps(o Range) bool { return r.ipRange().Overlaps(o.ipRange()) }

func (r Range) ipRange() netipx.IPRange { return model.AddressRange(r).IPRange() }

func (r Range) size() uint64 {
	firstHigh, firstLow := halves(r.First)
	lastHigh, lastLow := halves(r.Last)
	low, borrow := bits.Sub64(lastLow, firstLow, 0)
	if lastHigh-firstHigh-borrow > 0 {
		low = math.MaxUint64
	}
	return min(low, math.MaxUint32) + 1
}

func (r Range) at(index uint64) netip.Addr {
	high, low := halves(r.First)
	low, carry := bits.Add64(low, index, 0)
	var raw [16]byte
	binary.BigEndian.PutUint64(raw[:], high+carry)
	binary.BigEndian.PutUint64(raw[8:], low)
	return netip.AddrFrom16(raw).Unmap()
}

func halves(a netip.Addr) (high, low uint64) {
	raw := a.As16()
	return binary.BigEndian.Uint64(raw[:]), binary.BigEndian.Uint64(raw[8:])
}

// Selector is a label selector in the syntax of kubectl --selector. One that is invalid matches nothing.
type Selector string

// Selectors converts a list.
func Selectors(texts []string) []Selector {
	var list []Selector
	for _, text := range texts {
		list = append(list, Selector(text))
	}
	return list
}

// Check says what is wrong with a selector.
func (s Selector) Check() error {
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
