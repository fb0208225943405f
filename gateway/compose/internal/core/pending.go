package core

import (
	"slices"

	"headgate/gateway/claim"
	"headgate/gateway/compose/internal/collection"
	"headgate/gateway/model"
)

// GapWatch are the hosts whose routes may hide protected rules. Nearly every installation has none.
type GapWatch struct {
	// Suspects have withdrawn routes, protected string prefixes, or protected rules whose match another rule has won.
	Suspects map[model.HostKey]struct{}
	// Conflicts are by the name that was contested, and by whom: "names" or "alias".
	Conflicts map[scope][]HostConflict
	Changed   bool // rivals have changed
}

// SetConflicts replaces the conflicts that one step of the build has found for a host name.
func (g *GapWatch) SetConflicts(step string, host model.HostKey, rivals []HostConflict) {
	key := scope{step, host.Text()}
	g.Changed = g.Changed || !slices.Equal(g.Conflicts[key], rivals)
	delete(g.Conflicts, key)
	if len(rivals) > 0 {
		g.Conflicts[key] = rivals
	}
}

// HostConflict says that one host gets requests that another host has also asked for.
type HostConflict struct {
	Winner, Loser model.HostKey
	// Name and port are set if only some requests of the winner are meant.
	Name model.HostName
	Port uint16
	// By is set if only the rules of one object have lost.
	By claim.Key
	// Verified is the listener of one of both that admits only clients with a certificate, or "".
	Verified model.ListenerID
	// Withdrawn is set if the winner would lose without the last good versions of objects whose newest versions lack the hostname.
	Withdrawn bool
}

// Orders are the names that need a certificate from ACME.
type Orders struct {
	OfHosts map[model.HostKey]claim.Order
	Sorted  []claim.Order
	Stale   bool
	// Contested is set while there are Gateways, whose routes may own a name.
	Contested bool
}

// Set replaces the order of a host of Ingresses. next is nil if the host needs no certificate.
func (o *Orders) Set(host model.HostKey, next *claim.Order) {
	last, had := o.OfHosts[host]
	if next == nil {
		delete(o.OfHosts, host)
		o.Stale = o.Stale || had
	} else if last != *next {
		collection.Store(&o.OfHosts, host, *next)
		o.Stale = true
	}
}
