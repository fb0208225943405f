package ipam

import (
	"fmt"
	"net/netip"
	"slices"

	"headgate/gateway/model"
	"headgate/gateway/problem"
	"headgate/gateway/snapshot"
)

// Each IP family gets its address separately. This file keeps that from pairing an internal address with a public one: an object with
// an address of a manual or restricted pool, called private here, gets none from an open pool unless it asks for one.

func (p *Pool) isRestricted() bool {
	return len(p.Namespaces) > 0 || len(p.NamespaceSelectors) > 0 || len(p.Selectors) > 0
}

func (p *Pool) isOpen() bool { return !p.Manual && !p.isRestricted() }

// firstPrivate also returns an address that is in no pool, because its pool may have been private, and may only be missing for a moment.
func (a *allocator) firstPrivate(addresses []netip.Addr) netip.Addr {
	for _, address := range addresses {
		if pool := a.poolOf(address); pool == nil || !pool.isOpen() {
			return address
		}
	}
	return netip.Addr{}
}

// settledAddresses returns the addresses that the object asks for, and those in use that they do not replace.
func (r *request) settledAddresses() []netip.Addr {
	settled := slices.Clone(r.Addresses.Wanted)
	for _, held := range r.current {
		if !firstOfFamily(r.Addresses.Wanted, snapshot.FamilyOf(held.Address)).IsValid() {
			settled = append(settled, held.Address)
		}
	}
	return settled
}

// poolsBeside returns the pools that may complete the private address with one of another family. Its own pool comes first.
func (a *allocator) poolsBeside(req *request, family snapshot.Family, private netip.Addr, automatic []*Pool) ([]*Pool, error) {
	own := a.poolOf(private)
	pools := slices.DeleteFunc(automatic, func(p *Pool) bool { return p == own || p.isOpen() })
	if own != nil && own.hasFamily(family) && a.checkPoolAccess(own, req) == nil {
		pools = slices.Insert(pools, 0, own)
	}
	if len(pools) == 0 {
		return nil, fmt.Errorf("%s is not in an open pool, so no open pool adds an %s address to it; "+
			"ask for both addresses, or for a pool with both families", private, family)
	}
	return pools, nil
}

func (a *allocator) warnOfOpenAddress(r *request) {
	isPrivate := func(held model.ServiceAddress) bool {
		pool := a.poolOf(held.Address)
		return pool != nil && !pool.isOpen()
	}
	at := slices.IndexFunc(r.assigned, isPrivate)
	if at < 0 {
		return
	}
	for _, held := range r.assigned {
		pool := a.poolOf(held.Address)
		isRequested := slices.Contains(r.Addresses.Wanted, held.Address) || slices.Contains(r.Addresses.Preferred, held.Address)
		if pool == nil || !pool.isOpen() || isRequested || r.Addresses.Pool == pool.Name {
			continue
		}
		a.problems = append(a.problems, r.Warning(r.Addresses.Field, problem.AddressOutsidePools, fmt.Sprintf(
			"%s of the open pool %s stays in use, although %s is in the manual or restricted pool %s; "+
				"ask for pool %[4]s to give it up, or for both addresses to keep it",
			held.Address, pool.Name, r.assigned[at].Address, r.assigned[at].Pool)))
	}
}
