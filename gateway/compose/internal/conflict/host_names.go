package conflict

import (
	"cmp"
	"fmt"
	"maps"
	"net/netip"
	"slices"
	"strings"
	"time"

	"headgate/gateway/compose/internal/attach"
	"headgate/gateway/compose/internal/collection"
	"headgate/gateway/compose/internal/core"
	"headgate/gateway/compose/internal/l4"
	"headgate/gateway/compose/internal/placement"
	"headgate/gateway/compose/internal/urlmatch"
	"headgate/gateway/compose/internal/versions"
	"headgate/gateway/model"
	"headgate/gateway/problem"
)

// This file decides who serves a hostname if several Ingresses and Gateway API routes ask for it on the same port. Normally the older
// object wins.
//
// The contestants are virtual hosts ("hosts"), and one hostname can have several of them. For example, shop.example.com may have:
//   - One host with all Ingresses that name it. Its HostKey has no listener.
//   - One host with all routes that name it on the listener "https" of some Gateway. Its HostKey is name.OnListener(listener).
//   - One more such host for each further listener.

// maxWarnedRules limits the warnings when many routes lose a hostname to an Ingress. The oldest route always gets a warning. Another route
// gets one only if one of its rules is among the host's first maxWarnedRules rules, in order of precedence.
const maxWarnedRules = 16

// hostNameAssignment tracks which object gets each hostname on the ports that Gateways share with Ingresses or with each other.
//
// By default, the proxy prefers Ingresses, and then the most specific listener. That could let a new object take a hostname from an older
// route. Such a hostname is reserved: the table model.Port.Kept tells the proxy to use the older route's listener.
type hostNameAssignment struct {
	// These are the inputs of the last assignment.
	gateways       *model.Gateways
	listenerOwners map[model.ListenerID]listenerOwner
	tlsRoutes      map[l4.RouteSlot]*core.Entry // by listener and server name
	// stale is set if these inputs or the reservations have changed since result was computed.
	stale bool
	// amendedNames holds the hostnames of listeners that have changed without making everything stale.
	amendedNames []model.HostName

	contestedPorts []*model.Port                    // ports shared with Ingresses, or between namespaces
	reservations   map[model.HostName][]reservation // by hostname; the list is empty for a hostname that has only problems
	result         *model.Gateways                  // the result: gateways with the reserved hostnames added
}

// reservation reserves a hostname on a port for a listener. routeCreated is the creation time of the route that owns the hostname.
type reservation struct {
	port         netip.AddrPort
	name         model.HostName
	listener     model.ListenerID
	routeCreated time.Time
}

// sharedHostKey returns the key of an Ingress host on the shared addresses. Only these hosts can conflict with Gateway API routes,
// because Gateways are never served on the dedicated addresses of an ingress class.
func sharedHostKey(name model.HostName) model.HostKey {
	const noIngressClass = ""
	return name.InClass(noIngressClass)
}

// UpdateTLSRoutes records the server names (SNI) of TLSRoutes. Call it after the TCP, UDP and TLS routes have been rebuilt.
// routes holds all three kinds, keyed by listener and server name.
func (st *Stage) UpdateTLSRoutes(routes map[l4.RouteSlot]*core.Entry) {
	maps.DeleteFunc(routes, func(at l4.RouteSlot, _ *core.Entry) bool { return at.Name == "" })
	st.assignment.stale = st.assignment.stale || !maps.Equal(st.assignment.tlsRoutes, routes)
	st.assignment.tlsRoutes = routes
}

// AssignHostNames resolves the conflicts over the hostnames whose objects have changed. If a listener or a wildcard host has changed,
// it also revisits the other hostnames that this may affect.
func (st *Stage) AssignHostNames(changedHosts []model.HostKey) {
	assignment := &st.assignment
	// There is work if a solver exists, or if the copies of the previous build may have to be removed.
	hasSolvers := len(st.ingresses.SolverNames) > 0 || len(st.solverHosts) > 0
	hasWork := len(assignment.contestedPorts) > 0 || hasSolvers || assignment.stale || len(assignment.amendedNames) > 0
	if !hasWork { // the usual case
		return
	}
	done := map[model.HostName]bool{}
	for _, key := range append(st.hostsOfAmendedListeners(), st.hostsAffectedBy(changedHosts)...) {
		if !done[key.Name] {
			done[key.Name] = true
			st.assignHostName(key.Name)
		}
	}
	if assignment.stale || len(assignment.amendedNames) > 0 {
		assignment.result = collection.ReuseIfEqual(assignment.result, assignment.withReservations())
		assignment.stale, assignment.amendedNames = false, nil
	}
}

