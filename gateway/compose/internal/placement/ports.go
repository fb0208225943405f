package placement

import (
	"fmt"
	"net/netip"
	"slices"

	"headgate/gateway/claim"
	"headgate/gateway/compose/internal/core"
	"headgate/gateway/model"
)

// This file decides who may use which port. Three kinds of users compete:
//   - Gateway listeners.
//   - "Streams": the TCP and UDP ports of LoadBalancer Services, and of the ConfigMaps tcp-services and udp-services ("port maps").
//   - "Configured listeners": the listeners in headgate.yaml.
//
// Among objects, the older one wins.
//
// A listener on 0.0.0.0 or :: covers the edge hosts' own addresses, but never a pool address.

// slot is one port on one address, and the Gateway listeners or the Service that use it.
type slot struct {
	address       netip.AddrPort
	onPoolAddress bool         // The address comes from a pool. Listeners on 0.0.0.0 and :: get none of its connections.
	scheme        model.Scheme // "" for plain TCP and UDP, which nginx does not handle
	// owner describes the first user of the slot, for messages. namespace is that user's namespace.
	owner, namespace string
	founder          model.ListenerID             // that user, if it is a listener
	Listeners        map[model.HostName]*Listener // nil for the stream of a Service
	nameBytes        int                          // the size of Listeners in the proxy's configuration, at most MaxPortNameBytes
}

type portAndTransport struct {
	number    uint16
	transport model.Transport
}

type slots map[portAndTransport]map[netip.Addr]*slot

func schemeOf(p claim.ListenerProtocol) model.Scheme {
	if p == claim.ListenHTTP {
		return model.HTTP
	}
	if p == claim.ListenHTTPS || p == claim.ListenTLS {
		return model.HTTPS
	}
	return ""
}

func (l *Listener) transport() model.Transport {
	if l.Protocol == claim.ListenUDP {
		return model.UDP
	}
	return model.TCP
}

func (l *Listener) title() string {
	return fmt.Sprintf("%s %s/%s (%s)", l.Owner.Kind, l.Owner.Namespace, l.Owner.Name, l.Field)
}

func (all slots) getOrAdd(s *slot, transport model.Transport) *slot {
	key := portAndTransport{s.address.Port(), transport}
	if all[key] == nil {
		all[key] = map[netip.Addr]*slot{}
	}
	if all[key][s.address.Addr()] == nil {
		all[key][s.address.Addr()] = s
	}
	return all[key][s.address.Addr()]
}

func (all slots) of(l *Listener, a netip.AddrPort) *slot {
	return all[portAndTransport{a.Port(), l.transport()}][a.Addr()]
}

func (all slots) add(l *Listener, a netip.AddrPort) {
	s := all.of(l, a)
	if s == nil {
		s = all.getOrAdd(&slot{
			address: a, onPoolAddress: l.onPoolAddress, scheme: schemeOf(l.Protocol), owner: l.title(), namespace: l.Owner.Namespace,
			founder: l.ID, Listeners: map[model.HostName]*Listener{},
		}, l.transport())
	}
	s.Listeners[l.Host] = l
	s.nameBytes += l.nameBytes()
}

func (all slots) remove(l *Listener, a netip.AddrPort) {
	s := all.of(l, a)
	delete(s.Listeners, l.Host)
	s.nameBytes -= l.nameBytes()
}

func (s *slot) hasOpenListener() bool {
	for _, l := range s.Listeners {
		if !l.ModelListener.Closed {
			return true
		}
	}
	return false
}

// overlapping lists the slots that would get some of the connections to an address, sorted.
//
// dedicated says that 0.0.0.0 and :: do not cover the address, as is true of a pool address. The result is then at most its own slot.
//
//nolint:revive // flag-parameter: a property of the address
func (all slots) overlapping(a netip.AddrPort, transport model.Transport, dedicated bool) []*slot {
	var found []*slot
	byAddress := all[portAndTransport{a.Port(), transport}]
	if s := byAddress[a.Addr()]; s != nil {
		found = append(found, s)
	}
	if dedicated {
		return found
	}
	for address, s := range byAddress {
		if address != a.Addr() && !s.onPoolAddress && Overlapping(address, a.Addr()) {
			found = append(found, s)
		}
	}
	slices.SortFunc(found, compareSlots)
	return found
}

