package placement

import (
	"cmp"
	"maps"
	"net/netip"
	"slices"

	"headgate/gateway/claim"
	"headgate/gateway/compose/internal/certs"
	"headgate/gateway/compose/internal/collection"
	"headgate/gateway/compose/internal/core"
	"headgate/gateway/model"
	"headgate/gateway/problem"
	"headgate/gateway/snapshot"
)

// Gateways holds the result of placing the listeners of all Gateways, which means giving them their ports and certificates. Listeners
// compete for addresses and ports, so all are placed again when one changes. Ordinary changes of HTTP routes do not cause that.
//
// In this file, a plain "listener" belongs to a Gateway, and serves no traffic if it is "closed". A "configured listener" is an nginx
// socket from headgate.yaml, such as 0.0.0.0:443. Every nginx socket has the type model.Listener.
type Gateways struct {
	gatewayParts
	Sites               map[claim.Key]*site // where each Gateway listens: on the edge hosts' addresses, or on its own address from a pool
	Model               *model.Gateways     // the resulting configuration for the proxy
	sockets             []model.Listener    // all of nginx's listening sockets; nil without Gateways
	portsOnHosts        []uint16            // the ports that Gateways open on the hosts' addresses
	ingressHasCustomTLS bool                // Some Ingress host has its own client CA or ciphers.
}

// gatewayParts holds the results that a gatewayBuild collects, and that Gateways keeps afterwards.
type gatewayParts struct {
	Placements    map[snapshot.Key]*claim.Placement // the outcome for each Gateway, for its status
	OpenListeners map[model.ListenerID]*Listener    // excludes closed listeners
	// A slot is one port on one address, such as 192.0.2.20:443, with its users. HTTPS listeners with different hostnames can share a slot.
	Slots slots
	// lookedUpSecrets are all Secrets that were examined. A change to any of them causes a new placement. servedSecrets are those among them
	// whose certificates are in the model.
	lookedUpSecrets, servedSecrets map[snapshot.Key]struct{}
	LastGoodSecrets                map[snapshot.Key]*certs.LastGoodSecret // only for the Secrets that are invalid now
	clientCAsByPEM                 map[string]*parsedCABundle             // parsed client CAs, by PEM text
	Refused                        map[netip.AddrPort]string              // ports that this host cannot open, and why
	// ForwardedTCP and ForwardedUDP are ports on the hosts' addresses, which the daemon checks for conflicts.
	ForwardedTCP, ForwardedUDP []netip.AddrPort
	Orders                     []ListenerOrder // ACME orders
	routeOrders                routeOrders     // the routes that those orders depend on
}

// Listener is a Gateway listener together with its addresses and certificates.
type Listener struct {
	*claim.PortListener
	Gateway            *core.Entry // the Gateway that has the listener
	Addresses          []netip.AddrPort
	onPoolAddress      bool                 // The addresses come from a pool.
	certificateSecrets []snapshot.Key       // the listener's certificates
	usableCertificates []*model.Certificate // those of them that could be parsed
	ModelListener      *model.PortListener  // the listener as it appears in the model
}

// gatewayBuild holds the temporary state while all listeners are placed.
type gatewayBuild struct {
	*Stage
	gatewayParts
	addressesByOwner map[claim.Key][]model.ServiceAddress // the addresses that are assigned to each object
	clientCAs        map[string]string                    // PEM by the ID of model.ClientAuthorities
	quotaUsage       usageByNamespace
	problems         []problem.Problem
}

// RefusePorts sets the addresses on which this host cannot listen, each with a reason. The next build closes the listeners that need them.
func (st *Stage) RefusePorts(why map[netip.AddrPort]string) {
	if !maps.Equal(why, st.refusedPorts) {
		st.refusedPorts = maps.Clone(why)
		st.Inputs.DirtyStreams = true // makes the next build place all listeners again
	}
}