func (st *Stage) hostsAffectedBy(hostsOfChangedObjects []model.HostKey) []model.HostKey {
	assignment := &st.assignment
	rebuiltHosts := maps.Keys(st.ChangedHosts)
	hostsToAssign := slices.AppendSeq(hostsOfChangedObjects, rebuiltHosts)
	isWildcard := func(k model.HostKey) bool { return k.Name == model.AnyHost || k.Name.Wildcard() }
	// A change to any wildcard can alter which routes serve the hostname of a solver.
	if assignment.stale || slices.ContainsFunc(hostsToAssign, isWildcard) {
		for name := range st.ingresses.SolverNames {
			hostsToAssign = append(hostsToAssign, model.HostKey{Name: name})
		}
	}
	// A wildcard host of Ingresses, whose key has no listener, can compete for the hostname of any route. So if such a host has changed,
	// revisit all hostnames of routes.
	isIngressWildcard := func(k model.HostKey) bool { return k.Listener == "" && isWildcard(k) }
	if assignment.stale || slices.ContainsFunc(hostsToAssign, isIngressWildcard) {
		hostsToAssign = append(hostsToAssign, st.hostsOfRoutes()...)
	}
	return hostsToAssign
}

func (st *Stage) hostsOfRoutes() []model.HostKey {
	hosts := slices.AppendSeq(make([]model.HostKey, 0, len(st.gatewayRoutes.Hosts)), maps.Keys(st.gatewayRoutes.Hosts))
	for name := range st.assignment.reservations {
		hosts = append(hosts, model.HostKey{Name: name})
	}
	for at := range st.assignment.tlsRoutes {
		hosts = append(hosts, model.HostKey{Name: urlmatch.HostOfServerName(at.Name)})
	}
	return hosts
}

type nameContest struct {
	*Stage
	name         model.HostName
	reservations []reservation
	conflicts    []core.HostConflict
	problems     []problem.Problem
}

func (st *Stage) assignHostName(name model.HostName) {
	assignment := &st.assignment
	c := nameContest{Stage: st, name: name}
	c.placeSolvers()
	for _, port := range assignment.contestedPorts {
		c.assignOnPort(port)
	}
	if !slices.Equal(assignment.reservations[name], c.reservations) {
		assignment.stale = true
		st.reassignedNames[name] = struct{}{}
	}
	delete(assignment.reservations, name)
	// Keep an entry, even an empty one, for a hostname with problems. It is then revisited when the listeners change, which clears
	// problems that no longer apply.
	if len(c.reservations)+len(c.problems) > 0 {
		assignment.reservations[name] = c.reservations
	}
	const buildStep = "names"
	st.Gaps.SetConflicts(buildStep, sharedHostKey(name), c.conflicts)
	st.AllProblems.Replace(buildStep, string(name), c.problems)
}

