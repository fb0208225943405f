package ipam

import (
	"cmp"
	"fmt"
	"maps"
	"net/netip"
	"slices"
	"strings"

	"headgate/gateway/claim"
)

const (
	// maxFreed bounds the history. The oldest records are forgotten first.
	maxFreed = MaxAddresses
	// maxFreedBytes bounds the part of the history that the hosts share, because the Lease that carries it is written every few seconds.
	maxFreedBytes = 32 << 10
)

// Freed records that an object has given up an address, for example because the object was deleted.
type Freed struct {
	Owner   claim.Key  `json:"owner"`
	Address netip.Addr `json:"address"`
	// Serial is higher for a later record. Unlike a time, it needs no synchronized clocks.
	Serial uint32 `json:"serial"`
}

// History lists the freed addresses, the most recent one first. It is never changed in place.
type History []Freed

// Merge returns the records of both histories. Of two records with the same owner and address, the later one stays.
func (h History) Merge(other History) History {
	if len(other) == 0 {
		return h
	}
	latest := map[Freed]Freed{}
	for _, record := range slices.Concat(h, other) {
		key := Freed{Owner: record.Owner, Address: record.Address}
		if record.Serial >= latest[key].Serial {
			latest[key] = record
		}
	}
	merged := slices.SortedFunc(maps.Values(latest), func(a, b Freed) int {
		return cmp.Or(cmp.Compare(b.Serial, a.Serial), b.Address.Compare(a.Address),
			cmp.Compare(a.Owner.Kind, b.Owner.Kind), a.Owner.Compare(b.Owner.Key))
	})
	return merged[:min(len(merged), maxFreed)]
}

// Record adds the addresses that the previous leases have served, and that the statuses of the claims no longer have.
func (h History) Record(previous []Lease, claims []*claim.Claim) History {
	inStatus := make(map[claim.Key][]netip.Addr, len(claims))
	hasNoStatus := map[claim.Key]bool{}
	for _, c := range claims {
		inStatus[c.Key()] = c.Addresses.Status.Addresses
		hasNoStatus[c.Key()] = c.Meta.Applied()
	}
	serial := uint32(1)
	if len(h) > 0 {
		serial = h[0].Serial + 1
	}
	var added History
	for _, lease := range previous {
		for _, served := range lease.Served {
			if !hasNoStatus[lease.Owner] && !slices.Contains(inStatus[lease.Owner], served.Address) {
				added = append(added, Freed{Owner: lease.Owner, Address: served.Address, Serial: serial})
			}
		}
	}
	return h.Merge(added)
}

// Text returns the most recent records, one per line, such as "7 192.0.2.20 Service shop db".
func (h History) Text() string {
	var text strings.Builder
	for _, record := range h {
		line := fmt.Sprintln(record.Serial, record.Address, record.Owner.Kind, record.Owner.Namespace, record.Owner.Name)
		if text.Len()+len(line) > maxFreedBytes {
			break
		}
		text.WriteString(line)
	}
	return text.String()
}

// ParseHistory reads the result of Text. It skips invalid lines, because the history is only a preference.
func ParseHistory(text string) History {
	var records History
	for line := range strings.Lines(text) {
		var record Freed
		var address string
		_, err := fmt.Sscan(line, &record.Serial, &address, &record.Owner.Kind, &record.Owner.Namespace, &record.Owner.Name)
		if err == nil && record.Address.UnmarshalText([]byte(address)) == nil {
			records = append(records, record)
		}
	}
	return History(nil).Merge(records)
}

// index returns the former addresses of each owner, the most recent one first, and the latest serial of each address.
func (h History) index() (byOwner map[claim.Key][]netip.Addr, serials map[netip.Addr]uint32) {
	byOwner = map[claim.Key][]netip.Addr{}
	serials = map[netip.Addr]uint32{}
	for _, record := range h {
		byOwner[record.Owner] = append(byOwner[record.Owner], record.Address)
		serials[record.Address] = max(serials[record.Address], record.Serial)
	}
	return byOwner, serials
}
