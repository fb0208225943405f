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

// MaxAddresses is how many addresses the edge hosts can share.
const MaxAddresses = 2000

// Config holds the administrator's settings for addresses.
type Config struct {
	Pools []Pool `json:"Pools"`
	// MetalLBNamespace is where IPAddressPools count; "" means nowhere.
	MetalLBNamespace string `json:"MetalLBNamespace"`
	// ByStatus makes the status of the objects the record that all hosts agree on: an address is served once it is in the status.
	// Otherwise an address is served at once.
	ByStatus bool `json:"ByStatus"`
	// ByHash chooses by a hash of the name instead of the lowest free address, for hosts that have no common record.
	ByHash bool `json:"ByHash"`
	// PerNamespace bounds the objects of a namespace that get addresses; 0 sets no bound.
	PerNamespace int `json:"PerNamespace"`
}

// ServesAtOnce reports whether a claim's address is served without waiting for its status. An object of `headgate apply` is not in the
// cluster, so it never gets one.
func (c Config) ServesAtOnce(of *claim.Claim) bool { return !c.ByStatus || of.Meta.Applied() }

// APIServer is the owner, in Input.Reserved, of the address in the kubeconfig. An applied Service may ask for that address, because it
// may be the load balancer of the API servers.
const APIServer = "the API server"

// Input is what an allocation is made from.
type Input struct {
	Config
	// Claims have Addresses, and the oldest comes first.
	Claims []*claim.Claim
	// Previous are the leases of the last allocation.
	Previous   []Lease
	Namespaces []*snapshot.Namespace
	// Reserved maps addresses that must not be assigned to their owners, such as "node a".
	Reserved map[netip.Addr]string
	// VIPs are assigned only to objects that ask for that exact address.
	VIPs []netip.Addr
	// History gives a recreated object its former address, and keeps that address from others for as long as possible.
	History History
}

// Lease is what one object has. The field names are part of the format of last-good.json.
type Lease struct {
	Owner claim.Key `json:"Owner"`
	// Assigned are the addresses for the status. Served differs from them until the status has them.
	Assigned []model.ServiceAddress `json:"Assigned"`
	Served   []model.ServiceAddress `json:"Served"`
}

// Equal reports whether two leases say the same.
func (l Lease) Equal(o Lease) bool {
	return l.Owner == o.Owner && slices.Equal(l.Assigned, o.Assigned) && slices.Equal(l.Served, o.Served)
}

// request is a claim during an allocation.
type request struct {
	*claim.Claim
	previous Lease
	held     []model.ServiceAddress // from the previous lease; no other request gets these
	assigned []model.ServiceAddress
	foreign  bool // another controller wrote its status
	done     bool
}

type port struct {
	address   netip.Addr
	number    uint16
	transport model.Transport
}

type allocator struct {
	Input
	holders    map[netip.Addr][]*request
	shared     map[string][]netip.Addr // by sharing key, in the order in which they were taken
	ports      map[port]*request       // of addresses that may be shared
	others     map[netip.Addr]string   // in a status that is not ours
	namespaces map[string]map[string]string
	tenants    map[string]map[*request]struct{}
	problems   []problem.Problem

	// These index the History.
	formerAddresses map[claim.Key][]netip.Addr
	freedSerials    map[netip.Addr]uint32
}

// Allocate returns a lease for each claim, in their order, except for claims whose status another controller wrote. An object
// keeps its addresses until it asks for others that it can have.
func Allocate(in Input) ([]Lease, []problem.Problem) {
	a := &allocator{
		Input: in, holders: map[netip.Addr][]*request{}, shared: map[string][]netip.Addr{}, others: map[netip.Addr]string{},
		namespaces: map[string]map[string]string{}, tenants: map[string]map[*request]struct{}{}, ports: map[port]*request{},
	}
	a.Pools = slices.SortedStableFunc(slices.Values(in.Pools), comparePools)
	a.formerAddresses, a.freedSerials = in.History.index()
	for _, n := range in.Namespaces {
		a.namespaces[n.Name] = n.Labels
	}
	previous := make(map[claim.Key]Lease, len(in.Previous))
	for _, l := range in.Previous {
		previous[l.Owner] = l
	}
	requests := make([]*request, len(in.Claims))
	for i, c := range in.Claims {
		requests[i] = &request{Claim: c, previous: previous[c.Key()]}
	}
	for _, round := range []func(*request){a.keep, a.renewOffer, a.assignWanted, a.assignFormer, a.assign} {
		for _, r := range requests {
			if !r.done {
				round(r)
			}
		}
	}
	var leases []Lease
	for _, r := range requests {
		switch {
		case r.foreign:
		case !in.ServesAtOnce(r.Claim):
			leases = append(leases, Lease{r.Key(), r.assigned, r.held})
		default:
			leases = append(leases, Lease{r.Key(), r.assigned, r.assigned})
		}
	}
	return leases, a.problems
}

