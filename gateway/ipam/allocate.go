package ipam

import (
	"fmt"
	"net/netip"
	"slices"

	"headgate/gateway/claim"
	"headgate/gateway/model"
	"headgate/gateway/problem"
	"headgate/gateway/snapshot"
)

// MaxAddresses is the maximum number of IP addresses that can be allocated.
const MaxAddresses = 2000

// Config holds the settings for allocating IP addresses to LoadBalancer Services and Gateways.
type Config struct {
	Pools []Pool `json:"Pools"`
	// MetalLBNamespace is the namespace from which MetalLB's IPAddressPools are read. "" turns that off.
	MetalLBNamespace string `json:"MetalLBNamespace"`
	// WaitsForStatus makes the Kubernetes status of the objects the source of truth for all hosts: an address is only served once it appears
	// in the status. Otherwise an address is served immediately.
	WaitsForStatus bool `json:"ByStatus"`
	// ByHash picks an address by a hash of the object's name instead of taking the lowest free address. It lets hosts that share no Kubernetes
	// status choose the same address independently.
	ByHash bool `json:"ByHash"`
	// InGroup is set if other hosts must arrive at the same addresses.
	InGroup bool `json:"InGroup,omitempty"`
	// MaxObjectsPerNamespace limits how many objects in a namespace get addresses. 0 means no limit.
	MaxObjectsPerNamespace int `json:"PerNamespace"`
}

// ServesAtOnce reports whether an object's address is served without waiting for its status.
// An object that was added with `headgate apply` is not in the cluster, so it never gets a status.
func (c Config) ServesAtOnce(object *claim.Claim) bool {
	return !c.WaitsForStatus || object.Meta.Applied()
}

// APIServer is the owner name under which Input.Reserved lists the address of the Kubernetes API server. Despite that reservation, a
// Service that was added with `headgate apply` may request the address, because it may be the load balancer for the API servers.
const APIServer = "the API server"

// EdgeHost is the owner name under which Input.Reserved lists the hosts' own addresses.
const EdgeHost = "an edge host"

// Input holds everything that Allocate needs.
type Input struct {
	Config
	// Claims holds the parsed Services and Gateways that need addresses, oldest first. Claim.Addresses must not be nil.
	Claims []*claim.Claim
	// Previous holds the result of the previous allocation.
	Previous   []Lease
	Namespaces []*snapshot.Namespace
	// Reserved maps addresses that must not be assigned to their owners, such as "node a".
	Reserved map[netip.Addr]string
	// VIPs are the virtual IPs from headgate.yaml. They are only assigned to objects that request that exact address.
	VIPs []netip.Addr
	// History lists released addresses. A recreated object gets its released address back, and other objects get that address last.
	History History
}

// Lease records the addresses that are allocated to one object. Its JSON names are part of the format of last-good.json.
type Lease struct {
	Owner claim.Key `json:"Owner"`
	// Assigned holds the addresses to write to the object's status, and Served holds the addresses that receive traffic.
	// The two differ until the status has been updated.
	Assigned []model.ServiceAddress `json:"Assigned"`
	Served   []model.ServiceAddress `json:"Served"`
	// Requested is set if the owner has asked for these addresses or their pool.
	Requested bool `json:"Requested,omitempty"`
}

func (l Lease) Equal(o Lease) bool {
	return l.Owner == o.Owner && l.Requested == o.Requested && slices.Equal(l.Assigned, o.Assigned) && slices.Equal(l.Served, o.Served)
}

type request struct {
	*claim.Claim
	previousLease    Lease
	current          []model.ServiceAddress // the addresses that the object already uses
	assigned         []model.ServiceAddress
	hasForeignStatus bool // another controller wrote its status
	done             bool // the remaining passes skip the request
}

type addressPort struct {
	address   netip.Addr
	number    uint16
	transport model.Transport
}

// allocator holds the state of one call of Allocate. A "holder" is an object that uses an address. Several objects may hold one address if
// they have the same sharing key (the annotation headgate.io/allow-shared-ip) and different ports.
type allocator struct {
	Input
	holdersByAddress      map[netip.Addr][]*request
	addressesBySharingKey map[string][]netip.Addr  // addresses by sharing key, in the order of their allocation
	holderByPort          map[addressPort]*request // the holder of each port on an address that can be shared
	foreignOwners         map[netip.Addr]string    // the objects whose addresses another controller has assigned
	namespaceLabels       map[string]map[string]string
	holdersByNamespace    map[string]map[*request]struct{} // counted against MaxObjectsPerNamespace
	problems              []problem.Problem

	// These two maps index Input.History. In releaseOrder, a higher number means that the address was released more recently.
	releasedAddressesByOwner map[claim.Key][]Freed
	releaseOrder             map[netip.Addr]uint32
}

