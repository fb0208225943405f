package compose

import (
	"maps"
	"slices"

	"headgate/gateway/compose/internal/certs"
	"headgate/gateway/compose/internal/upstream"
	"headgate/gateway/ipam"
	"headgate/gateway/snapshot"
	"headgate/gateway/sorted"
)

// Kept is what a Builder remembers and cannot compute from a snapshot. The daemon stores it, so that a broken object is served in
// the same way after a restart. The lists are sorted by key, and an unchanged entry keeps its pointer.
type Kept struct {
	snapshot.Kept
	// Services are the versions whose annotations hold in place of newer, broken ones.
	Services []*KeptService `json:"Services"`
	// PeerSecrets are the good versions of all Secrets that are named for TLS to peers: one that cannot be read when the daemon
	// starts is no reason to answer 503.
	PeerSecrets []*KeptSecret `json:"PeerSecrets"`
	// Certificates are the last good versions of the broken Secrets of listeners, whose status must say that they still serve.
	Certificates []*KeptSecret `json:"Certificates,omitempty"`
	// Leases keep addresses stable where no status records them, or their pool is gone. The oldest object comes first.
	Leases []ipam.Lease `json:"Leases,omitempty"`
	// Freed are the addresses that objects have given up, and get back if they return.
	Freed ipam.History `json:"Freed,omitempty"`
}

type (
	// KeptService is the last good version of a Service whose annotations are broken.
	KeptService = upstream.KeptService
	// KeptSecret is the last good version of a Secret for TLS.
	KeptSecret = certs.KeptSecret
	// KeptData is a private key, which only JSON writes in the clear.
	KeptData = certs.KeptData
)

// Equal reports whether both hold the same pointers.
func (k Kept) Equal(o Kept) bool {
	return k.Kept.Equal(o.Kept) && slices.Equal(k.Services, o.Services) && sorted.EqualSlices(k.PeerSecrets, o.PeerSecrets) &&
		slices.Equal(k.Certificates, o.Certificates) && slices.EqualFunc(k.Leases, o.Leases, ipam.Lease.Equal) &&
		sorted.EqualSlices(k.Freed, o.Freed)
}

// LastGood returns what must survive a restart of the daemon.
func (b *Builder) LastGood() Kept {
	if b.kept == nil { // these take a walk through all Services, Secrets and policies
		b.kept = &Kept{Services: b.upstreams.Kept(), PeerSecrets: b.certs.Kept()}
		b.kept.EdgePolicies = b.policies.Kept()
	}
	k := *b.kept
	k.Kept = b.intake.Kept()
	k.EdgePolicies = b.kept.EdgePolicies
	k.Certificates = certs.SortedSecrets(b.placement.Gateways.Kept)
	k.Leases = b.placement.Leases
	k.Freed = b.placement.Freed
	return k
}

// Remember restores what LastGood returned before a restart. Call it before the first Build. It drops the versions that are invalid
// under the present options.
func (b *Builder) Remember(k Kept) {
	b.placement.Leases = k.Leases
	b.placement.Freed = k.Freed
	b.certs.Remember(k.Certificates, k.PeerSecrets)
	b.policies.Remember(k.EdgePolicies)
	b.intake.Remember(k.Kept)
	b.upstreams.Remember(k.Services)
}

// Renew returns a Builder for a changed configuration. It remembers all that b remembers, and its first Build computes everything
// again. b is not changed, so the caller can go back to it.
//
// OwnAddresses, APIServers and EdgeAddresses are taken from b instead of o, because RefuseAddresses keeps those of b up to date.
func (b *Builder) Renew(o Options) *Builder {
	o.OwnAddresses = b.state.Options.OwnAddresses
	o.APIServers = b.state.Options.APIServers
	o.EdgeAddresses = b.state.Options.EdgeAddresses
	next := New(o)
	next.inherit(b)
	return next
}

// inherit copies all that a build takes from earlier builds. Everything else in a Builder is only a cache.
func (b *Builder) inherit(from *Builder) {
	b.state.RegexVerdicts = maps.Clone(from.state.RegexVerdicts)
	b.certs.Inherit(from.certs)
	b.upstreams.Inherit(from.upstreams)
	b.routing.Inherit(from.routing)
	b.policies.Inherit(from.policies)
	b.intake.Inherit(from.intake)
	b.placement.Inherit(from.placement)
}
