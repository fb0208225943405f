package ipam

import (
	"cmp"
	"fmt"
	"iter"
	"net/netip"
	"slices"
	"strings"

	"headgate/gateway/model"
	"headgate/gateway/snapshot"
)

// choose selects one IP address per IP family for a Service or Gateway, without reserving them.
func (a *allocator) choose(req *request) ([]model.ServiceAddress, error) {
	// The limit on objects per namespace only stops objects that have no address yet. An object that has one is already part of the count.
	isFirstAddress := len(req.current) == 0
	namespaceIsFull := a.MaxObjectsPerNamespace > 0 && len(a.holdersByNamespace[req.Meta.Namespace]) >= a.MaxObjectsPerNamespace
	if isFirstAddress && namespaceIsFull {
		return nil,
			fmt.Errorf("namespace %s has %d load balancers already; remove one, or have the administrator raise loadBalancer.perNamespace",
				req.Meta.Namespace, a.MaxObjectsPerNamespace)
	}
	spec := req.Addresses
	for _, wanted := range spec.Wanted {
		if family := snapshot.FamilyOf(wanted); !slices.Contains(spec.Families, family) {
			// The object lacks one of the two IP families, so Families has a single entry.
			return nil, fmt.Errorf("%s is an %s address, and the %s has only %s; ask for an address of that family",
				wanted, family, req.Kind, spec.Families[0])
		}
	}
	private := a.firstPrivate(req.settledAddresses())
	chosen, err := a.chooseForFamilies(req, private)
	if !private.IsValid() && len(chosen) > 1 {
		if private = a.firstPrivate(IPsOf(chosen)); private.IsValid() {
			chosen, err = a.chooseForFamilies(req, private)
		}
	}
	if err != nil {
		return nil, err
	}
	return chosen, a.checkAddressLimit(chosen)
}

// private is the object's address in a pool that is not open, or the zero value.
func (a *allocator) chooseForFamilies(req *request, private netip.Addr) ([]model.ServiceAddress, error) {
	spec := req.Addresses
	var chosen []model.ServiceAddress
	var firstErr error
	for _, family := range spec.Families {
		wanted := firstOfFamily(spec.Wanted, family)
		candidate, err := a.chooseForFamily(req, family, wanted, private)
		if err == nil {
			chosen = append(chosen, candidate)
			continue
		}
		if familyIsOptional := spec.AnyFamily && !wanted.IsValid(); !familyIsOptional {
			return nil, err
		}
		firstErr = cmp.Or(firstErr, err)
	}
	if len(chosen) == 0 {
		return nil, firstErr
	}
	return chosen, nil
}

func firstOfFamily(addresses []netip.Addr, family snapshot.Family) netip.Addr {
	for _, address := range addresses {
		if snapshot.FamilyOf(address) == family {
			return address
		}
	}
	return netip.Addr{}
}

func (a *allocator) checkAddressLimit(chosen []model.ServiceAddress) error {
	count := len(a.holdersByAddress)
	for _, candidate := range chosen {
		if len(a.holdersByAddress[candidate.Address]) == 0 {
			count++
			if count > MaxAddresses {
				return fmt.Errorf("the edge hosts can have %d addresses, and all are in use; share one with headgate.io/allow-shared-ip", MaxAddresses)
			}
		}
	}
	return nil
}

