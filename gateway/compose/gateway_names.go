package compose

import (
	"cmp"
	"fmt"
	"maps"
	"net/netip"
	"slices"
	"strings"
	"time"

	"headgate/gateway/claim"
	"headgate/gateway/model"
	"headgate/gateway/problem"
	"headgate/gateway/snapshot"
)

// maxShadowed is how many matches of one host have their routes told.
const maxShadowed = 16

// hostNames settles who gets a host name on a port that Gateways share with Ingresses or with each other. The proxy prefers
// Ingresses, and then the most specific listener. Where that would take a name from an older route, model.Port.Kept says so.
type hostNames struct {
	// What all names were last settled for.
	from      *model.Gateways
	listeners map[model.ListenerID]listenerOwner
	places    map[routePlace]*entry
	stale     bool

	contested []*model.Port
	kept      map[model.HostName][]keptName // has each name with a conflict
	model     *model.Gateways               // from, with the kept names
}

type listenerOwner struct {
	problem.Object
	field   string
	created time.Time
	gateway snapshot.Key
}

type keptName struct {
	port     netip.AddrPort
	name     model.HostName
	listener model.ListenerID
	since    time.Time
}

// noteListeners follows placeListeners.
func (b *Builder) noteListeners() {
	owners := map[model.ListenerID]listenerOwner{}
	for _, s := range b.gateways.slots.ofProxy() {
		for _, l := range s.listeners {
			owner := b.inputs.entries[claim.Key{Kind: l.Owner.Kind, Key: snapshot.Key{Namespace: l.Owner.Namespace, Name: l.Owner.Name}}]
			owners[l.ID] = listenerOwner{l.Owner, l.Field, cmp.Or(owner, l.gateway).parsed.Meta.Created, l.gateway.parsed.Meta.Key}
		}
	}
	n := &b.gateways.names
	if n.from == b.gateways.model && maps.Equal(n.listeners, owners) {
		return
	}
	n.from, n.listeners, n.stale, n.contested = b.gateways.model, owners, true, nil
	if n.kept == nil {
		n.kept = map[model.HostName][]keptName{}
	}
	for _, port := range cmp.Or(n.from, &model.Gateways{}).Ports {
		namespaces := map[string]bool{}
		for _, id := range port.Listeners {
			namespaces[owners[id].gateway.Namespace] = true
		}
		if port.Shared || len(namespaces) > 1 {
			n.contested = append(n.contested, port)
		}
	}
}

// notePlaces follows buildStreams.
func (n *hostNames) notePlaces(places map[routePlace]*entry) {
	maps.DeleteFunc(places, func(at routePlace, _ *entry) bool { return at.name == "" })
	n.places, n.stale = places, n.stale || !maps.Equal(n.places, places)
}

// settleNames looks at the hosts whose objects have changed, and at all if that can affect others.
func (b *Builder) settleNames(touched []model.HostKey) {
	n := &b.gateways.names
	if len(n.contested)+len(b.solvers.names)+len(b.solvers.hosts) == 0 && !n.stale {
		return
	}
	touched = slices.AppendSeq(touched, maps.Keys(b.changedHosts))
	wide := func(k model.HostKey) bool { return k.Name == model.AnyHost || k.Name.Wildcard() }
	if n.stale || slices.ContainsFunc(touched, wide) {
		for name := range b.solvers.names {
			touched = append(touched, model.HostKey{Name: name})
		}
	}
	if n.stale || slices.ContainsFunc(touched, func(k model.HostKey) bool { return k.Listener == "" && wide(k) }) {
		touched = slices.AppendSeq(touched, maps.Keys(b.ruleHosts))
		for name := range n.kept {
			touched = append(touched, model.HostKey{Name: name})
		}
		for at := range n.places {
			touched = append(touched, model.HostKey{Name: hostOfServerName(at.name)})
		}
	}
	done := map[model.HostName]bool{}
	for _, key := range touched {
		if !done[key.Name] {
			done[key.Name] = true
			b.settleName(key.Name)
		}
	}
	if n.stale {
		n.model, n.stale = sameOr(n.model, n.withKept()), false
	}
}

func hostOfServerName(name model.HostName) model.HostName {
	if name == model.AnyServerName {
		return model.AnyHost
	}
	return name
}

