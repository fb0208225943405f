package compose

import (
	"cmp"
	"maps"
	"net/netip"
	"reflect"
	"slices"

	"headgate/gateway/claim"
	"headgate/gateway/model"
	"headgate/gateway/problem"
	"headgate/gateway/snapshot"
)

// gatewayOutputs are the listeners of Gateways in the last model. They compete for addresses and ports as streams do, so all are
// placed again when one changes. A change of an HTTP route does not come here.
type gatewayOutputs struct {
	gatewayParts
	sites map[claim.Key]*site
	model *model.Gateways
	names hostNames
	// listeners are those of the model, and portNumbers their ports; both are nil without Gateways.
	listeners   []model.Listener
	portNumbers []uint16
	hostTLS     bool // some host had a handshake of its own
}

type gatewayParts struct {
	placements map[snapshot.Key]*claim.Placement
	placed     map[model.ListenerID]*placedListener // without closed ones
	slots      slots
	// seenSecrets were looked at, and the certificates of pushed are in the model.
	seenSecrets, pushed map[snapshot.Key]struct{}
	kept                map[snapshot.Key]*KeptSecret // see Kept.Certificates
	bundles             map[string]*clientBundle     // by their text
	refused             map[netip.AddrPort]string
	forwarded, udp      []netip.AddrPort
	orders              []listenerOrder
	routeOrders         routeOrders
}

// placedListener is a listener that has its ports.
type placedListener struct {
	*claim.PortListener
	gateway      *entry
	addresses    []netip.AddrPort
	own          bool // they are from a pool
	certificates []*model.Certificate
	served       *model.PortListener
}

// gatewayBuild is the work on all Gateways.
type gatewayBuild struct {
	*Builder
	gatewayParts
	leases   map[claim.Key][]model.ServiceAddress
	joined   map[string]string // PEM by the ID of model.ClientAuthorities
	shares   listenerShares
	problems []problem.Problem
}

// RefusePorts says why this host cannot listen on some addresses. It replaces what was said before, and the next Build
// closes the listeners of Gateways that need them.
func (b *Builder) RefusePorts(why map[netip.AddrPort]string) {
	if !maps.Equal(why, b.memory.refusedPorts) {
		b.memory.refusedPorts, b.inputs.dirtyStreams = maps.Clone(why), true
	}
}

// placeListeners gives the listeners their ports, those of the oldest Gateway first.
func (b *Builder) placeListeners(touched []model.HostKey) {
	in, out := &b.inputs, &b.gateways
	hostTLS := len(b.servers.list.Servers) > 0
	if len(out.sites)+len(out.placements) == 0 || !in.dirtyStreams && hostTLS == out.hostTLS && !intersect(in.dirtySecrets, out.seenSecrets) && !b.routeNamesChanged(touched) {
		return
	}
	g := &gatewayBuild{Builder: b, shares: listenerShares{}, gatewayParts: gatewayParts{
		placements: map[snapshot.Key]*claim.Placement{}, placed: map[model.ListenerID]*placedListener{}, slots: slots{},
		seenSecrets: map[snapshot.Key]struct{}{}, pushed: map[snapshot.Key]struct{}{}, bundles: map[string]*clientBundle{},
		refused: map[netip.AddrPort]string{}, kept: map[snapshot.Key]*KeptSecret{}, routeOrders: routeOrders{},
	}}
	g.leases, g.joined = map[claim.Key][]model.ServiceAddress{}, map[string]string{}
	for _, l := range b.memory.leases {
		g.leases[l.Owner] = l.Served
	}
	for _, e := range slices.SortedFunc(maps.Keys(in.withStreams), compareAge) {
		if s := out.sites[e.parsed.Key()]; s != nil {
			g.placeGateway(e, s)
		} else if e.served != nil {
			g.reserveStreams(e)
		}
	}
	for key := range g.pushed {
		b.useCertificate(key, 1)
	}
	for key := range out.pushed {
		b.useCertificate(key, -1)
	}
	if len(g.refused) == 0 {
		g.refused = nil
	}
	b.orders.stale = b.orders.stale || !slices.Equal(g.orders, out.orders)
	out.gatewayParts, out.hostTLS, in.dirtyStreams = g.gatewayParts, hostTLS, true
	g.assemble()
	b.noteListeners()
	b.notes.set("listeners", "", g.problems)
}

func (g *gatewayBuild) placeGateway(e *entry, s *site) {
	p := s.Placement
	for i := range e.parsed.Gateway.Listeners {
		c := &e.parsed.Gateway.Listeners[i]
		faults := g.place(&placedListener{PortListener: c, gateway: e, addresses: g.addressesAt(s, c.Port), own: s.pooled})
		if faults == (claim.ListenerFaults{}) {
			continue
		}
		if p.Faults == nil {
			p.Faults = map[model.ListenerID]claim.ListenerFaults{}
		}
		p.Faults[c.ID] = faults
		g.reportFaults(c, faults)
	}
	p.Overlapping = g.overlappingCertificates(e.parsed.Gateway.Listeners)
	key := e.parsed.Meta.Key
	g.placements[key] = sameOr(g.gateways.placements[key], &p)
}

// sameOr keeps the pointer of what has not changed.
func sameOr[T any](before, next *T) *T {
	if reflect.DeepEqual(before, next) {
		return before
	}
	return next
}