func newAllocator(in Input) *allocator {
	a := &allocator{
		Input:                 in,
		holdersByAddress:      map[netip.Addr][]*request{},
		addressesBySharingKey: map[string][]netip.Addr{},
		holderByPort:          map[addressPort]*request{},
		foreignOwners:         map[netip.Addr]string{},
		namespaceLabels:       map[string]map[string]string{},
		holdersByNamespace:    map[string]map[*request]struct{}{},
	}
	a.Pools = slices.SortedStableFunc(slices.Values(in.Pools), comparePools)
	a.releasedAddressesByOwner, a.releaseOrder = in.History.index()
	for _, n := range in.Namespaces {
		a.namespaceLabels[n.Name] = n.Labels
	}
	return a
}

// Allocate returns a lease for each claim, in the same order. It skips objects whose status was written by another controller.
// An object keeps its addresses until it requests different addresses that are available.
func Allocate(in Input) ([]Lease, []problem.Problem) {
	a := newAllocator(in)
	previous := make(map[claim.Key]Lease, len(in.Previous))
	for _, l := range in.Previous {
		previous[l.Owner] = l
	}
	requests := make([]*request, len(in.Claims))
	for i, c := range in.Claims {
		requests[i] = &request{Claim: c, previousLease: previous[c.Key()]}
	}
	// Each pass handles all objects, oldest first, before the next pass begins. So a younger object that already uses an address keeps it,
	// even if an older object requests that address.
	//
	// The first pass only reserves the addresses that are already in use.
	passes := []func(*request){
		a.keepCurrent,
		a.renewPrevious, // the address from the last allocation, which may not be in the status yet
		a.assignWanted,  // the address that the object requests
		a.assignPreferred,
		a.assignReleased, // the address that the object had before it was deleted and recreated
		a.assignOrReport, // any suitable address
	}
	for _, pass := range passes {
		for _, r := range requests {
			if !r.done {
				pass(r)
			}
		}
	}
	var leases []Lease
	for _, r := range requests {
		if r.hasForeignStatus {
			continue
		}
		a.warnOfUnmetPreference(r)
		a.warnOfOpenAddress(r)
		a.warnOfCollision(r)
		lease := Lease{Owner: r.Key(), Assigned: r.assigned, Served: r.assigned}
		keepsRequested := r.previousLease.Requested && len(r.assigned) > 0 && slices.Equal(r.assigned, r.previousLease.Assigned)
		lease.Requested = r.Addresses.Pool != "" || len(r.Addresses.Wanted) > 0 || r.hasPreferred() || keepsRequested
		if !in.ServesAtOnce(r.Claim) {
			// Keep serving the current addresses until the new assignment appears in the status.
			lease.Served = r.current
		}
		leases = append(leases, lease)
	}
	return leases, a.problems
}

// keepCurrent reserves the addresses that an object already has, or marks the object as managed by another controller.
// The request normally stays open for the later passes, because the object may now ask for a different address.
func (a *allocator) keepCurrent(r *request) {
	status := r.Addresses.Status
	currentIPs := status.Addresses
	// An object that is served without waiting for its status may have no address there. Use the previous allocation instead.
	if a.ServesAtOnce(r.Claim) && len(currentIPs) == 0 {
		currentIPs = IPsOf(r.previousLease.Served)
	}
	// Two things in the status show that another controller manages the object: a hostname, such as that of a cloud's load balancer, and an
	// address that headgate does not manage.
	r.hasForeignStatus = status.HasHostname
	for _, address := range currentIPs {
		held, isManaged := a.recognizeAddress(r, address)
		r.current = append(r.current, held)
		r.hasForeignStatus = r.hasForeignStatus || !isManaged
	}
	if r.hasForeignStatus {
		a.leaveToOtherController(r, currentIPs)
		return
	}
	// The object keeps its addresses in any case. A conflict, or a pool that is gone or no longer admits it, only causes a warning.
	for _, held := range r.current {
		if err := a.checkSharable(r, held.Address); err != nil {
			a.problems = append(a.problems, r.Warning(r.Addresses.Field, problem.AddressConflict,
				err.Error()+"; until then both keep it, and a port that both have goes to the older one"))
		}
		if pool := a.poolOf(held.Address); pool == nil {
			a.problems = append(a.problems, r.Warning(r.Addresses.Field, problem.AddressOutsidePools,
				fmt.Sprintf("%s is in no pool any more, and stays in use; to give it up, ask for another address or pool", held.Address)))
		} else if err := a.checkPoolAccess(pool, r); err != nil {
			a.problems = append(a.problems, r.Warning(r.Addresses.Field, problem.AddressOutsidePools,
				fmt.Sprintf("%s stays in use, although %v", held.Address, err)))
		}
		a.markInUse(r, held.Address)
	}
	r.assigned = r.current                 // A later pass may replace this.
	r.done = r.Addresses.HasInvalidRequest // If the object's address settings are invalid, change nothing.
}

