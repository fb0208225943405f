package compose

import (
	"cmp"
	"maps"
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

// listOrders is Result.Orders.
func (b *Builder) listOrders() []claim.Order {
	if o := &b.orders; o.stale {
		o.sorted, o.stale = slices.AppendSeq(slices.Clone(b.gateways.orders), maps.Values(o.ofHosts)), false
		slices.SortFunc(o.sorted, func(x, y claim.Order) int {
			return cmp.Or(cmp.Compare(x.Name, y.Name), cmp.Compare(x.Object.String(), y.Object.String()), cmp.Compare(x.Field, y.Field))
		})
		o.sorted = slices.Compact(o.sorted)
	}
	return b.orders.sorted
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
	issued, _ := h.lookUp(claim.IssuedKey(name)) // sync/acme keeps only good ones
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