// nameContest is the work on one name.
type nameContest struct {
	*Builder
	name     model.HostName
	keep     []keptName
	rivals   []rivalry
	problems []problem.Problem
}

func (b *Builder) settleName(name model.HostName) {
	n, c := &b.gateways.names, nameContest{Builder: b, name: name}
	c.placeSolvers()
	for _, port := range n.contested {
		c.decide(port)
	}
	n.stale = n.stale || !slices.Equal(n.kept[name], c.keep)
	if delete(n.kept, name); len(c.keep)+len(c.problems) > 0 {
		n.kept[name] = c.keep
	}
	b.gaps.setRivals(noteKey{"names", string(name)}, c.rivals)
	b.notes.set("names", string(name), c.problems)
}

func (c *nameContest) decide(port *model.Port) {
	id, keep := c.amongGateways(port)
	ingress, written := c.ingressOn(port)
	if ingress != nil {
		if ingress = c.pastSolvers(port, id, ingress); ingress == nil {
			return
		}
	}
	// The proxy does not know the names of TLSRoutes, and would leave them to an Ingress without a host.
	keep = keep || port.Shared && id == port.Listeners[model.AnyHost] && c.hosts[model.AnyHost] != nil && c.tlsRoute(id) != nil
	if ingress == nil && !keep {
		return
	}
	route := c.oldestRoute(id)
	if route == nil {
		return
	}
	switch notDelegated := c.withheldFrom(ingress, route, c.name.On(id)); {
	case ingress != nil && notDelegated == "" && !route.Meta.Created.Before(ingress.Meta.Created):
		c.tellRoutes(port, id, ingress)
		r := rivalry{winner: model.HostKey{Name: written}, loser: c.name.On(id), port: port.Address.Port(), verified: c.verifiedOn(id)}
		if written != c.name {
			r.name = c.name
		}
		c.rivals = append(c.rivals, r)
		return
	case ingress != nil && written == c.name:
		c.rivals = append(c.rivals, rivalry{winner: c.name.On(id), loser: model.HostKey{Name: written}, verified: c.verifiedOn(id)})
		lost := ingress.Problem(ingress.Object.RulesField(), problem.HostConflict, c.belongsTo(route, port))
		if notDelegated != "" {
			lost = needsWholeHost(ingress, notDelegated, c.name)
		}
		c.problems = append(c.problems, lost)
		c.tellPassedThrough(port, id, ingress)
	}
	c.keep = append(c.keep, keptName{port.Address, c.name, id, route.Meta.Created})
}

// tellPassedThrough warns both authors if a TLSRoute has won the name of a protected host. The proxy sees none of its requests, so it
// cannot close only those that the Ingress protects.
func (c *nameContest) tellPassedThrough(port *model.Port, id model.ListenerID, ingress *version) {
	route := c.tlsRoute(id)
	if route == nil || !c.hasOwnChecks(model.HostKey{Name: c.name}) {
		return
	}
	what := fmt.Sprintf("an Ingress restricts access to host %q, but %s gets its connections on port %d, so that check is not in force; "+
		"check clients in the backend, or take the host out of the route", c.name, route.Key(), port.Address.Port())
	for _, v := range []*version{ingress, route} {
		c.problems = append(c.problems, v.Warning(v.Object.RulesField(), problem.ProtectionNotInForce, what))
	}
}

// verifiedOn returns the listener if it admits only clients with a certificate, and else "".
func (c *nameContest) verifiedOn(id model.ListenerID) model.ListenerID {
	if l := c.gateways.placed[id]; l != nil && l.Clients != nil && !l.Clients.Optional {
		return id
	}
	return ""
}

func (c *nameContest) belongsTo(route *version, port *model.Port) string {
	return fmt.Sprintf("%s on port %d belongs to the older %s; write another host name, or remove one of the two", c.name, port.Address.Port(), route.Key())
}