// keep gives a request the addresses that it has already.
func (a *allocator) keep(r *request) {
	status := r.Addresses.Status
	current := status.Addresses
	if a.ServesAtOnce(r.Claim) && len(current) == 0 {
		current = Addresses(r.previous.Served)
	}
	r.foreign = status.Named
	for _, address := range current {
		held, ours := a.recognize(r, address)
		r.held = append(r.held, held)
		r.foreign = r.foreign || !ours
	}
	if r.foreign {
		for _, address := range current {
			a.others[address] = r.Key().String()
		}
		r.done = true
		other := "another controller"
		if status.OtherWriter != "" {
			other += " (" + problem.Quote(status.OtherWriter) + ")"
		}
		a.problems = append(a.problems, r.Warning("status", problem.ForeignStatus,
			other+" has written an address that is not headgate's, so headgate leaves the "+r.Kind+" alone; "+
				"to move it, stop that controller, and add the address to a pool or clear the status"))
		return
	}
	for _, held := range r.held {
		if err := a.sharable(r, held.Address); err != nil {
			a.problems = append(a.problems, r.Warning(r.Addresses.Field, problem.AddressConflict,
				err.Error()+"; until then both keep it, and a port that both have goes to the older one"))
		}
		if a.poolOf(held.Address) == nil {
			a.problems = append(a.problems, r.Warning(r.Addresses.Field, problem.AddressOutsidePools,
				fmt.Sprintf("%s is in no pool any more, and stays in use; to give it up, ask for another address or pool", held.Address)))
		}
		a.take(r, held.Address)
	}
	r.assigned = r.held
	r.done = r.Addresses.Unreadable
}

// recognize reports whether an address that a request has is one that headgate gave it, or could have given it.
func (a *allocator) recognize(r *request, address netip.Addr) (model.ServiceAddress, bool) {
	at := slices.Index(Addresses(r.previous.Served), address)
	given := at >= 0 || r.Addresses.Status.Ours
	if pool := a.poolOf(address); pool != nil {
		return pool.lease(address), given || a.Reserved[address] == "" && a.admits(pool, r) == nil
	}
	if at >= 0 {
		return r.previous.Served[at], true
	}
	return model.ServiceAddress{Address: address}, given && address.IsGlobalUnicast()
}

// renewOffer runs first, for addresses that may be about to appear in a status, so that they are not offered twice.
func (a *allocator) renewOffer(r *request) {
	if len(r.previous.Assigned) == 0 {
		return
	}
	if chosen, err := a.choose(r); err == nil && slices.Equal(chosen, r.previous.Assigned) {
		a.grant(r, chosen)
	}
}

func (a *allocator) assignWanted(r *request) {
	if len(r.Addresses.Wanted) > 0 {
		a.assign(r)
	}
}

// assignFormer runs before other objects choose, so that a full pool does not give them the address of an object that has returned.
func (a *allocator) assignFormer(r *request) {
	former := a.formerAddresses[r.Key()]
	if len(former) == 0 {
		return
	}
	if chosen, err := a.choose(r); err == nil && slices.Contains(former, chosen[0].Address) {
		a.grant(r, chosen)
	}
}

func (a *allocator) assign(r *request) {
	chosen, err := a.choose(r)
	if err == nil {
		a.grant(r, chosen)
		return
	}
	message := err.Error()
	p := r.Problem(r.Addresses.Field, problem.AllocationFailed, message)
	if len(r.held) > 0 {
		p = p.UntilThen(problem.LastGood, fmt.Sprintf("it keeps %v", Addresses(r.held)))
	}
	a.problems = append(a.problems, p)
	r.done = true
}

func (a *allocator) grant(r *request, chosen []model.ServiceAddress) {
	for _, one := range chosen {
		a.take(r, one.Address)
	}
	r.assigned = chosen
	r.done = true
}

func (a *allocator) take(r *request, address netip.Addr) {
	if slices.Contains(a.holders[address], r) {
		return
	}
	if key := r.Addresses.SharingKey; key != "" {
		if len(a.holders[address]) == 0 {
			a.shared[key] = append(a.shared[key], address)
		}
		for _, s := range r.Streams {
			a.ports[port{address, s.Port, s.Transport}] = r
		}
	}
	a.holders[address] = append(a.holders[address], r)
	if a.tenants[r.Meta.Namespace] == nil {
		a.tenants[r.Meta.Namespace] = map[*request]struct{}{}
	}
	a.tenants[r.Meta.Namespace][r] = struct{}{}
}

func (a *allocator) poolOf(address netip.Addr) *Pool {
	for i := range a.Pools {
		if a.Pools[i].Contains(address) {
			return &a.Pools[i]
		}
	}
	return nil
}

func (p *Pool) lease(a netip.Addr) model.ServiceAddress {
	return model.ServiceAddress{Address: a, Pool: p.Name, Interface: p.Interface}
}

// Addresses returns the bare addresses.
func Addresses(list []model.ServiceAddress) []netip.Addr {
	var addresses []netip.Addr
	for _, one := range list {
		addresses = append(addresses, one.Address)
	}
	return addresses
}
