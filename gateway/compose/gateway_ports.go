package compose

import (
	"fmt"
	"net/netip"
	"slices"

	"headgate/gateway/claim"
	"headgate/gateway/ipam"
	"headgate/gateway/model"
)

// slot is one port of one address, and who has it.
type slot struct {
	address netip.AddrPort
	own     bool         // the address is from a pool, so the unspecified address does not stand for it
	scheme  model.Scheme // "" if the proxy does not see the connections
	// owner came first, from namespace.
	owner, namespace string
	listeners        map[model.HostName]*placedListener // nil for the stream of a Service
	nameBytes        int
}

type portNumber struct {
	number    uint16
	transport model.Transport
}

type slots map[portNumber]map[netip.Addr]*slot

// schemeOf is "" for the protocols that the proxy has no part in.
func schemeOf(p claim.ListenerProtocol) model.Scheme {
	if p == claim.ListenHTTP {
		return model.HTTP
	}
	if p == claim.ListenHTTPS || p == claim.ListenTLS {
		return model.HTTPS
	}
	return ""
}

func (l *placedListener) transport() model.Transport {
	if l.Protocol == claim.ListenUDP {
		return model.UDP
	}
	return model.TCP
}

func (l *placedListener) title() string {
	return fmt.Sprintf("%s %s/%s (%s)", l.Owner.Kind, l.Owner.Namespace, l.Owner.Name, l.Field)
}

// open returns the slot at the address of s, which is s if there was none.
func (all slots) open(s *slot, transport model.Transport) *slot {
	key := portNumber{s.address.Port(), transport}
	if all[key] == nil {
		all[key] = map[netip.Addr]*slot{}
	}
	if all[key][s.address.Addr()] == nil {
		all[key][s.address.Addr()] = s
	}
	return all[key][s.address.Addr()]
}

func (all slots) add(l *placedListener, a netip.AddrPort) {
	s := all.open(&slot{
		address: a, own: l.own, scheme: schemeOf(l.Protocol), owner: l.title(), namespace: l.Owner.Namespace,
		listeners: map[model.HostName]*placedListener{},
	}, l.transport())
	s.listeners[l.Host] = l
	s.nameBytes += l.nameBytes()
}

// overlapping lists the slots that would get some of the connections to a, sorted.
func (all slots) overlapping(a netip.AddrPort, transport model.Transport, own bool) []*slot { //nolint:revive // flag-parameter: see slot.own
	var found []*slot
	byAddress := all[portNumber{a.Port(), transport}]
	if s := byAddress[a.Addr()]; s != nil {
		found = append(found, s)
	}
	if own {
		return found
	}
	for address, s := range byAddress {
		if address != a.Addr() && !s.own && overlapping(address, a.Addr()) {
			found = append(found, s)
		}
	}
	slices.SortFunc(found, compareSlots)
	return found
}

func (all slots) ofProxy() []*slot {
	var found []*slot
	for _, byAddress := range all {
		for _, s := range byAddress {
			if s.scheme != "" {
				found = append(found, s)
			}
		}
	}
	slices.SortFunc(found, compareSlots)
	return found
}

func compareSlots(x, y *slot) int { return x.address.Compare(y.address) }

// listenerAt names the listener of a Gateway that has the port of a stream, or is "".
func (all slots) listenerAt(stream *model.Stream, own bool) string {
	for _, s := range all.overlapping(stream.Address, stream.Transport, own) {
		if s.listeners != nil {
			return s.owner
		}
	}
	return ""
}

// reserveStreams keeps the ports of a Service or of a ConfigMap from younger Gateways.
func (g *gatewayBuild) reserveStreams(e *entry) {
	for i := range e.served.Streams {
		c := &e.served.Streams[i]
		if c.On != claim.OnAllocated && c.On != claim.OnListeners {
			continue
		}
		where := site{everywhere: c.On == claim.OnListeners, served: ipam.Addresses(g.leases[e.served.Key()])}
		for _, a := range g.addressesAt(&where, c.Port) {
			own := !where.everywhere && !g.bindable(a.Addr())
			if own || len(g.slots.overlapping(a, c.Transport, own)) == 0 && g.configuredAt(a) < 0 {
				g.slots.open(&slot{address: a, own: own, owner: e.served.Key().String()}, c.Transport)
			}
		}
	}
}

// configuredAt returns the index of the configured listener that gets the connections to a, or -1.
func (b *Builder) configuredAt(a netip.AddrPort) int {
	for i, l := range slices.Backward(b.options.Listeners) {
		if l.Covers(a) {
			return i
		}
	}
	return -1
}

// checkPort notes why a listener cannot have its port at one of its addresses.
func (g *gatewayBuild) checkPort(l *placedListener, a netip.AddrPort, f *claim.ListenerFaults) {
	const advice = "write another %s, or give this Gateway an address of its own"
	scheme := schemeOf(l.Protocol)
	// A socket on any address keeps a program from listening on all of them. Rules of the kernel for a VIP do not.
	reserved := slices.IndexFunc(g.options.HostPorts, func(p HostPort) bool { return p.Port == l.Port })
	if reserved >= 0 && g.configuredAt(a) < 0 && (scheme != "" || !l.own && (g.options.HostPorts[reserved].OnVIPs || !slices.Contains(g.options.VIPs, a.Addr()))) {
		f.Port = fmt.Sprintf("the edge hosts need port %d themselves (%s); write another port", l.Port, g.options.HostPorts[reserved].Setting)
	}
	if at := g.configuredAt(a); at >= 0 && !l.own {
		if c := g.options.Listeners[at]; c.Scheme != scheme && (l.Protocol != claim.ListenUDP || c.HTTP3) {
			f.Port = fmt.Sprintf("the edge hosts serve %s on port %d (listeners.%s); "+advice, c.Scheme, l.Port, c.Scheme, "port")
		}
	}
	for _, s := range g.slots.overlapping(a, l.transport(), l.own) {
		switch other := s.listeners[l.Host]; {
		case s.listeners == nil:
			f.Port = fmt.Sprintf("port %d belongs to the older %s; "+advice, l.Port, s.owner, "port")
		case s.scheme != scheme || scheme == "":
			f.Protocol = fmt.Sprintf("port %d belongs to the older %s, and %s cannot share it; "+advice, l.Port, s.owner, l.Protocol, "port")
		case other != nil:
			f.Host = fmt.Sprintf("%s on port %d belongs to the older %s; "+advice, l.Host, l.Port, other.title(), "hostname")
		case s.nameBytes+l.nameBytes() > maxPortNameBytes:
			f.Port = fmt.Sprintf("port %d has no room for more listeners; "+advice, l.Port, "port")
		}
	}
}
