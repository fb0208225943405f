package vipd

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
	obstacles []nat.Obstacle
	services  map[forward.Key]nat.Obstacle // without services on a wildcard address
	// vips names the affected virtual IPs, which should move to a host that can serve them.
	vips []string
}

// findBlockedServices checks each forwarded service for obstacles. applyErr is the kernel's error from installing the rules.
// If it is set, the VIPs of all forwarded services are affected.
func findBlockedServices(state *serviceState, paths *nat.PathChecker, applyErr error) *blockedServices {
	found := &blockedServices{services: map[forward.Key]nat.Obstacle{}}
	vips := map[string]bool{}
	for key, s := range state.services {
		// A service on a wildcard address is served on all VIPs of its IP family.
		addresses := []netip.Addr{key.Address.Addr()}
		if addresses[0].IsUnspecified() {
			addresses = state.vipsOfWildcardListeners()
		}
		for _, a := range addresses {
			// A service that a local process serves needs no forwarding. vipOf has the name of the VIP to which an address belongs.
			isVIP := state.vipOf[a] != ""
			sameFamily := a.Is4() == key.Address.Addr().Is4()
			if s.Local || !isVIP || !sameFamily {
				continue
			}
			obstacle, blocked := paths.Obstacle(s, a, state.interfaces[a])
			if blocked || applyErr != nil {
				vips[state.vipOf[a]] = true
			}
			if blocked && a == key.Address.Addr() { // never true for a wildcard address
				found.services[key] = obstacle
			}
			if blocked && !slices.Contains(found.obstacles, obstacle) {
				found.obstacles = append(found.obstacles, obstacle)
			}
		}
	}
	// With BGP, the hosts may be in different subnets. An ARP address outside this host's subnets should go to a host in its subnet.
	for _, a := range state.offLink {
		if state.bgpPlan.HasBGPOnlyAddresses() { // Some addresses are announced by BGP alone.
			vips[state.vipOf[a]] = true
		}
	}
	slices.SortFunc(found.obstacles, func(a, b nat.Obstacle) int { return cmp.Compare(a.Message, b.Message) })
	found.vips = slices.Sorted(maps.Keys(vips))
	return found
}

// checkObstacles updates the blocked services, and tells the VIP state machine (the speaker) which VIPs this host cannot serve.
func (s *services) checkObstacles(ctx context.Context, state *serviceState, applyErr error) {
	var defaultInterfaces []string // the interfaces of the host's default routes for IPv4
	for _, route := range s.localNetwork.DefaultRoutes {
		if route.To.Addr().Is4() {
			defaultInterfaces = append(defaultInterfaces, route.Interface)
		}
	}
	old := s.blocked.Load()
	next := findBlockedServices(state, s.rules.NewPathChecker(defaultInterfaces), applyErr)
	// A host that reaches no Kubernetes API server should not own the API's VIP.
	if s.controlPlane != nil && s.controlPlane.Unreachable() {
		next.vips = append(next.vips, config.ControlPlaneVIP)
	}
	if !slices.Equal(old.vips, next.vips) {
		if s.process.speaker != nil {
			if err := s.process.speaker.SetImpeded(ctx, next.vips); err != nil {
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
