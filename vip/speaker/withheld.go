package speaker

import (
	"context"
	"net/netip"
	"slices"
	"time"
)

// SetWithheld shortens Config.Withheld.
func (s *Speaker) SetWithheld(ctx context.Context, addresses []netip.Addr) error {
	return s.runInLoop(ctx, func(now time.Time) error {
		s.machine.setWithheld(now, addresses)
		return nil
	})
}

func (m *machine) setWithheld(now time.Time, addresses []netip.Addr) {
	m.Withheld = addresses
	configuredVIPs, _ := mergeIntoVIPs(m.VIPs, m.AddressGroups)
	m.updateConfiguredVIPs(now, configuredVIPs)
	if m.nothingApplied { // The kernel still has what the previous process has left.
		m.findAdoptableVIPs(m.inheritedAddresses())
	}
}

// setConfiguredAddresses leaves the withheld addresses out.
func (m *machine) setConfiguredAddresses(vip *vipState, addresses []Address, now time.Time) {
	var offered []Address
	var withheld []string
	for _, a := range addresses {
		if slices.Contains(m.Withheld, a.IP) {
			withheld = append(withheld, a.IP.String())
		} else {
			offered = append(offered, a)
		}
	}
	if slices.Equal(vip.Addresses, offered) && slices.Equal(vip.withheld, withheld) {
		return
	}
	if vip.state == Active && len(withheld) < len(vip.withheld) {
		vip.announcements.restartSeries(now)
	}
	vip.Addresses, vip.withheld = offered, withheld
	vip.addressStrings = newVIPState(VIP{Mode: vip.Mode, Addresses: addresses}).addressStrings
	m.desiredAddressesCache = nil
	m.linksStale = true
}

// isWithheld reports whether none of the VIP's own addresses is left. Routed addresses are reached through those.
func (vip *vipState) isWithheld() bool {
	return len(vip.withheld) > 0 && !slices.ContainsFunc(vip.Addresses, func(a Address) bool { return !a.Routed })
}