// PlaceListeners assigns ports to all listeners, starting with the oldest Gateway. changedHosts lists the hostnames whose routes have
// changed in this build. PlaceListeners does nothing and returns false if no input has changed.
func (st *Stage) PlaceListeners(changedHosts []model.HostKey) bool {
	inputs := &st.Inputs
	// st.Gateways is kept from one build to the next. The assignment of addresses has already updated its Sites in this build. The other
	// fields hold the results of the previous build, until the end of this function replaces them.
	stored := &st.Gateways
	ingressHasCustomTLS := len(st.ingresses.HostTLS().Servers) > 0 // Each host with its own TLS settings has an nginx server block.
	hasGateways := len(stored.Sites) > 0
	hadGateways := len(stored.Placements) > 0                      // in the previous build
	hasReservedAddresses := len(st.Options.ExclusiveAddresses) > 0 // headgate.yaml reserves these addresses for certain Gateways.
	if !hasGateways && !hadGateways && !hasReservedAddresses {
		return false // There is nothing to place or to clean up.
	}
	// DirtyStreams means that something that uses ports has changed: a TCP or UDP stream, a Gateway, a LoadBalancer Service or an address.
	// The hostnames of routes matter only because listeners order ACME certificates for them.
	settingsChanged := inputs.DirtyStreams || ingressHasCustomTLS != stored.ingressHasCustomTLS || stored.Model == nil
	changed := settingsChanged || collection.Intersect(inputs.DirtySecrets, stored.lookedUpSecrets) || st.routeHostnamesChanged(changedHosts)
	if !changed {
		return false
	}
	g := &gatewayBuild{Stage: st, quotaUsage: usageByNamespace{}, gatewayParts: gatewayParts{
		Placements: map[snapshot.Key]*claim.Placement{}, OpenListeners: map[model.ListenerID]*Listener{}, Slots: slots{},
		lookedUpSecrets: map[snapshot.Key]struct{}{}, servedSecrets: map[snapshot.Key]struct{}{}, clientCAsByPEM: map[string]*parsedCABundle{},
		Refused: map[netip.AddrPort]string{}, LastGoodSecrets: map[snapshot.Key]*certs.LastGoodSecret{}, routeOrders: routeOrders{},
	}}
	g.addressesByOwner = map[claim.Key][]model.ServiceAddress{}
	g.clientCAs = map[string]string{}
	for _, lease := range st.Leases {
		g.addressesByOwner[lease.Owner] = lease.Served
	}
	// Gateways compete by age with the other users of ports, such as LoadBalancer Services. WithStreams has an entry for each of them.
	for _, e := range slices.SortedFunc(maps.Keys(inputs.WithStreams), core.CompareAge) {
		if gatewaySite := stored.Sites[e.Parsed.Key()]; gatewaySite != nil {
			g.placeGateway(e, gatewaySite)
		} else if e.Served != nil { // Served is the version in use. It is nil if the object belongs to another controller.
			g.reserveStreams(e) // The object is not a Gateway, so only reserve its TCP and UDP ports.
		}
	}
	// Update the reference counts of the certificates: add the uses of this build (g), and then remove those of the previous build (stored).
	for key := range g.servedSecrets {
		st.certs.AdjustUserCount(key, 1)
	}
	for key := range stored.servedSecrets {
		st.certs.AdjustUserCount(key, -1)
	}
	if len(g.Refused) == 0 {
		g.Refused = nil
	}
	// If the ACME orders of the listeners have changed, the list of all orders must be computed again.
	st.CertificateOrders.Stale = st.CertificateOrders.Stale || !slices.Equal(g.Orders, stored.Orders)
	stored.gatewayParts = g.gatewayParts
	stored.ingressHasCustomTLS = ingressHasCustomTLS
	// A later stage builds the TCP and UDP streams from the listeners. Setting this flag makes that stage run, which then clears it.
	inputs.DirtyStreams = true
	g.assembleModel()
	st.AllProblems.Set("listeners", "", g.problems) // replaces the earlier problems of all listeners
	return true
}

