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
	maxFreed = MaxAddresses
	// maxFreedBytes limits the text form of a History. The hosts share that text in an annotation of their leader-election Lease, which is
	// written every few seconds.
	maxFreedBytes = 32 << 10
	// requestedMark follows the five fields of a record's text.
	requestedMark = "requested"
)

// Freed records that a Service or Gateway has released an IP address, for example because it was deleted.
type Freed struct {
	Owner   claim.Key  `json:"owner"`
	Address netip.Addr `json:"address"`
	// Serial is higher for a later record. Unlike a time, it needs no synchronized clocks.
	Serial    uint32 `json:"serial"`
	Requested bool   `json:"requested,omitempty"`
}

// History lists released addresses, most recent first. The allocator uses it to give a recreated object its former address.
// A History is immutable.
type History []Freed

// Merge combines two histories. If two records have the same owner and address, it keeps the later record.
func (h History) Merge(other History) History {
	if len(other) == 0 {
		return h
	}
	type ownerAndAddress struct {
		owner   claim.Key
		address netip.Addr
	}
	latest := map[ownerAndAddress]Freed{}
	for _, record := range slices.Concat(h, other) {
		key := ownerAndAddress{record.Owner, record.Address}
		if record.Serial >= latest[key].Serial {
			latest[key] = record
		}
	}
	// The comparisons after that of the serials only make the order deterministic.
	merged := slices.SortedFunc(maps.Values(latest), func(a, b Freed) int {
		return cmp.Or(cmp.Compare(b.Serial, a.Serial), b.Address.Compare(a.Address),
			cmp.Compare(a.Owner.Kind, b.Owner.Kind), a.Owner.Compare(b.Owner.Key))
	})
	return merged[:min(len(merged), maxFreed)]
}

// Record returns the history extended by the addresses that were just released. An address counts as released if it was served for an
// owner, but is missing from that owner's status, for example because the owner was deleted.
func (h History) Record(previous []Lease, claims []*claim.Claim) History {
	inStatus := make(map[claim.Key][]netip.Addr, len(claims))
	existsWithoutStatus := map[claim.Key]bool{}
	for _, c := range claims {
		inStatus[c.Key()] = c.Addresses.Status.Addresses
		// An object from `headgate apply` is not in the cluster and never has a status. It releases nothing as long as it exists.
		existsWithoutStatus[c.Key()] = c.Meta.Applied()
	}
	serial := uint32(1)
	if len(h) > 0 {
		serial = h[0].Serial + 1
	}
	var added History
	for _, lease := range previous {
		for _, served := range lease.Served {
			stillHeld := existsWithoutStatus[lease.Owner] || slices.Contains(inStatus[lease.Owner], served.Address)
			if !stillHeld {
				added = append(added, Freed{Owner: lease.Owner, Address: served.Address, Serial: serial, Requested: lease.Requested})
			}
		}
	}
	return h.Merge(added)
}

// Text returns the most recent records, one per line, such as "7 192.0.2.20 Service shop db".
func (h History) Text() string {
	var text strings.Builder
	for _, record := range h {
		fields := []any{record.Serial, record.Address, record.Owner.Kind, record.Owner.Namespace, record.Owner.Name}
		if record.Requested {
			fields = append(fields, requestedMark)
		}
		line := fmt.Sprintln(fields...)
		if text.Len()+len(line) > maxFreedBytes {
			break
		}
		text.WriteString(line)
	}
	return text.String()
}

// ParseHistory parses the result of Text. It skips invalid lines, because allocation also works with an incomplete history.
func ParseHistory(text string) History {
	var records History
	for line := range strings.Lines(text) {
		var record Freed
		var address string
		reader := strings.NewReader(line)
		_, err := fmt.Fscan(reader, &record.Serial, &address, &record.Owner.Kind, &record.Owner.Namespace, &record.Owner.Name)
		if err != nil {
			continue
		}
		if err := record.Address.UnmarshalText([]byte(address)); err != nil {
			continue
		}
		record.Requested = strings.TrimSpace(line[len(line)-reader.Len():]) == requestedMark
		records = append(records, record)
	}
	return History(nil).Merge(records)
}

func (h History) index() (byOwner map[claim.Key][]Freed, serials map[netip.Addr]uint32) {
	byOwner = map[claim.Key][]Freed{}
	serials = map[netip.Addr]uint32{}
	for _, record := range h {
		byOwner[record.Owner] = append(byOwner[record.Owner], record)
		serials[record.Address] = max(serials[record.Address], record.Serial)
	}
	return byOwner, serials
}