func (all slots) ServedByProxy() []*slot {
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

func (all slots) DescribeListenerAt(stream *model.Stream, dedicated bool) string {
	for _, s := range all.overlapping(stream.Address, stream.Transport, dedicated) {
		if usedByGateway := s.Listeners != nil; usedByGateway {
			return s.owner
		}
	}
	return ""
}

// reserveStreams reserves the ports of a LoadBalancer Service or a port-map ConfigMap, so that younger Gateways cannot take them.
func (g *gatewayBuild) reserveStreams(user portUser) {
	for i := range user.streams {
		stream := &user.streams[i]
		isService := stream.On == claim.OnAllocated
		isPortMap := stream.On == claim.OnListeners
		if !isService && !isPortMap {
			continue // Any other stream, such as that of a TCPRoute, uses the port of a Gateway listener, and needs none of its own.
		}
		socketAddresses := g.addressesAt(&site{onAllListeners: isPortMap, listenAddresses: user.allocated}, stream.Port)
		for _, a := range socketAddresses {
			isPoolAddress := isService && !user.onHosts && !g.isListenAddress(a.Addr())
			if !isPoolAddress {
				const dedicated = false
				usedByOlderObject := len(g.Slots.overlapping(a, stream.Transport, dedicated)) > 0
				if usedByOlderObject || g.configuredListenerIndex(a) >= 0 {
					continue
				}
			}
			g.Slots.getOrAdd(&slot{address: a, onPoolAddress: isPoolAddress, owner: user.key.String()}, stream.Transport)
		}
	}
}

// The listeners are sorted with 0.0.0.0 and :: before specific addresses, so a backward search finds the most specific one.
func (st *Stage) configuredListenerIndex(a netip.AddrPort) int {
	for i, l := range slices.Backward(st.Options.Listeners) {
		if l.Covers(a) {
			return i
		}
	}
	return -1
}

// portConflictAdvice ends the message about a conflict. %s is "port" or "hostname".
const portConflictAdvice = "write another %s, or give this Gateway an address of its own"

func (g *gatewayBuild) checkPort(l *Listener, a netip.AddrPort, faults *claim.ListenerFaults) {
	scheme := schemeOf(l.Protocol)
	configuredIndex := g.configuredListenerIndex(a)
	hasConfiguredListener := configuredIndex >= 0
	// The hosts' reservation of a port does not apply to the port of a configured listener.
	hostPortIndex := slices.IndexFunc(g.Options.HostPorts, func(p core.HostPort) bool { return p.Port == l.Port })
	if hostPortIndex >= 0 && !hasConfiguredListener {
		reserved := g.Options.HostPorts[hostPortIndex]
		if g.conflictsWithHostPort(l, a.Addr(), reserved) {
			faults.Port = fmt.Sprintf("the edge hosts need port %d themselves (%s); write another port", l.Port, reserved.Setting)
		}
	}
	if hasConfiguredListener && !l.onPoolAddress {
		configured := g.Options.Listeners[configuredIndex]
		competes := l.transport() == model.TCP || configured.HTTP3
		if competes && configured.Scheme != scheme {
			faults.Port = fmt.Sprintf("the edge hosts serve %s on port %d (listeners.%s); "+portConflictAdvice, configured.Scheme, l.Port,
				configured.Scheme, "port")
		}
	}
	// Objects are placed oldest first, so the existing slots take precedence.
	for _, s := range g.Slots.overlapping(a, l.transport(), l.onPoolAddress) {
		g.checkSlotSharing(l, a, s, faults)
	}
}

func (g *gatewayBuild) checkSlotSharing(l *Listener, a netip.AddrPort, olderSlot *slot, faults *claim.ListenerFaults) {
	if olderSlot.Listeners == nil { // A Service or a port map has the port.
		faults.Port = fmt.Sprintf("port %d belongs to the older %s; "+portConflictAdvice, l.Port, olderSlot.owner, "port")
		return
	}
	scheme := schemeOf(l.Protocol)
	isPlainTCPOrUDP := scheme == "" // Such a port has no hostnames by which to share it.
	if isPlainTCPOrUDP || olderSlot.scheme != scheme {
		faults.Protocol = fmt.Sprintf("port %d belongs to the older %s, and %s cannot share it; "+portConflictAdvice,
			l.Port, olderSlot.owner, l.Protocol, "port")
		return
	}
	// The schemes match, so the two can share a socket. What remains is a conflict over the hostname. There is none between different
	// addresses if one is "exclusive", which means reserved for certain Gateways. For example, an exclusive 192.0.2.1:443 has its own table of
	// hostnames, so both it and 0.0.0.0:443 can have a listener for shop.test.
	eitherIsExclusive := g.Options.IsExclusive(a.Addr()) || g.Options.IsExclusive(olderSlot.address.Addr())
	if olderSlot.address != a && eitherIsExclusive {
		return
	}
	if other := olderSlot.Listeners[l.Host]; other != nil {
		faults.Host = fmt.Sprintf("%s on port %d belongs to the older %s; "+portConflictAdvice, l.Host, l.Port, other.title(), "hostname")
		return
	}
	if olderSlot.nameBytes+l.nameBytes() > MaxPortNameBytes {
		g.hasHitLimit = true
		faults.Port = fmt.Sprintf("port %d has no room for more listeners; "+portConflictAdvice, l.Port, "port")
	}
}

func (g *gatewayBuild) conflictsWithHostPort(l *Listener, address netip.Addr, reserved core.HostPort) bool {
	// An nginx socket always conflicts. Whatever its address, it would keep a program such as sshd from listening on 0.0.0.0.
	if servedByNginx := schemeOf(l.Protocol) != ""; servedByNginx {
		return true
	}
	// Plain TCP and UDP need no socket, because the kernel forwards them. They conflict only on an address at which the program must be
	// reachable. That is never a pool address, and it is a virtual IP (VIP) only if the reservation says so.
	if l.onPoolAddress {
		return false
	}
	if slices.Contains(g.Options.VIPs, address) {
		return reserved.OnVIPs
	}
	return true
}

func (all slots) ListenersSharingPort(l *Listener, a netip.Addr) map[model.HostName]*Listener {
	return all[portAndTransport{l.Port, l.transport()}][a].Listeners
}

// Overlapping reports whether sockets on two addresses would compete, as those on 0.0.0.0 and 192.0.2.1 do.
func Overlapping(a, b netip.Addr) bool {
	if a.Is4() != b.Is4() {
		return false
	}
	return a == b || a.IsUnspecified() || b.IsUnspecified()
}