// chooseForFamily selects an address of one IP family. wanted is the address that the object requests, or the zero value.
// The order of preference is:
//
//  1. The object's current address, if it still matches what the object asks for.
//  2. The requested address. If that is unavailable, there is no fallback.
//  3. The address from the previous allocation, which may not be in the object's status yet.
//  4. An address of another object with the same sharing key.
//  5. An address that the object has released earlier, in the pool that it would get anyway.
//  6. Any free address.
func (a *allocator) chooseForFamily(req *request, family snapshot.Family, wanted, private netip.Addr) (model.ServiceAddress, error) {
	for _, current := range req.current {
		inPool := req.Addresses.Pool == "" || req.Addresses.Pool == current.Pool
		matchesRequest := !wanted.IsValid() || wanted == current.Address
		if snapshot.FamilyOf(current.Address) == family && inPool && matchesRequest {
			return current, nil
		}
	}
	if wanted.IsValid() {
		return a.chooseWanted(req, wanted)
	}
	pools, err := a.poolsFor(req, family)
	if private.IsValid() && req.Addresses.Pool == "" {
		pools, err = a.poolsBeside(req, family, private, pools)
	}
	if err != nil {
		return model.ServiceAddress{}, err
	}
	preferred := slices.Concat(IPsOf(req.previousLease.Assigned), a.addressesBySharingKey[req.Addresses.SharingKey])
	for _, released := range a.releasedAddressesByOwner[req.Key()] {
		if a.isFree(released.Address) && a.isInOwnPool(released, pools) {
			preferred = append(preferred, released.Address)
		}
	}
	for _, address := range preferred {
		pool := a.poolOf(address)
		if snapshot.FamilyOf(address) == family && slices.Contains(pools, pool) && a.checkAvailable(req, address) == nil {
			return pool.serviceAddress(address), nil
		}
	}
	return a.chooseFree(req, family, pools)
}

// isInOwnPool reports whether an object would get the pool of its former address without the history. pools is in order of preference.
//
// An object that had overflowed may be applied again before those that filled the preferred pool. So for such an object, a pool whose free
// addresses all wait for former owners counts as full.
func (a *allocator) isInOwnPool(former Freed, pools []*Pool) bool {
	for _, pool := range pools {
		if pool.Contains(former.Address) {
			return true
		}
		free := a.longestUnused(pool.addresses(snapshot.FamilyOf(former.Address), 0))
		if _, wasReleased := a.releaseOrder[free]; free.IsValid() && (former.Requested || !wasReleased) {
			return false
		}
	}
	return false
}

func (a *allocator) chooseWanted(req *request, wanted netip.Addr) (model.ServiceAddress, error) {
	pool := a.poolOf(wanted)
	switch wantedPoolName := req.Addresses.Pool; {
	case pool == nil:
		return model.ServiceAddress{},
			fmt.Errorf("%s is in no pool; ask for an address of a pool, or have the administrator add it to loadBalancer.pools", wanted)
	case wantedPoolName != "" && wantedPoolName != pool.Name:
		return model.ServiceAddress{},
			fmt.Errorf("%s is in pool %s, not in %s; ask for the address or for the pool", wanted, pool.Name, wantedPoolName)
	}
	return pool.serviceAddress(wanted), cmp.Or(a.checkPoolAccess(pool, req), a.checkAvailable(req, wanted))
}

func (a *allocator) chooseFree(req *request, family snapshot.Family, pools []*Pool) (model.ServiceAddress, error) {
	var exhaustedPoolNames []string
	for _, pool := range pools {
		if address := a.longestUnused(pool.addresses(family, a.searchStart(req))); address.IsValid() {
			return pool.serviceAddress(address), a.checkLateCollision(req, address)
		}
		exhaustedPoolNames = append(exhaustedPoolNames, pool.Name)
	}
	return model.ServiceAddress{}, fmt.Errorf("no %s address is free in pool %s; share an address, or have the administrator add some",
		family, strings.Join(exhaustedPoolNames, ", "))
}

// DNS records and firewall rules may still point at a recently released address.
func (a *allocator) longestUnused(addresses iter.Seq[netip.Addr]) (oldest netip.Addr) {
	for address := range addresses {
		if !a.isFree(address) {
			continue
		}
		serial, wasReleased := a.releaseOrder[address]
		if !wasReleased {
			return address
		}
		if !oldest.IsValid() || serial < a.releaseOrder[oldest] {
			oldest = address
		}
	}
	return oldest
}

// The VIPs of headgate.yaml go only to objects that request them.
func (a *allocator) isFree(address netip.Addr) bool {
	return len(a.holdersByAddress[address]) == 0 && a.externalOwner(address) == "" && !slices.Contains(a.VIPs, address)
}