// The older object wins, unless a delegation policy, which restricts who may use a hostname, denies it to the Ingress.
func (c *nameContest) assignOnPort(port *model.Port) {
	listener, mustReserve := c.chooseListener(port)
	ingress, ingressHostName := c.ingressOn(port)
	if ingress != nil {
		// An Ingress that only responds to ACME challenges does not compete. If there is no other Ingress, competingIngress itself
		// assigns the hostname to the listener, and returns nil.
		ingress = c.competingIngress(port, listener, ingress)
		if ingress == nil {
			return
		}
	}
	// No reservation is needed if the proxy chooses the listener anyway. It does so unless it prefers an Ingress for the hostname, a more
	// specific listener, or a catch-all Ingress.
	proxyMayPreferAnother := ingress != nil || mustReserve || c.catchAllIngressHidesTLSRoute(port, listener)
	if !proxyMayPreferAnother {
		return
	}
	route := c.oldestRoute(listener)
	if route == nil { // No route names this hostname, so there is nothing to reserve it for.
		return
	}
	denialReason := c.policies.WhyIngressLosesHost(ingress, route, c.name.OnListener(listener))
	if ingress != nil {
		routeWins := denialReason != "" || route.Meta.Created.Before(ingress.Meta.Created)
		if !routeWins {
			c.recordIngressWin(port, listener, ingress, ingressHostName)
			return
		}
		if ingressHostName == c.name { // If a wildcard Ingress loses one hostname to a route that names it exactly, that is no conflict.
			c.recordRouteWin(port, listener, route, ingress, denialReason)
		}
	}
	c.reservations = append(c.reservations, reservation{
		port: port.Address, name: c.name, listener: listener, routeCreated: route.Meta.Created,
	})
}

// catchAllIngressHidesTLSRoute reports whether a TLSRoute needs a reservation to get its connections. For example, a TLSRoute for
// db.example.com is attached to a listener without a hostname. The proxy does not know the hostnames of TLSRoutes, so it sees only a
// catch-all listener. If a catch-all Ingress shares the port, the proxy prefers that Ingress.
func (c *nameContest) catchAllIngressHidesTLSRoute(port *model.Port, listener model.ListenerID) bool {
	sharesPortWithCatchAll := port.Shared && c.ingresses.Hosts[sharedHostKey(model.AnyHost)] != nil
	listenerHasNoHostname := listener == port.Listeners.At(model.AnyHost)
	return sharesPortWithCatchAll && listenerHasNoHostname && c.tlsRoute(listener) != nil
}

func (c *nameContest) recordIngressWin(
	port *model.Port, listener model.ListenerID, ingress *versions.Version, ingressHostName model.HostName,
) {
	c.warnRoutes(port, listener, ingress)
	conflict := core.HostConflict{
		Winner: model.HostKey{Name: ingressHostName}, Loser: c.name.OnListener(listener),
		Port: port.Address.Port(), MutualTLSListener: c.listenerIfMutualTLS(listener),
	}
	if ingressHostName != c.name { // The Ingress is a wildcard, so limit the conflict to this hostname.
		conflict.Name = c.name
	}
	conflict.WonByLastGoodVersion = c.winsByLastGoodVersion(ingress, conflict)
	c.conflicts = append(c.conflicts, conflict)
}

func (c *nameContest) recordRouteWin(port *model.Port, listener model.ListenerID, route, ingress *versions.Version, denialReason string) {
	conflict := core.HostConflict{
		Winner: c.name.OnListener(listener), Loser: model.HostKey{Name: c.name}, MutualTLSListener: c.listenerIfMutualTLS(listener),
	}
	if denialReason != "" {
		c.problems = append(c.problems, attach.NeedsWholeHostProblem(ingress, denialReason, c.name))
	} else {
		conflict.WonByLastGoodVersion = c.winsByLastGoodVersion(route, conflict)
		c.problems = append(c.problems, ingress.Problem(ingress.Object.RulesField(), problem.HostConflict, c.conflictMessage(route, port)))
	}
	c.conflicts = append(c.conflicts, conflict)
	c.warnOfPassthrough(port, listener, ingress)
}

// winsByLastGoodVersion reports whether the winner of a conflict wins only because an invalid edit has not taken effect. servedWinner is
// the served version of the oldest object on the winning host.
func (c *nameContest) winsByLastGoodVersion(servedWinner *versions.Version, conflict core.HostConflict) bool {
	editRemovesHost := servedWinner.Host(conflict.Winner) != nil && c.Inputs.Entries[servedWinner.Key()].Newest.Host(conflict.Winner) == nil
	if !editRemovesHost {
		return false
	}
	winner := c.oldestAfterEdits(conflict.Winner)
	loser := c.oldestAfterEdits(conflict.Loser)
	if loser == nil {
		return false
	}
	return winner == nil || loser.Parsed.Meta.Created.Before(winner.Parsed.Meta.Created)
}

