package vipd

import (
	"maps"
	"net/netip"
	"slices"

	"headgate/gateway/forward"
	"headgate/gateway/model"
	"headgate/internal/wakeup"
	"headgate/vip/speaker"
)

// keptVIPs are the addresses whose connections a keeper keeps. They are never changed once they are in use.
type keptVIPs struct {
	vips       map[string][]netip.Addr // by VIP
	interfaces map[string]string       // by VIP
	all        []netip.Addr            // all shared addresses, drained or not
}

// setGroups adds those service addresses to the configured VIPs on which a process serves TCP.
func (k *drainer) setGroups(groups []speaker.VIP, services map[forward.Key]*forward.Service) {
	local := map[netip.Addr]bool{}
	for key, s := range services {
		if s.Local && key.Transport == model.TCP {
			local[key.Address.Addr()] = true
		}
	}
	next := &keptVIPs{maps.Clone(k.configured.vips), maps.Clone(k.configured.interfaces), slices.Clone(k.configured.all)}
	for _, g := range groups {
		for _, a := range g.Addresses {
			if next.all = append(next.all, a.IP); local[a.IP] && !g.Mode.BGP() {
				next.vips[g.Name] = append(slices.Clip(next.vips[g.Name]), a.IP)
				next.interfaces[g.Name] = a.Interface
			}
		}
	}
	if old := k.current.Swap(next); !maps.Equal(old.interfaces, next.interfaces) {
		wakeup.Send(k.regrouped)
	}
}

func (k *drainer) addresses(vip string) []netip.Addr { return k.current.Load().vips[vip] }

// keeping returns those of the addresses whose connections this host drains.
func (k *drainer) keeping(addresses []netip.Addr) []netip.Addr {
	return slices.DeleteFunc(slices.Clone(addresses), func(a netip.Addr) bool { return k.flows == nil || k.flows.KeptUntil(a).IsZero() })
}

// expire takes addresses that are no longer ours off the loopback.
func (k *drainer) expire(gone []netip.Addr) error {
	if k.flows == nil || len(gone) == 0 {
		return nil
	}
	return k.flows.Expire(gone)
}