// placeGateway places all listeners of a Gateway, and records the outcome for its status.
func (g *gatewayBuild) placeGateway(e *core.Entry, gatewaySite *site) {
	outcome := gatewaySite.Placement // a copy, which so far has only the addresses
	for i := range e.Parsed.Gateway.Listeners {
		listener := &e.Parsed.Gateway.Listeners[i]
		faults := g.placeListener(&Listener{
			PortListener: listener, Gateway: e, Addresses: g.addressesAt(gatewaySite, listener.Port), onPoolAddress: gatewaySite.onPoolAddress,
		})
		if faults == (claim.ListenerFaults{}) {
			continue
		}
		if outcome.Faults == nil {
			outcome.Faults = map[model.ListenerID]claim.ListenerFaults{}
		}
		outcome.Faults[listener.ID] = faults
		g.reportFaults(listener, faults)
	}
	outcome.Overlapping = g.overlappingCertificates(e.Parsed.Gateway.Listeners)
	key := e.Parsed.Meta.Key
	// g.Placements is the result of this build, and g.Gateways.Placements that of the previous build. Keep the previous pointer if nothing has
	// changed, because the writer of the status detects changes by that pointer.
	g.Placements[key] = collection.ReuseIfEqual(g.Gateways.Placements[key], &outcome)
}

// placeListener opens a listener on all its addresses, or on none, and returns its errors.
func (g *gatewayBuild) placeListener(l *Listener) claim.ListenerFaults {
	faults := claim.ListenerFaults{Closed: l.Closed}
	l.ModelListener = &model.PortListener{
		ID: l.ID, Source: model.Source{Kind: l.Owner.Kind, Namespace: l.Owner.Namespace, Name: l.Owner.Name},
		Closed: l.Closed, Stream: l.Protocol == claim.ListenTLS, // The protocol TLS is served by headgate's TCP proxy, not as HTTP.
	}
	g.readCertificates(l, &faults)
	g.readClientCAs(l, &faults)
	if l.ModelListener.Closed {
		l.ModelListener.Certificates = nil
		l.ModelListener.Waiting = nil // the hostnames that wait for an ACME certificate
		l.ModelListener.Clients = nil // the CAs for client certificates
		l.usableCertificates = nil
	}
	for _, a := range l.Addresses {
		g.checkPort(l, a, &faults)
	}
	// The port may be unavailable, or an older listener may use it with another protocol or with the same hostname.
	hasPortFault := func() bool { return faults.Port != "" || faults.Protocol != "" || faults.Host != "" }
	if !hasPortFault() {
		faults.Port = g.chargeQuota(l) // an error message, or "" if the listener fits
	}
	if hasPortFault() {
		faults.Closed = true
		return faults
	}
	for _, a := range l.Addresses {
		g.Slots.add(l, a)
		// The listener keeps its slot even if this host cannot open the port, so that all hosts resolve conflicts in the same way.
		if why := g.checkLocalPort(l, a); why != "" {
			faults.Port = why
			faults.Closed = true
			l.ModelListener.Closed = true
		}
	}
	g.checkUDP(l, &faults)
	g.orderCertificates(l)
	for _, c := range l.ModelListener.Certificates {
		g.servedSecrets[certs.KeyOf(c.ID)] = struct{}{}
	}
	if !l.ModelListener.Closed {
		g.OpenListeners[l.ID] = l
	}
	return faults
}

// reportFaults turns the faults of a listener into problems. They are only warnings if the listener still serves.
func (g *gatewayBuild) reportFaults(listener *claim.PortListener, faults claim.ListenerFaults) {
	// field is relative to the listener. missing names the object whose absence causes the fault, if any.
	report := func(field string, reason problem.Reason, message string, missing problem.Ref) {
		if message == "" {
			return
		}
		p := problem.New(listener.Owner, listener.Field+field, reason, message)
		p.Missing = missing
		if !faults.Closed {
			p = p.AsWarning()
		}
		g.problems = append(g.problems, p)
	}
	report(".port", problem.PortConflict, cmp.Or(faults.Port, faults.Protocol, faults.PortOnSomeAddresses), problem.Ref{})
	report(".hostname", problem.HostConflict, faults.Host, problem.Ref{})
	report(".tls.certificateRefs", problem.InvalidCertificate, faults.Certificate, faults.MissingSecret)
	report("", problem.InvalidCertificate, faults.ClientCA, problem.Ref{})
}