func (c *nameContest) oldestAfterEdits(key model.HostKey) *core.Entry {
	var entries []*core.Entry
	if key.Listener == "" {
		entries = slices.Clone(c.Inputs.IngressesByHost[key])
	} else if host := c.gatewayRoutes.Hosts[key]; host != nil {
		for name := range host.Parts {
			entries = append(entries, c.Inputs.RoutesByName[name])
		}
	}
	entries = slices.DeleteFunc(entries, func(e *core.Entry) bool { return e.Newest.Host(key) == nil })
	if len(entries) == 0 {
		return nil
	}
	return slices.MinFunc(entries, core.CompareAge)
}

// warnOfPassthrough warns both objects if a TLSRoute has won the hostname of an Ingress with access control. If an HTTPRoute wins, a later
// step can reject the requests that the Ingress protects. The proxy cannot see the requests of a TLSRoute, so a warning is all that is
// possible.
func (c *nameContest) warnOfPassthrough(port *model.Port, listener model.ListenerID, ingress *versions.Version) {
	route := c.tlsRoute(listener)
	if route == nil || !c.hasOwnAccessControl(model.HostKey{Name: c.name}) {
		return
	}
	message := fmt.Sprintf("an Ingress restricts access to host %q, but %s gets its connections on port %d, so that access control "+
		"is not in force; check clients in the pods, or take the host out of the route", c.name, route.Key(), port.Address.Port())
	for _, v := range []*versions.Version{ingress, route} {
		c.problems = append(c.problems, v.Warning(v.Object.RulesField(), problem.ProtectionNotInForce, message))
	}
}

func (c *nameContest) listenerIfMutualTLS(listener model.ListenerID) model.ListenerID {
	if l := c.placement.Gateways.OpenListeners[listener]; l != nil && l.ClientCAs != nil && !l.ClientCAs.Optional {
		return listener
	}
	return ""
}

func (c *nameContest) conflictMessage(route *versions.Version, port *model.Port) string {
	return fmt.Sprintf("%s on port %d belongs to the older %s; write another hostname, or remove one of the two",
		c.name, port.Address.Port(), route.Key())
}

// chooseListener returns the Gateway listener that gets the hostname on a port. Normally that is the most specific listener, and
// always so within one namespace.
//
// There is one exception, for which mustReserve is true and a conflict is recorded. Team A serves shop.example.com with a route on its
// listener *.example.com. Team B later adds a listener for exactly shop.example.com. A's route is older than B's Gateway, so A keeps
// the hostname.
func (c *nameContest) chooseListener(port *model.Port) (winner model.ListenerID, mustReserve bool) {
	var seenNamespaces []string
	var winnerCreated time.Time // a route must be older than this to take the hostname from winner
	owners := c.assignment.listenerOwners
	for pattern := range model.ServerNamePatterns(string(c.name)) {
		candidate := port.Listeners.At(urlmatch.HostOfServerName(pattern))
		if candidate == "" || slices.Contains(seenNamespaces, owners[candidate].gateway.Namespace) {
			continue
		}
		seenNamespaces = append(seenNamespaces, owners[candidate].gateway.Namespace)
		if winner == "" {
			winner = candidate
			winnerCreated = owners[candidate].created
			continue
		}
		route := c.oldestRoute(candidate)
		if route == nil || !route.Meta.Created.Before(winnerCreated) {
			continue
		}
		winnerOwner := owners[winner]
		// The current winner keeps the hostname if that does the route no harm. It does none if the winner belongs to the route's own namespace,
		// or if the same route is also the oldest route on the winner.
		if route.Meta.Namespace == winnerOwner.Namespace || route == c.oldestRoute(winner) {
			continue
		}
		loser := winner
		c.problems = append(c.problems, problem.Problem{
			Object: winnerOwner.Object, Field: winnerOwner.field + ".hostname", Reason: problem.HostConflict,
			Message: c.conflictMessage(route, port), Warning: true,
		})
		mutualTLSListener := cmp.Or(c.listenerIfMutualTLS(candidate), c.listenerIfMutualTLS(loser))
		conflict := core.HostConflict{Winner: c.name.OnListener(candidate), Loser: c.name.OnListener(loser), MutualTLSListener: mutualTLSListener}
		conflict.WonByLastGoodVersion = c.winsByLastGoodVersion(route, conflict)
		c.conflicts = append(c.conflicts, conflict)
		winner = candidate
		winnerCreated = route.Meta.Created
		mustReserve = true
	}
	return winner, mustReserve
}

