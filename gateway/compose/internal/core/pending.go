package core

import (
	"slices"

	"headgate/gateway/claim"
	"headgate/gateway/compose/internal/collection"
	"headgate/gateway/model"
)

// GapWatch collects the hosts that must be checked for protection gaps. In a gap, a route gets requests that another route would have
// protected, for example with a login. Most installations have no such hosts.
type GapWatch struct {
	// Suspects are the hosts that have a route that exists only in a last good version, a prefix that protected more paths in the
	// previous gateway, or a protected rule that has lost its match to another rule.
	Suspects map[model.HostKey]struct{}
	// Conflicts holds the hostname conflicts, by hostname and by the build step that found them ("names" or "alias").
	Conflicts map[scope][]HostConflict
	Changed   bool // set when Conflicts changes
}

// SetConflicts replaces the conflicts that one step of the build has found for a host name.
func (g *GapWatch) SetConflicts(step string, host model.HostKey, conflicts []HostConflict) {
	key := scope{step, host.Text()}
	g.Changed = g.Changed || !slices.Equal(g.Conflicts[key], conflicts)
	delete(g.Conflicts, key)
	if len(conflicts) > 0 {
		g.Conflicts[key] = conflicts
	}
}

// HostConflict says that one host gets requests that another host has also asked for.
type HostConflict struct {
	Winner, Loser model.HostKey
	// Name and Port, if set, limit the conflict to the requests for that hostname and port.
	Name model.HostName
	Port uint16
	// By is set if only the rules of one object have lost.
	By claim.Key
	// Verified is the winner's or the loser's listener if that listener requires client certificates, and otherwise "".
	Verified model.ListenerID
	// Withdrawn is set if the winner keeps the hostname only through the last good version of an object, whose newest version no longer
	// has that hostname.
	Withdrawn bool
}

// Orders tracks the hostnames that need a certificate from ACME.
type Orders struct {
	OfHosts map[model.HostKey]claim.Order // the orders of Ingresses
	Sorted  []claim.Order                 // all accepted orders, including those of Gateways
	Stale   bool                          // set if Sorted must be computed again
	// Contested is set while there are Gateways, whose routes may own a hostname that another namespace orders.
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