// amongGateways returns the listener that gets the name, and whether there is a more specific one. Within one namespace, the most
// specific listener always wins.
func (c *nameContest) amongGateways(port *model.Port) (winner model.ListenerID, kept bool) {
	var namespaces []string
	var since time.Time
	owners := c.gateways.names.listeners
	for pattern := range model.ServerNamePatterns(string(c.name)) {
		id := port.Listeners[hostOfServerName(pattern)]
		if id == "" || slices.Contains(namespaces, owners[id].gateway.Namespace) {
			continue
		}
		namespaces = append(namespaces, owners[id].gateway.Namespace)
		if winner == "" {
			winner, since = id, owners[id].created
			continue
		}
		if route, loser := c.oldestRoute(id), owners[winner]; route != nil && route.Meta.Created.Before(since) && route.Meta.Namespace != loser.Namespace && route != c.oldestRoute(winner) {
			c.problems = append(c.problems, problem.Problem{
				Object: loser.Object, Field: loser.field + ".hostname", Reason: problem.HostConflict, Message: c.belongsTo(route, port), Warning: true,
			})
			c.rivals = append(c.rivals, rivalry{winner: c.name.On(id), loser: c.name.On(winner), verified: cmp.Or(c.verifiedOn(id), c.verifiedOn(winner))})
			winner, since, kept = id, route.Meta.Created, true
		}
	}
	return winner, kept
}

// ingressOn returns the oldest Ingress that would serve the name, or nil, and the host by which it would.
func (c *nameContest) ingressOn(port *model.Port) (*version, model.HostName) {
	name := c.name
	if _, parent, found := strings.Cut(string(name), "."); found && c.hosts[name] == nil {
		name = model.HostName("*." + parent)
	}
	switch in := &c.inputs; {
	case !port.Shared || c.hosts[name] == nil:
		return nil, ""
	case len(in.byHost[name]) > 0:
		return in.byHost[name][0].served, name
	default:
		return in.byAlias[name][0].entry.served, name
	}
}

func (c *nameContest) tlsRoute(id model.ListenerID) *version {
	if e := c.gateways.names.places[routePlace{id, cmp.Or(c.name, model.AnyServerName)}]; e != nil {
		return e.served
	}
	return nil
}

// oldestRoute returns nil if no route of the listener has the very name.
func (c *nameContest) oldestRoute(id model.ListenerID) *version {
	if host := c.ruleHosts[c.name.On(id)]; host != nil {
		return host.oldest()
	}
	return c.tlsRoute(id)
}

// tellRoutes warns those whose name an older Ingress has, as it happens during a migration.
func (c *nameContest) tellRoutes(port *model.Port, id model.ListenerID, ingress *version) {
	routes := []*version{c.oldestRoute(id)}
	if host := c.ruleHosts[c.name.On(id)]; host != nil {
		for _, r := range host.order[:min(len(host.order), maxShadowed)] {
			routes = appendChanged(routes, r.part.version)
		}
	}
	for _, route := range routes {
		c.problems = append(c.problems, route.Warning("spec.hostnames", problem.HostConflict, fmt.Sprintf(
			"%s serves %s on port %d of the edge hosts, and goes first; remove the host there, or give the Gateway an address of its own",
			ingress.Key(), c.name, port.Address.Port())))
	}
}

// withKept adds the names of the oldest routes to their ports, as many as fit into one pushed object.
func (n *hostNames) withKept() *model.Gateways {
	byPort := map[netip.AddrPort][]keptName{}
	for _, list := range n.kept {
		for _, k := range list {
			byPort[k.port] = append(byPort[k.port], k)
		}
	}
	if len(byPort) == 0 {
		return n.from
	}
	m := *n.from
	m.Ports = slices.Clone(m.Ports)
	for i, port := range m.Ports {
		list, room := byPort[port.Address], 2*maxPortNameBytes
		if len(list) == 0 {
			continue
		}
		for name, id := range port.Listeners {
			room -= nameBytes(name, id)
		}
		slices.SortFunc(list, func(x, y keptName) int { return cmp.Or(x.since.Compare(y.since), cmp.Compare(x.name, y.name)) })
		m.Ports[i] = new(*port)
		m.Ports[i].Kept = map[model.HostName]model.ListenerID{}
		for _, k := range list {
			if room -= nameBytes(k.name, k.listener); room >= 0 {
				m.Ports[i].Kept[k.name] = k.listener
			}
		}
	}
	return &m
}
