package reconcile

import (
	"context"
	"maps"
	"net/netip"
	"slices"
	"time"

	"headgate/gateway/compose"
	"headgate/gateway/luastate"
	"headgate/gateway/model"
)

// formerAddressLinger is how long nginx keeps an address reserved after the kernel has closed it. That covers the requests that nginx has
// already accepted, and the time that the VIP process needs to end their connections and to save its state.
const formerAddressLinger = 3 * time.Second

// gatewayAddresses orders the changes of nginx and the kernel for the addresses that Gateways get from pools. nginx serves the Ingresses
// on every address that it does not know to be reserved for Gateways. So it must learn of an address before the kernel opens it, and may
// forget it only after the kernel has closed it.
type gatewayAddresses struct {
	inProxy []netip.Addr // the sorted addresses that nginx reserves
	// pooled has the addresses of the last build's Gateways that come from pools. Before the first build, it equals inProxy.
	pooled []netip.Addr
	former map[netip.Addr]time.Time // for each address that its Gateway has given up, when the kernel may last have served it
}

func (g *gatewayAddresses) load(log StateLog) {
	hashByName, _ := log.PointersAndSizes()
	g.inProxy = luastate.ReadGatewayAddresses(hashByName, log.Body)
	g.pooled = g.inProxy
	g.former = map[netip.Addr]time.Time{}
}

func (g *gatewayAddresses) notePushed(m *model.Model) { g.inProxy = reservedIn(m) }

func reservedIn(m *model.Model) []netip.Addr {
	if m.Gateways == nil {
		return nil
	}
	return m.Gateways.Addresses
}

func hasAddress(sorted []netip.Addr, a netip.Addr) bool {
	_, found := slices.BinarySearchFunc(sorted, a, netip.Addr.Compare)
	return found
}

func (l *Loop) kernelChanged() <-chan struct{} {
	if l.cfg.Kernel == nil {
		return nil
	}
	return l.cfg.Kernel.Changed()
}

// withFormerAddresses adds the addresses that Gateways have just given up to those that nginx reserves.
func (l *Loop) withFormerAddresses(r *compose.Result) *compose.Result {
	if l.cfg.Kernel == nil {
		return r
	}
	g, reserved := &l.addresses, reservedIn(r.Model)
	for _, a := range g.pooled {
		if !hasAddress(reserved, a) {
			g.former[a] = time.Now()
		}
	}
	g.pooled = nil
	for _, allocated := range r.Model.ServiceAddresses {
		if hasAddress(reserved, allocated.Address) {
			g.pooled = append(g.pooled, allocated.Address)
		}
	}
	maps.DeleteFunc(g.former, func(a netip.Addr, _ time.Time) bool { return hasAddress(reserved, a) })
	if len(g.former) == 0 {
		return r
	}
	var gateways model.Gateways
	if r.Model.Gateways != nil {
		gateways = *r.Model.Gateways
	}
	gateways.Addresses = slices.AppendSeq(slices.Clone(reserved), maps.Keys(g.former))
	slices.SortFunc(gateways.Addresses, netip.Addr.Compare)
	next := *r
	next.Model = new(*r.Model)
	next.Model.Gateways = &gateways
	return &next
}

// forward passes a build to the kernel, except for the addresses that nginx does not reserve yet. It returns those.
func (l *Loop) forward(ctx context.Context, r *compose.Result) (withheld []netip.Addr) {
	if l.cfg.Kernel == nil {
		return nil
	}
	withheld = slices.DeleteFunc(slices.Clone(l.addresses.pooled), func(a netip.Addr) bool { return hasAddress(l.addresses.inProxy, a) })
	l.cfg.Kernel.Apply(ctx, r, withheld)
	return withheld
}

func (l *Loop) releaseFormerAddresses(now time.Time) {
	for a, lastServed := range l.addresses.former {
		if !l.cfg.Kernel.IsCurrent() {
			l.addresses.former[a] = now
		} else if now.Sub(lastServed) >= formerAddressLinger {
			delete(l.addresses.former, a)
			l.debounce.requestPass(now)
		}
	}
}
