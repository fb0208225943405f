package ipam

import (
	"cmp"
	"fmt"
	"hash/crc32"
	"iter"
	"net/netip"
	"slices"

	"headgate/gateway/problem"
	"headgate/gateway/snapshot"
)

// Hosts without a shared status derive an object's address from a hash of its name. If two objects hash to the same address, the one that
// a host has seen first gets it. A host that is installed later sees both at once, and may decide the other way.

func (a *allocator) lacksSharedStatus(r *request) bool { return a.ByHash || r.Meta.Applied() }

// searchStart returns the offset in a pool at which the search for a free address begins.
func (a *allocator) searchStart(r *request) uint64 {
	if !a.lacksSharedStatus(r) {
		return 0
	}
	return uint64(crc32.ChecksumIEEE([]byte(cmp.Or(r.Addresses.SharingKey, r.Key().String()))))
}

// isHeldByHash reports whether the address has holders, and none of them would get it on every host regardless of the order of arrival.
func (a *allocator) isHeldByHash(address netip.Addr) bool {
	holders := a.holdersByAddress[address]
	return len(holders) > 0 && !slices.ContainsFunc(holders, func(r *request) bool {
		named := slices.Concat(r.Addresses.Wanted, r.Addresses.Preferred, r.Addresses.Status.Addresses)
		return !a.lacksSharedStatus(r) || slices.Contains(named, address)
	})
}

// rivals yields the addresses, with their holders, that r's search passes on its way to own, and that r might get on another host.
func (a *allocator) rivals(r *request, own netip.Addr) iter.Seq2[netip.Addr, *request] {
	return func(yield func(netip.Addr, *request) bool) {
		if !a.InGroup || !a.lacksSharedStatus(r) {
			return
		}
		family := snapshot.FamilyOf(own)
		pools, _ := a.poolsFor(r, family) // An object without a pool competes with nobody.
		for _, pool := range pools {
			for address := range pool.addresses(family, a.searchStart(r)) {
				if address == own || a.isFree(address) {
					return
				}
				if a.isHeldByHash(address) && !yield(address, a.holdersByAddress[address][0]) {
					return
				}
			}
		}
	}
}

// checkLateCollision refuses a free address if r has passed over an object that was served before r appeared. Objects that appear together
// are not refused, so that a reinstalled host serves all of them.
func (a *allocator) checkLateCollision(r *request, free netip.Addr) error {
	for address, holder := range a.rivals(r, free) {
		if slices.Contains(IPsOf(holder.current), address) {
			return fmt.Errorf("its name leads to %s, which %s has, so the edge hosts could disagree about which of the two gets it; "+
				"request a free address, such as %s, with %s", address, holder.Key(), free, r.requestField())
		}
	}
	return nil
}

func (a *allocator) warnOfCollision(r *request) {
	for _, own := range IPsOf(r.assigned) {
		if !a.InGroup || !a.isHeldByHash(own) {
			continue
		}
		for address, holder := range a.rivals(r, own) {
			a.problems = append(a.problems, r.Warning(r.Addresses.Field, problem.AddressConflict, fmt.Sprintf(
				"it has %s, but its name leads to %s, which %s has, so another edge host may swap the two; "+
					"compare 'headgate services' on all hosts, and request each address with %s", own, address, holder.Key(), r.requestField())))
			break
		}
	}
}

func (r *request) requestField() string {
	if r.Kind == "Gateway" {
		return "spec.addresses"
	}
	return "headgate.io/loadBalancerIPs"
}