// No other object may get the given addresses.
func (a *allocator) leaveToOtherController(r *request, addresses []netip.Addr) {
	for _, address := range addresses {
		a.foreignOwners[address] = r.Key().String()
	}
	r.done = true
	controller := "another controller"
	if writer := r.Addresses.Status.OtherWriter; writer != "" {
		controller += " (" + problem.Quote(writer) + ")"
	}
	a.problems = append(a.problems, r.Warning("status", problem.ForeignStatus,
		controller+" has written an address that is not headgate's, so headgate leaves the "+r.Kind+" alone; "+
			"to move it, stop that controller, and add the address to a pool or clear the status"))
}

// recognizeAddress returns an object's current address together with its pool. The second result is true if headgate manages that
// address: it has assigned the address itself, or adopts it now.
func (a *allocator) recognizeAddress(r *request, address netip.Addr) (model.ServiceAddress, bool) {
	servedIndex := slices.Index(IPsOf(r.previousLease.Served), address)
	wasServed := servedIndex >= 0
	assignedByUs := wasServed || r.Addresses.Status.WrittenByHeadgate
	if pool := a.poolOf(address); pool != nil {
		if assignedByUs {
			return pool.serviceAddress(address), true
		}
		// Adopt an address that another controller has assigned, if this object could have got it from the pool anyway.
		canAdopt := a.Reserved[address] == "" && a.checkPoolAccess(pool, r) == nil
		return pool.serviceAddress(address), canAdopt
	}
	// The address is in no pool, for example because its pool was removed.
	if wasServed {
		return r.previousLease.Served[servedIndex], true
	}
	return model.ServiceAddress{Address: address}, assignedByUs && address.IsGlobalUnicast()
}

// renewPrevious runs before any new assignment, because the address may be about to appear in the object's status and must not go to a
// second object.
func (a *allocator) renewPrevious(r *request) {
	if len(r.previousLease.Assigned) == 0 {
		return
	}
	if chosen, err := a.choose(r); err == nil && slices.Equal(chosen, r.previousLease.Assigned) {
		a.grant(r, chosen)
	}
}

func (a *allocator) assignWanted(r *request) {
	if len(r.Addresses.Wanted) > 0 {
		a.assignOrReport(r)
	}
}

// assignReleased gives a recreated object its released address, before another object can take that address from a nearly full pool.
func (a *allocator) assignReleased(r *request) {
	former := a.releasedAddressesByOwner[r.Key()]
	if len(former) == 0 {
		return
	}
	chosen, err := a.choose(r)
	if err == nil && slices.ContainsFunc(former, func(f Freed) bool { return f.Address == chosen[0].Address }) {
		a.grant(r, chosen)
	}
}

// An object that requests a specific address gets no other.
func (a *allocator) assignOrReport(r *request) {
	chosen, err := a.choose(r)
	if err == nil {
		a.grant(r, chosen)
		return
	}
	message := err.Error()
	p := r.Problem(r.Addresses.Field, problem.AllocationFailed, message)
	if len(r.current) > 0 {
		p = p.UntilThen(problem.LastGood, fmt.Sprintf("it keeps %v", IPsOf(r.current)))
	}
	a.problems = append(a.problems, p)
	r.done = true
}

func (a *allocator) grant(r *request, chosen []model.ServiceAddress) {
	for _, entry := range chosen {
		a.markInUse(r, entry.Address)
	}
	r.assigned = chosen
	r.done = true
}

func (a *allocator) markInUse(r *request, address netip.Addr) {
	if slices.Contains(a.holdersByAddress[address], r) {
		return
	}
	if sharingKey := r.Addresses.SharingKey; sharingKey != "" {
		if len(a.holdersByAddress[address]) == 0 {
			a.addressesBySharingKey[sharingKey] = append(a.addressesBySharingKey[sharingKey], address)
		}
		for _, s := range r.Streams {
			a.holderByPort[addressPort{address, s.Port, s.Transport}] = r
		}
	}
	a.holdersByAddress[address] = append(a.holdersByAddress[address], r)
	if a.holdersByNamespace[r.Meta.Namespace] == nil {
		a.holdersByNamespace[r.Meta.Namespace] = map[*request]struct{}{}
	}
	a.holdersByNamespace[r.Meta.Namespace][r] = struct{}{}
}

func (a *allocator) poolOf(address netip.Addr) *Pool {
	for i := range a.Pools {
		if a.Pools[i].Contains(address) {
			return &a.Pools[i]
		}
	}
	return nil
}

func (p *Pool) serviceAddress(a netip.Addr) model.ServiceAddress {
	return model.ServiceAddress{Address: a, Pool: p.Name, Interface: p.Interface}
}

// IPsOf returns the IP addresses in the list, without their pools and interfaces.
func IPsOf(list []model.ServiceAddress) []netip.Addr {
	var addresses []netip.Addr
	for _, entry := range list {
		addresses = append(addresses, entry.Address)
	}
	return addresses
}