func (c *nameContest) ingressOn(port *model.Port) (*versions.Version, model.HostName) {
	name := c.name
	if _, parent, found := strings.Cut(string(name), "."); found && c.ingresses.Hosts[sharedHostKey(name)] == nil {
		name = model.HostName("*." + parent)
	}
	key := sharedHostKey(name)
	if !port.Shared || c.ingresses.Hosts[key] == nil {
		return nil, ""
	}
	if oldestFirst := c.Inputs.IngressesByHost[key]; len(oldestFirst) > 0 {
		return oldestFirst[0].Served, name
	}
	// No Ingress has a rule for the host, so it exists only as an alias of another host.
	return c.Inputs.AliasClaimsByHost[key][0].Entry.Served, name
}

func (c *nameContest) tlsRoute(listener model.ListenerID) *versions.Version {
	// For TLSRoutes, the catch-all hostname is "*" (AnyServerName) instead of "".
	if e := c.assignment.tlsRoutes[l4.RouteSlot{Listener: listener, Name: cmp.Or(c.name, model.AnyServerName)}]; e != nil {
		return e.Served
	}
	return nil
}

func (c *nameContest) oldestRoute(listener model.ListenerID) *versions.Version {
	if host := c.gatewayRoutes.Hosts[c.name.OnListener(listener)]; host != nil {
		return host.Oldest()
	}
	return c.tlsRoute(listener)
}

func (c *nameContest) warnRoutes(port *model.Port, listener model.ListenerID, ingress *versions.Version) {
	routes := []*versions.Version{c.oldestRoute(listener)}
	if host := c.gatewayRoutes.Hosts[c.name.OnListener(listener)]; host != nil {
		firstRules := host.Order[:min(len(host.Order), maxWarnedRules)]
		for _, rule := range firstRules {
			containingRoute := rule.Part.Version
			routes = collection.AppendUnlessLast(routes, containingRoute)
		}
	}
	for _, route := range routes {
		c.problems = append(c.problems, route.Warning("spec.hostnames", problem.HostConflict, fmt.Sprintf(
			"%s serves %s on port %d of the edge hosts, and goes first; remove the host there, or give the Gateway an address of its own",
			ingress.Key(), c.name, port.Address.Port())))
	}
}

// withReservations returns the Gateways with the reserved hostnames added to their ports. The proxy stores each port as one record of
// limited size. If not all reservations fit, those of the newest routes are left out.
func (a *hostNameAssignment) withReservations() *model.Gateways {
	byPort := map[netip.AddrPort][]reservation{}
	for _, list := range a.reservations {
		for _, reserved := range list {
			byPort[reserved.port] = append(byPort[reserved.port], reserved)
		}
	}
	if len(byPort) == 0 {
		return a.gateways
	}
	gateways := *a.gateways
	gateways.Ports = slices.Clone(gateways.Ports)
	for i, port := range gateways.Ports {
		list := byPort[port.Address]
		if len(list) == 0 {
			continue
		}
		// The record of a port has room for 2 * MaxPortNameBytes of hostnames. The listeners' own hostnames go in first, and the reservations get
		// the rest.
		bytesLeft := 2 * placement.MaxPortNameBytes
		for name, id := range port.Listeners.All {
			bytesLeft -= placement.NameBytes(name, id)
		}
		slices.SortFunc(list, func(x, y reservation) int {
			return cmp.Or(x.routeCreated.Compare(y.routeCreated), cmp.Compare(x.name, y.name))
		})
		gateways.Ports[i] = new(*port) // a copy, so that the input stays unchanged
		gateways.Ports[i].Kept = map[model.HostName]model.ListenerID{}
		for _, reserved := range list {
			bytesLeft -= placement.NameBytes(reserved.name, reserved.listener)
			if bytesLeft >= 0 {
				gateways.Ports[i].Kept[reserved.name] = reserved.listener
			}
		}
	}
	return &gateways
}
