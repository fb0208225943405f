package dsr

import (
	"slices"
	"time"

	"headgate/gateway/forward"
)

// When direct return ends, its open connections stay with their nodes. The nodes serve them only while the Service has the ipMode VIP,
// so the daemon keeps that mode for as long as this file calls a port in use.
const (
	// minDrain gives the other hosts time to read their flow tables and to report open connections.
	minDrain = 5 * time.Second
	// maxDrain ends the wait for connections that never close. One that its pod has reset also looks open, for three hours.
	maxDrain = time.Hour
)

// drainState describes the connections of a port whose direct return has ended.
type drainState struct {
	ended time.Time // zero if it has never been on
	open  bool      // the last scan of this host's flow table found a TCP connection
}

// draining reports whether this host still has connections of a direct return that has ended.
func (p *port) draining() bool { return !p.on && p.drain.open }

// inUse reports whether any host may have connections with direct return to a port. It needs the lock.
func (k *Keeper) inUse(key forward.Key, p *port) bool {
	if t, needed := p.target(); needed && k.probes[t].obstacle != "" {
		return false // the nodes answer ARP for the address, so they must lose it at once
	}
	switch age := time.Since(p.drain.ended); {
	case p.on, age < minDrain:
		return true
	case age > maxDrain:
		return false
	case p.draining():
		return true
	}
	for _, m := range k.members {
		if m.gone.IsZero() && slices.Contains(m.draining, fingerprint(key)) {
			return true
		}
	}
	return false
}
