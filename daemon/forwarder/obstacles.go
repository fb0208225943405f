package forwarder

import (
	"cmp"
	"context"
	"maps"
	"net/netip"
	"slices"

	"headgate/config"
	"headgate/gateway/forward"
	"headgate/vip/nat"
)

// blockedServices lists the TCP and UDP services that are valid, but cannot work because of a setting of this host (an "obstacle").
// It is immutable.
type blockedServices struct {
	obstacles []nat.Obstacle               // each obstacle once, sorted by message
	services  map[forward.Key]nat.Obstacle // the obstacle of each blocked service; omits services on a wildcard address
	// vips holds the names of the affected virtual IPs, which should move to a host that can serve them.
	vips []string
}

// After applyErr, no forwarded service works, so the VIPs of all of them count as affected.
func findBlockedServices(state *serviceState, checker *nat.PathChecker, applyErr error) *blockedServices {
	found := &blockedServices{services: map[forward.Key]nat.Obstacle{}}
	affectedVIPs := map[string]bool{}
	for key, s := range state.services {
		// Check the service's own address. A service on a wildcard address (0.0.0.0 or ::) is served on all VIPs of its IP family, so check those
		// instead.
		addresses := []netip.Addr{key.Address.Addr()}
		if addresses[0].IsUnspecified() {
			addresses = state.vipsOfWildcardListeners()
		}
		for _, a := range addresses {
			isVIP := state.vipOf[a] != ""
			sameFamily := a.Is4() == key.Address.Addr().Is4()
			if s.Local || !isVIP || !sameFamily {
				continue
			}
			obstacle, blocked := checker.Obstacle(s, a, state.interfaces[a])
			if blocked || applyErr != nil {
				affectedVIPs[state.vipOf[a]] = true
			}
			hasSpecificAddress := a == key.Address.Addr()
			if blocked && hasSpecificAddress {
				found.services[key] = obstacle
			}
			if blocked && !slices.Contains(found.obstacles, obstacle) {
				found.obstacles = append(found.obstacles, obstacle)
			}
		}
	}
	// This host cannot attract traffic by ARP for an address outside its subnets. Leave their VIPs to other hosts, but only if another host
	// may be in the right subnet. That is assumed if some addresses are announced by BGP alone, because the hosts then need not share a
	// subnet.
	for _, a := range state.offLink {
		if state.bgpPlan.HasBGPOnlyAddresses() {
			affectedVIPs[state.vipOf[a]] = true
		}
	}
	slices.SortFunc(found.obstacles, func(a, b nat.Obstacle) int { return cmp.Compare(a.Message, b.Message) })
	found.vips = slices.Sorted(maps.Keys(affectedVIPs))
	return found
}

func (s *Services) checkObstacles(ctx context.Context, state *serviceState, applyErr error) {
	var defaultInterfaces []string
	for _, route := range s.localNetwork.DefaultRoutes {
		if route.To.Addr().Is4() {
			defaultInterfaces = append(defaultInterfaces, route.Interface)
		}
	}
	old := s.blocked.Load()
	next := findBlockedServices(state, s.rules.NewPathChecker(defaultInterfaces), applyErr)
	// A host that reaches no API server should not own their VIP.
	if s.controlPlane != nil && s.controlPlane.Unreachable() {
		next.vips = append(next.vips, config.ControlPlaneVIP)
	}
	if !slices.Equal(old.vips, next.vips) {
		if s.Speaker() != nil {
			if err := s.Speaker().SetImpeded(ctx, next.vips); err != nil {
				return // the next check tries again
			}
		}
		s.log.Info("the VIPs that this host leaves to other hosts have changed", "vips", next.vips)
	}
	s.blocked.Store(next)
	for _, obstacle := range next.obstacles {
		if !slices.Contains(old.obstacles, obstacle) {
			s.log.Error("a setting of this host blocks TCP and UDP services", "err", obstacle.Message, "fix", obstacle.Fix)
		}
	}
}