// assembleModel builds the model's Gateways and nginx's listening sockets.
func (g *gatewayBuild) assembleModel() {
	stored := &g.Gateways
	var m *model.Gateways
	stored.sockets = nil
	if len(stored.Sites) > 0 || len(g.Options.ExclusiveAddresses) > 0 {
		// m.Addresses lists the addresses that serve only Gateways: the reserved ones, and those from pools.
		m = &model.Gateways{Addresses: slices.Collect(maps.Keys(g.Options.ExclusiveAddresses))}
		stored.sockets = slices.Clone(g.Options.Listeners)
		g.addPorts(m)
		stored.sockets = core.SortedListeners(stored.sockets)
		for _, gatewaySite := range stored.Sites {
			if gatewaySite.onPoolAddress {
				m.Addresses = append(m.Addresses, gatewaySite.listenAddresses...)
			}
		}
		slices.SortFunc(m.Addresses, netip.Addr.Compare)
		m.Addresses = slices.Compact(m.Addresses)
	}
	stored.Model = collection.ReuseIfEqual(stored.Model, m)

	// Collect the ports that Gateways open on the hosts' addresses. They go on the deny list, the addresses that must not be used as backends,
	// because such a backend's requests would loop back into the gateway.
	var portNumbers []uint16
	for _, socket := range stored.sockets {
		if socket.OpenedBy == "" { // The listener comes from the configuration, not from a Gateway.
			continue
		}
		if socket.Address.Addr().IsUnspecified() || g.isListenAddress(socket.Address.Addr()) {
			portNumbers = append(portNumbers, socket.Address.Port())
		}
	}
	if !slices.Equal(portNumbers, stored.portsOnHosts) {
		stored.portsOnHosts = portNumbers
		g.rebuildDenyList()
	}
}

// addPorts adds each port that nginx serves, with a table from hostname to listener. For example, the table for 192.0.2.1:443 has the
// listeners on that address, and those on 0.0.0.0:443.
func (g *gatewayBuild) addPorts(m *model.Gateways) {
	listeners := map[model.ListenerID]*model.PortListener{}
	for _, s := range g.Slots.ServedByProxy() {
		configuredIndex := g.configuredListenerIndex(s.address) // -1 if no configured listener covers the address
		// An address is dedicated to certain Gateways if it comes from a pool, or if the configuration reserves it for them. It then serves no
		// Ingresses, and does not get the listeners on 0.0.0.0.
		isDedicated := s.onPoolAddress || g.Options.IsExclusive(s.address.Addr())
		sharedWithIngresses := !isDedicated && configuredIndex >= 0
		port := &model.Port{
			Address: s.address, Scheme: s.scheme, Shared: sharedWithIngresses, Listeners: map[model.HostName]model.ListenerID{},
		}
		hasOpenListener := false
		for _, overlappingSlot := range g.Slots.overlapping(s.address, model.TCP, isDedicated) {
			// A table gets the listeners of its own slot and of the slot on 0.0.0.0. So the table of 0.0.0.0:443 must skip 192.0.2.1:443, although
			// the two overlap.
			if overlappingSlot != s && !overlappingSlot.address.Addr().IsUnspecified() {
				continue
			}
			for host, l := range overlappingSlot.Listeners {
				port.Listeners[host] = l.ID
				listeners[l.ID] = l.ModelListener
				hasOpenListener = hasOpenListener || !l.ModelListener.Closed
			}
		}
		m.Ports = append(m.Ports, port)
		if hasOpenListener && g.refusedPorts[s.address] == "" {
			g.addSocket(s, configuredIndex)
		}
	}
	m.Listeners = slices.SortedFunc(maps.Values(listeners), func(x, y *model.PortListener) int { return cmp.Compare(x.ID, y.ID) })
}

