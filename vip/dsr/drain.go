package dsr

import (
	"slices"
	"time"

	"headgate/gateway/forward"
)

// With direct server return (DSR), Kubernetes nodes respond to clients directly. When DSR is turned off for a service port, its open
// connections stay on their nodes. The nodes serve them only while the Service's status has the ipMode VIP. The daemon therefore keeps
// that mode for as long as inUse returns true.
const (
	// minDrain gives the other hosts time to read their flow tables and to report open connections.
	minDrain = 5 * time.Second
	// maxDrain limits the wait for connections that never close. A connection that the pod has reset also looks open, for three hours.
	maxDrain = time.Hour
)

// drainState tracks the remaining connections of a port after DSR was turned off.
type drainState struct {
	ended time.Time // when DSR was turned off; zero if it was never on
	open  bool      // the last scan of this host's flow table found a TCP connection
}

// draining reports whether DSR is off for the port, but this host still has DSR connections to it.
func (p *port) draining() bool { return !p.on && p.drain.open }

// inUse reports whether this or another gateway host may still have DSR connections to a port. The caller must hold the lock.
func (k *Manager) inUse(key forward.Key, p *port) bool {
	if t, needed := p.arpTarget(); needed && k.arpProbes[t].obstacle != "" {
		// A probe has found that the nodes reply to ARP for the service address. They must give it up immediately, without draining.
		return false
	}
	switch sinceEnded := time.Since(p.drain.ended); {
	case p.on, sinceEnded < minDrain:
		return true
	case sinceEnded > maxDrain:
		return false
	case p.draining():
		return true
	}
	// Check whether another live host reports that it is still draining this port.
	for _, otherHost := range k.members {
		if otherHost.leftAt.IsZero() && slices.Contains(otherHost.draining, fingerprint(key)) {
			return true
		}
	}
	return false
}
