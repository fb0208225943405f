package daemon

import (
	"context"
	"net/netip"
	"slices"
	"time"

	"headgate/group/gossip"
)

const (
	// edgeAge is how old the list of edge hosts may be when something is built.
	edgeAge = 10 * time.Second
	// edgeTimeout bounds what a VIP process that hangs costs a build.
	edgeTimeout = 100 * time.Millisecond
)

// edgeHosts knows the addresses of the hosts that share VIPs with this one. It belongs to the loop's goroutine.
type edgeHosts struct {
	socket string // of the VIP process
	asked  time.Time
	known  []netip.Addr
}

// addresses gives them sorted. Where no VIP process answers, those known before stay.
func (e *edgeHosts) addresses(now time.Time) []netip.Addr {
	if now.Sub(e.asked) < edgeAge {
		return e.known
	}
	e.asked = now
	ctx, cancel := context.WithTimeout(context.Background(), edgeTimeout) //nolint:forbidigo // a build has none
	defer cancel()
	status, err := gossip.Ask(ctx, e.socket)
	if err != nil {
		return e.known
	}
	found := []netip.Addr{}
	for _, m := range status.Members {
		if m.Name != status.Host {
			found = append(found, m.Address.Addr())
		}
	}
	slices.SortFunc(found, netip.Addr.Compare)
	e.known = found
	return found
}
