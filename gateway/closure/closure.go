// Package closure compares two builds, and lists the routes that the first serves and the second does not. `headgate reload` and the
// admission webhook use it to show what a change closes.
package closure

import (
	"cmp"
	"fmt"
	"slices"

	"headgate/gateway/claim"
	"headgate/gateway/compose"
	"headgate/gateway/model"
)

// Route is an HTTP path, or a TCP, UDP or TLS port, that a change closes.
type Route struct {
	Object claim.Key
	// Address is a hostname with a path, or a protocol with a port. It has no conditions on headers, because those may contain a token.
	Address string
	Reason  string
}

func (r Route) String() string { return fmt.Sprintf("%s of %s: %s", r.Address, r.Object, r.Reason) }

const (
	notServed = "it is not served"
	refused   = "it refuses all connections"
)

// routeID leaves out the edge hosts' addresses and the Ingress class, so that a route that only moves does not count as closed.
type routeID struct {
	object     claim.Key
	address    string
	listener   model.ListenerID
	conditions string
}

// states maps each route to the reason for which it is closed, or to "" if it is served.
type states map[routeID]string

// A rule with several variants or addresses is served if one of them is.
func (s states) add(id routeID, closedReason string) {
	if known, found := s[id]; !found || known != "" {
		s[id] = closedReason
	}
}

// Between returns the routes that before serves and after does not, sorted by object. A route whose pods are missing counts as served.
func Between(before, after *compose.Result) []Route {
	next := statesOf(after, before)
	var closed []Route
	for id, oldReason := range statesOf(before, after) {
		reason, exists := next[id]
		if !exists {
			reason = notServed
		}
		if oldReason == "" && reason != "" {
			closed = append(closed, Route{Object: id.object, Address: id.address, Reason: reason})
		}
	}
	slices.SortFunc(closed, func(a, b Route) int {
		return cmp.Or(a.Object.Key.Compare(b.Object.Key), cmp.Compare(a.Object.Kind, b.Object.Kind),
			cmp.Compare(a.Address, b.Address), cmp.Compare(a.Reason, b.Reason))
	})
	return slices.Compact(closed)
}

// statesOf skips the hosts that both builds share. An incremental build keeps the pointer of an unchanged host.
func statesOf(build, other *compose.Result) states {
	shared := make(map[*model.Host]bool, len(other.Model.Hosts))
	for _, host := range other.Model.Hosts {
		shared[host] = true
	}
	all := states{}
	for _, host := range build.Model.Hosts {
		if shared[host] {
			continue
		}
		for _, r := range host.Routes {
			all.add(routeID{
				object:   keyOf(r.Source.Kind, r.Source.Namespace, r.Source.Name),
				address:  cmp.Or(string(host.Name), "*") + cmp.Or(r.Match.Path.Value, "/"),
				listener: host.Listener, conditions: r.Match.When.String(),
			}, r.Unavailable)
		}
	}
	for _, s := range slices.Concat(build.Model.Streams, build.StreamsWithoutEndpoints) {
		id := routeID{object: keyOf(s.Kind, s.Namespace, s.Name), address: fmt.Sprintf("%s port %d", s.Transport, s.Address.Port())}
		if s.ServerName != "" {
			id.address = "TLS for " + string(s.ServerName)
		}
		if slices.ContainsFunc(s.AllBackends(), func(b model.StreamBackend) bool { return b.Upstream != "" }) {
			all.add(id, "")
		} else {
			all.add(id, refused)
		}
	}
	return all
}

func keyOf(kind, namespace, name string) claim.Key {
	return claim.Key{Kind: kind, Namespace: namespace, Name: name}
}