// addSocket makes nginx listen on the slot's address. It reuses a suitable configured listener, which avoids a reload. configuredIndex
// is the index of the configured listener that covers the address, or -1.
func (g *gatewayBuild) addSocket(s *slot, configuredIndex int) {
	stored := &g.Gateways
	if configuredIndex >= 0 && g.canServe(g.Options.Listeners[configuredIndex], s) {
		socket := &stored.sockets[configuredIndex]            // The list of sockets starts with the configured listeners, in the same order.
		socket.HTTP2 = socket.HTTP2 || s.scheme == model.HTTP // A Gateway's plain HTTP port needs HTTP/2 for gRPC.
		return
	}
	// Add a new socket, with settings that imitate the configured listeners. HTTP/2 is on unless one of them turns it off for HTTPS. The PROXY
	// protocol is on if one of them expects it, except on a pool address.
	http2Disabled := slices.ContainsFunc(g.Options.Listeners, func(l model.Listener) bool { return l.Scheme == model.HTTPS && !l.HTTP2 })
	proxyProtocolExpected := slices.ContainsFunc(g.Options.Listeners, func(l model.Listener) bool { return l.ProxyProtocol })
	stored.sockets = append(stored.sockets, model.Listener{
		Address: s.address, Scheme: s.scheme, OpenedBy: s.namespace,
		HTTP2:         s.scheme == model.HTTP || !http2Disabled,
		ProxyProtocol: !s.onPoolAddress && proxyProtocolExpected,
	})
}

// canServe reports whether a configured listener that covers a slot can also serve it.
func (g *gatewayBuild) canServe(configured model.Listener, s *slot) bool {
	if s.onPoolAddress {
		return g.canServePoolAddress(configured, s.scheme)
	}
	// The slot's address may be reserved for certain Gateways, while the listener is on 0.0.0.0 and thus also serves Ingresses. Sharing that
	// socket is fine unless it has TLS settings of those Ingresses.
	coversOnlyAsWildcard := configured.Address != s.address
	if g.Options.IsExclusive(s.address.Addr()) && coversOnlyAsWildcard {
		return !g.wouldInheritIngressTLS(s.scheme)
	}
	return true
}

// wouldInheritIngressTLS reports whether a configured listener carries TLS settings of Ingresses, such as a request for a client
// certificate. These must not apply on an address that serves only Gateways, so such an address then needs its own socket.
func (g *gatewayBuild) wouldInheritIngressTLS(scheme model.Scheme) bool {
	return scheme != model.HTTP && g.Gateways.ingressHasCustomTLS
}

// canServePoolAddress reports whether a configured listener can also serve a pool address. It cannot if it is set up for a load balancer
// in front of the hosts (PROXY protocol, or another public port), or if Ingresses have changed its TLS settings.
func (g *gatewayBuild) canServePoolAddress(configured model.Listener, scheme model.Scheme) bool {
	publicPort := g.Options.Settings.HTTPPort
	if scheme == model.HTTPS {
		publicPort = g.Options.Settings.RedirectPort // the public HTTPS port, to which redirects lead
	}
	hasOtherPublicPort := publicPort != 0 && publicPort != configured.Address.Port()
	if configured.Scheme != scheme || configured.ProxyProtocol || hasOtherPublicPort {
		return false
	}
	return !g.wouldInheritIngressTLS(scheme)
}

// ModelListeners returns nginx's listening sockets: the configured ones, and those that Gateways need.
func (st *Stage) ModelListeners() []model.Listener {
	if st.Gateways.sockets != nil {
		return st.Gateways.sockets
	}
	return st.Options.Listeners
}
