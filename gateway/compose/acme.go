package compose

import (
	"cmp"
	"fmt"
	"slices"

	"headgate/gateway/claim"
	"headgate/gateway/model"
	"headgate/gateway/problem"
)

// orders are the names that need a certificate from ACME.
type orders struct {
	ofHosts map[model.HostName]claim.Order
	sorted  []claim.Order
	stale   bool
	// contested is set while there are Gateways, whose routes may own a name.
	contested bool
}

func (o *orders) set(host model.HostName, next *hostOutput) {
	last, had := o.ofHosts[host]
	if has := next != nil && next.order != nil; !has {
		delete(o.ofHosts, host)
		o.stale = o.stale || had
	} else if last != *next.order {
		store(&o.ofHosts, host, *next.order)
		o.stale = true
	}
}

// listOrders makes Result.Orders. The CA's check passes wherever the name leads to us, so the first order for a name is up to the
// namespace that owns it, on whichever address. Later ones are not: else an older object could take the name and let its certificate end.
func (b *Builder) listOrders(touched []model.HostKey) {
	o, out := &b.orders, &b.gateways
	contested := len(out.sites) > 0 && len(out.orders)+len(o.ofHosts) > 0
	if !o.stale && (!contested && !o.contested || len(touched)+len(b.inputs.dirtySecrets) == 0) {
		return
	}
	all := slices.Clone(out.orders)
	for _, order := range o.ofHosts {
		all = append(all, listenerOrder{Order: order})
	}
	slices.SortFunc(all, func(x, y listenerOrder) int {
		return cmp.Or(cmp.Compare(x.Name, y.Name), cmp.Compare(x.Object.String(), y.Object.String()), cmp.Compare(x.Field, y.Field))
	})
	routed := map[model.HostName][]model.HostKey{}
	if contested {
		for key := range b.ruleHosts {
			routed[key.Name] = append(routed[key.Name], key)
		}
	}
	var sorted []claim.Order
	var refused []problem.Problem
	for _, order := range all {
		owner := b.otherOwner(order, routed[order.Name])
		if owner == nil {
			sorted = append(sorted, order.Order)
			continue
		}
		refused = append(refused, problem.Problem{Object: order.Object, Field: order.Field, Reason: problem.HostConflict, Warning: true, Message: fmt.Sprintf(
			"no certificate is ordered for %s, which belongs to the older %s; write another host name, or remove it there", order.Name, owner.Key())})
	}
	o.sorted, o.stale, o.contested = slices.Compact(sorted), false, contested
	b.notes.set("orders", "", slices.Compact(refused))
}

// otherOwner returns the oldest Ingress or route that serves a name without a certificate, unless the order is of its namespace, or of a
// Gateway to which that namespace has given the name.
func (b *Builder) otherOwner(order listenerOrder, routed []model.HostKey) *version {
	if order.Name.Wildcard() || b.inputs.listsSecret(claim.IssuedKey(order.Name)) || order.listener == "" && len(routed) == 0 {
		return nil
	}
	var servers []*version
	if entries := b.inputs.byHost[order.Name]; len(entries) > 0 {
		servers = append(servers, entries[0].served)
	} else if aliases := b.inputs.byAlias[order.Name]; len(aliases) > 0 {
		servers = append(servers, aliases[0].entry.served)
	}
	agreeing, listeners := map[string]bool{order.Object.Namespace: true}, b.gateways.names.listeners
	for _, key := range routed {
		for _, part := range b.ruleHosts[key].parts {
			servers = append(servers, part.version)
			if order.listener != "" && listeners[key.Listener].gateway == listeners[order.listener].gateway {
				agreeing[part.version.Meta.Namespace] = true
			}
		}
	}
	if len(servers) == 0 {
		return nil
	}
	owner := slices.MinFunc(servers, func(x, y *version) int {
		return cmp.Or(x.Meta.Created.Compare(y.Meta.Created), cmp.Compare(objectNameOf(x), objectNameOf(y)))
	})
	if agreeing[owner.Meta.Namespace] {
		return nil
	}
	return owner
}

// chooseCertificate returns the certificate of the host, "" for the default one, and whether the host has TLS. A host that asks for
// ACME is served as if it did not until its certificate is there, so a failed order takes nothing away.
func (h *ingressBuild) chooseCertificate() (model.CertificateID, bool) {
	before, looked := len(h.problems), len(h.seenSecrets)
	id, hasTLS := h.configuredCertificate()
	if !h.options.ACME.On || len(h.entries) == 0 {
		return id, hasTLS
	}
	asker := h.asksForACME(len(h.seenSecrets) == looked && !h.defaultCovers(h.name))
	if asker == nil {
		return id, hasTLS
	}
	name, why := h.options.ACME.NameFor(h.name)
	if why != "" {
		if asker.served.Listener.ACME == claim.ACMEWanted {
			h.problems = append(h.problems, asker.served.Warning(claim.ACMEField, problem.CertificateNotIssued, why))
		}
		return id, hasTLS
	}
	h.order = &claim.Order{Name: name, Object: problem.ObjectOf(asker.served.Kind, asker.served.Meta), Field: asker.served.Object.RulesField()}
	issued, _ := h.lookUp(claim.IssuedKey(name)) // sync/component/acme keeps only good ones
	superseded := func(p problem.Problem) bool {
		return p.Reason == problem.SecretNotFound || issued != nil && (p.Reason == problem.CertificateMismatch || p.Reason == problem.InvalidCertificate)
	}
	h.problems = h.problems[:before+len(slices.DeleteFunc(h.problems[before:], superseded))]
	if issued == nil {
		return id, hasTLS
	}
	h.tls.add(asker)
	return certificateID(claim.IssuedKey(name)), true
}

// asksForACME looks only at the namespace that owns the host. The administrator's lists count for a host that names no Secret, which
// cert-manager may be about to fill.
func (h *ingressBuild) asksForACME(bare bool) *entry { //nolint:revive // flag-parameter: a fact about the host
	owner := h.entries[0]
	namespace := owner.served.Meta.Namespace
	for _, e := range h.entries {
		if e.served.Listener.ACME != claim.ACMEWanted {
			continue
		}
		if e.served.Meta.Namespace == namespace {
			return e
		}
		h.problems = append(h.problems, e.served.Warning(claim.ACMEField, problem.HostConflict,
			"the certificate of host "+problem.Quote(string(h.name))+" is up to the older "+owner.served.Key().String()+"; write the annotation there"))
	}
	if bare && owner.served.Listener.ACME == claim.ACMEUnsaid && h.options.ACME.Lists(namespace, h.name) {
		return owner
	}
	return nil
}
