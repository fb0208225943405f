package vipd

import (
	"context"
	"fmt"
	"slices"
	"time"

	"headgate/internal/retry"
	"headgate/internal/tick"
	"headgate/vip/addr"
)

const betterAddressInterval = 2 * time.Second

// awaitBetterAddress returns ErrStartOver once the group would reach this host better at another address. Gossip, the heartbeats and the
// copying of connections cannot change their address while they run. The VIPs are handed over as at a restart.
func (p *Process) awaitBetterAddress(ctx context.Context) error {
	for p.members != nil && retry.Sleep(ctx, tick.Until(betterAddressInterval)) {
		ip, found := p.members.gossip.BetterAddress(ctx)
		if !found {
			continue
		}
		// A VIP with a prefix length can be the source of the route to a member.
		held, err := p.kernel.addresses.Held()
		if err == nil && !slices.ContainsFunc(held, func(a addr.Address) bool { return a.IP == ip }) {
			return fmt.Errorf("%w: this host now reaches gossip.members from %s instead of %s", ErrStartOver, ip, p.members.ownIP())
		}
	}
	return nil
}
