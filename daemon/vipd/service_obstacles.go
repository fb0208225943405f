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

// impeded lists the valid services that a setting of this host blocks. It is never changed once it is made.
type impeded struct {
	obstacles []nat.Obstacle
	services  map[forward.Key]nat.Obstacle // those that have an address of their own
	// vips are those that other hosts should own, if they can serve them better.
	vips []string
}

// findImpeded counts all services of the kernel as blocked if it has refused them.
func findImpeded(v *served, paths *nat.Paths, refusal error) *impeded {
	found := &impeded{services: map[forward.Key]nat.Obstacle{}}
	vips := map[string]bool{}
	for key, s := range v.services {
		addresses := []netip.Addr{key.Address.Addr()}
		if addresses[0].IsUnspecified() {
			addresses = v.openVIPs()
		}
		for _, a := range addresses {
			if s.Local || v.vipOf[a] == "" || a.Is4() != key.Address.Addr().Is4() {
				continue
			}
			o, blocked := paths.Obstacle(s, a, v.interfaces[a])
			if blocked || refusal != nil {
				vips[v.vipOf[a]] = true
			}
			if blocked && a == key.Address.Addr() {
				found.services[key] = o
			}
			if blocked && !slices.Contains(found.obstacles, o) {
				found.obstacles = append(found.obstacles, o)
			}
		}
	}
	for _, a := range v.offLink {
		if v.plan.ReplacesARP() { // the hosts may be in different subnets, and ARP is heard only in that of the address
			vips[v.vipOf[a]] = true
		}
	}
	slices.SortFunc(found.obstacles, func(a, b nat.Obstacle) int { return cmp.Compare(a.Message, b.Message) })
	found.vips = slices.Sorted(maps.Keys(vips))
	return found
}

// checkObstacles tells the speaker which addresses this host cannot serve.
func (s *services) checkObstacles(ctx context.Context, v *served, refusal error) {
	var exits []string
	for _, route := range s.site.Defaults {
		if route.To.Addr().Is4() {
			exits = append(exits, route.Interface)
		}
	}
	old := s.impeded.Load()
	next := findImpeded(v, s.rules.Paths(exits), refusal)
	if s.controlPlane != nil && s.controlPlane.Unreachable() {
		next.vips = append(next.vips, config.ControlPlaneVIP)
	}
	if !slices.Equal(old.vips, next.vips) {
		if s.p.speaker != nil && s.p.speaker.SetImpeded(ctx, next.vips) != nil {
			return // the next check tries again
		}
		s.log.Info("the VIPs that this host leaves to other hosts have changed", "vips", next.vips)
	}
	s.impeded.Store(next)
	for _, o := range next.obstacles {
		if !slices.Contains(old.obstacles, o) {
			s.log.Error("a setting of this host blocks TCP and UDP services", "err", o.Message, "fix", o.Fix)
		}
	}
}
