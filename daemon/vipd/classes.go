package vipd

import (
	"context"
	"fmt"
	"maps"
	"net/netip"
	"slices"
	"sync"

	"headgate/config"
	"headgate/daemon/forwarder"
	"headgate/sync/nginx/luapush"
)

// classGuard withholds the address of an Ingress class until nginx knows it by that class. Before that, nginx would serve the other
// classes there. It asks nginx rather than the daemon, so that it also works while the daemon is down.
//
// An address is never withheld again once nginx has known it. The daemon may have been restarted with a newer configuration, in which the
// class has another name, for example.
type classGuard struct {
	withhold func(ctx context.Context, addresses []netip.Addr)

	mu          sync.Mutex            // guards the fields below
	unconfirmed map[netip.Addr]string // the class of each withheld address
	hasState    bool                  // nginx has responded with a complete revision
}

func newClassGuard(c config.Config, withhold func(context.Context, []netip.Addr)) *classGuard {
	classOf := map[netip.Addr]string{}
	for _, class := range c.IngressClasses {
		for _, a := range class.Addresses {
			classOf[a] = class.Name
		}
	}
	g := &classGuard{withhold: withhold, unconfirmed: map[netip.Addr]string{}}
	for _, vip := range forwarder.ConfiguredVIPs(c) {
		for _, a := range vip.Addresses {
			if class, found := classOf[a.IP]; found {
				g.unconfirmed[a.IP] = class
			}
		}
	}
	return g
}

// addresses returns the withheld addresses.
func (g *classGuard) addresses() []netip.Addr {
	g.mu.Lock()
	defer g.mu.Unlock()
	return slices.SortedFunc(maps.Keys(g.unconfirmed), netip.Addr.Compare)
}

// observe reports whether an address is still withheld.
func (g *classGuard) observe(ctx context.Context, state luapush.State) (isWaiting bool) {
	if state.Revision == 0 {
		return len(g.addresses()) > 0
	}
	g.mu.Lock()
	before := len(g.unconfirmed)
	maps.DeleteFunc(g.unconfirmed, func(a netip.Addr, class string) bool { return state.Classes[a] == class })
	g.hasState = true
	left := len(g.unconfirmed)
	g.mu.Unlock()
	if left < before {
		g.withhold(ctx, g.addresses())
	}
	return left > 0
}

// problems is empty while nginx does not respond, because that fault has its own condition. g may be nil.
func (g *classGuard) problems() (list []string) {
	if g == nil {
		return nil
	}
	g.mu.Lock()
	defer g.mu.Unlock()
	if !g.hasState {
		return nil
	}
	for a, class := range g.unconfirmed {
		list = append(list, fmt.Sprintf("this host does not announce %s, because the proxy does not know it as an address of the "+
			"Ingress class %s: run 'systemctl restart headgate'", a, class))
	}
	slices.Sort(list)
	return list
}