// place opens a listener on all of its addresses, or on none.
func (g *gatewayBuild) place(l *placedListener) claim.ListenerFaults {
	f := claim.ListenerFaults{Closed: l.Closed}
	l.served = &model.PortListener{
		ID: l.ID, Source: model.Source{Kind: l.Owner.Kind, Namespace: l.Owner.Namespace, Name: l.Owner.Name},
		Closed: l.Closed, Stream: l.Protocol == claim.ListenTLS,
	}
	g.readCertificates(l, &f)
	g.readAuthorities(l, &f)
	if l.served.Closed {
		l.served.Certificates, l.served.Clients, l.certificates = nil, nil, nil
	}
	for _, a := range l.addresses {
		g.checkPort(l, a, &f)
	}
	if f.Port+f.Protocol+f.Host == "" {
		f.Port = g.takeShare(l)
	}
	if f.Port+f.Protocol+f.Host != "" {
		f.Closed = true
		return f
	}
	for _, a := range l.addresses {
		g.slots.add(l, a)
		// It keeps its place although this host cannot serve it, so that all hosts settle conflicts alike.
		if why := g.refusedHere(l, a); why != "" {
			f.Port, f.Closed, l.served.Closed = why, true, true
		}
	}
	g.checkUDP(l, &f)
	g.order(l)
	for _, c := range l.served.Certificates {
		g.pushed[keyOfCertificate(c.ID)] = struct{}{}
	}
	if !l.served.Closed {
		g.placed[l.ID] = l
	}
	return f
}

func (g *gatewayBuild) reportFaults(c *claim.PortListener, f claim.ListenerFaults) {
	report := func(field string, reason problem.Reason, message string, missing problem.Ref) {
		if message == "" {
			return
		}
		p := problem.New(c.Owner, c.Field+field, reason, message)
		p.Missing = missing
		if !f.Closed {
			p = p.AsWarning()
		}
		g.problems = append(g.problems, p)
	}
	report(".port", problem.PortConflict, cmp.Or(f.Port, f.Protocol, f.PortInPart), problem.Ref{})
	report(".hostname", problem.HostConflict, f.Host, problem.Ref{})
	report(".tls.certificateRefs", problem.InvalidCertificate, f.Certificate, f.MissingSecret)
	report("", problem.InvalidCertificate, f.Authority, problem.Ref{})
}

// assemble makes the parts of the model.
func (g *gatewayBuild) assemble() {
	out := &g.gateways
	var m *model.Gateways
	out.listeners = nil
	if len(out.sites) > 0 {
		m, out.listeners = &model.Gateways{}, slices.Clone(g.options.Listeners)
		g.addPorts(m)
		out.listeners = sortedListeners(out.listeners)
		for _, s := range out.sites {
			if s.pooled {
				m.Addresses = append(m.Addresses, s.served...)
			}
		}
		slices.SortFunc(m.Addresses, netip.Addr.Compare)
		m.Addresses = slices.Compact(m.Addresses)
	}
	out.model = sameOr(out.model, m)

	var numbers []uint16
	for _, l := range out.listeners {
		if l.OpenedBy != "" && (l.Address.Addr().IsUnspecified() || g.bindable(l.Address.Addr())) {
			numbers = append(numbers, l.Address.Port())
		}
	}
	if !slices.Equal(numbers, out.portNumbers) {
		out.portNumbers = numbers
		g.renewDenyList()
	}
}

func (g *gatewayBuild) addPorts(m *model.Gateways) {
	listeners := map[model.ListenerID]*model.PortListener{}
	for _, s := range g.slots.ofProxy() {
		configured := g.configuredAt(s.address)
		port := &model.Port{Address: s.address, Scheme: s.scheme, Shared: !s.own && configured >= 0, Listeners: map[model.HostName]model.ListenerID{}}
		open := false
		for _, from := range g.slots.overlapping(s.address, model.TCP, s.own) {
			if from != s && !from.address.Addr().IsUnspecified() {
				continue
			}
			for host, l := range from.listeners {
				port.Listeners[host], listeners[l.ID], open = l.ID, l.served, open || !l.served.Closed
			}
		}
		m.Ports = append(m.Ports, port)
		if open && g.memory.refusedPorts[s.address] == "" {
			g.listen(s, configured)
		}
	}
	m.Listeners = slices.SortedFunc(maps.Values(listeners), func(x, y *model.PortListener) int { return cmp.Compare(x.ID, y.ID) })
}

// listen has the proxy accept the connections of a slot. A configured listener that will do saves a reload.
func (g *gatewayBuild) listen(s *slot, configured int) {
	out := &g.gateways
	if configured >= 0 && (!s.own || g.servesAnyAddress(g.options.Listeners[configured], s.scheme)) {
		l := &out.listeners[configured]
		l.HTTP2 = l.HTTP2 || s.scheme == model.HTTP // for gRPC
		return
	}
	some := func(has func(model.Listener) bool) bool { return slices.ContainsFunc(g.options.Listeners, has) }
	out.listeners = append(out.listeners, model.Listener{
		Address: s.address, Scheme: s.scheme, OpenedBy: s.namespace,
		HTTP2:         s.scheme == model.HTTP || !some(func(l model.Listener) bool { return l.Scheme == model.HTTPS && !l.HTTP2 }),
		ProxyProtocol: !s.own && some(func(l model.Listener) bool { return l.ProxyProtocol }),
	})
}

// servesAnyAddress reports whether nothing about a configured listener is meant for the hosts' addresses alone: a load balancer in
// front, or handshakes that Ingresses have chosen for some names.
func (g *gatewayBuild) servesAnyAddress(l model.Listener, scheme model.Scheme) bool {
	published := g.options.Settings.HTTPPort
	if scheme == model.HTTPS {
		published = g.options.Settings.RedirectPort
	}
	return l.Scheme == scheme && !l.ProxyProtocol && (published == 0 || published == l.Address.Port()) && (scheme == model.HTTP || !g.gateways.hostTLS)
}

// modelListeners are the configured listeners, and those that Gateways need.
func (b *Builder) modelListeners() []model.Listener {
	if b.gateways.listeners != nil {
		return b.gateways.listeners
	}
	return b.options.Listeners
}