// poolsFor returns the pools from which the object may get an address, in order of preference.
func (a *allocator) poolsFor(req *request, family snapshot.Family) ([]*Pool, error) {
	wantedPoolName := req.Addresses.Pool
	var pools []*Pool
	var firstAccessErr error
	for i := range a.Pools {
		pool := &a.Pools[i]
		automatic := wantedPoolName == "" && !pool.Manual
		eligible := pool.Name == wantedPoolName || automatic
		if !eligible || !pool.hasFamily(family) {
			continue
		}
		if err := a.checkPoolAccess(pool, req); err != nil {
			firstAccessErr = cmp.Or(firstAccessErr, err)
		} else {
			pools = append(pools, pool)
		}
	}
	switch {
	case len(pools) > 0:
		return pools, nil
	case firstAccessErr != nil:
		return nil, firstAccessErr
	case wantedPoolName != "" && slices.ContainsFunc(a.Pools, func(pool Pool) bool { return pool.Name == wantedPoolName }):
		return nil, fmt.Errorf("pool %s has no %s addresses; ask for another pool, or have the administrator add some", wantedPoolName, family)
	case wantedPoolName != "":
		return nil, fmt.Errorf("there is no pool %s; name one that `headgate services` lists", wantedPoolName)
	}
	return nil, fmt.Errorf(
		"no pool assigns %s addresses automatically; ask for a pool or an address, or have the administrator add to loadBalancer.pools", family)
}

func (a *allocator) checkPoolAccess(pool *Pool, req *request) error {
	namespace := req.Meta.Namespace
	restrictsNamespaces := len(pool.Namespaces) > 0 || len(pool.NamespaceSelectors) > 0
	if restrictsNamespaces && !slices.Contains(pool.Namespaces, namespace) {
		labels, known := a.namespaceLabels[namespace]
		if !known && len(pool.NamespaceSelectors) > 0 {
			return fmt.Errorf("pool %s selects namespaces by label, and Namespace %s has not been read; have the administrator run "+
				"`headgate bootstrap` and restart headgate", pool.Name, namespace)
		}
		if !anyMatches(pool.NamespaceSelectors, labels) {
			return fmt.Errorf("pool %s is not for namespace %s; ask for another pool", pool.Name, namespace)
		}
	}
	if len(pool.Selectors) > 0 && !anyMatches(pool.Selectors, req.Addresses.Labels) {
		return fmt.Errorf("pool %s is for the labels %q; add them, or ask for another pool", pool.Name, pool.Selectors)
	}
	return nil
}

func (a *allocator) externalOwner(address netip.Addr) string {
	return cmp.Or(a.foreignOwners[address], a.Reserved[address])
}

func (a *allocator) checkAvailable(req *request, address netip.Addr) error {
	owner := a.externalOwner(address)
	balancesAPIServers := owner == APIServer && req.Meta.Applied()
	// If one of headgate's objects already holds the address, the rules for sharing below decide, even if it also has an external owner.
	isHeldByOurObject := len(a.holdersByAddress[address]) > 0
	if owner != "" && !isHeldByOurObject && !balancesAPIServers {
		if owner == EdgeHost && req.Gateway == nil {
			return fmt.Errorf("%s belongs to %s; ask for another address, or for none if the administrator sets loadBalancer.onHosts",
				address, owner)
		}
		return fmt.Errorf("%s belongs to %s; ask for another address", address, owner)
	}
	if err := a.checkSharable(req, address); err != nil {
		return err
	}
	for _, s := range req.Streams {
		if other := a.holderByPort[addressPort{address, s.Port, s.Transport}]; other != nil && other != req {
			return fmt.Errorf("port %d/%s of %s belongs to %s", s.Port, s.Transport, address,
				other.Meta.DescribeAsOwner(other.Kind, "; write another port, or ask for another address"))
		}
	}
	return nil
}

func (a *allocator) checkSharable(req *request, address netip.Addr) error {
	sharingKey := req.Addresses.SharingKey
	for _, other := range a.holdersByAddress[address] {
		sharesKey := sharingKey != "" && sharingKey == other.Addresses.SharingKey
		if other != req && !sharesKey {
			return fmt.Errorf("%s belongs to %s", address,
				other.Meta.DescribeAsOwner(other.Kind, "; ask for another address, or give both the same headgate.io/allow-shared-ip"))
		}
	}
	return nil
}
