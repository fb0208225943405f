package ingresshost

import (
	"slices"

	"headgate/gateway/claim"
	"headgate/gateway/compose/internal/collection"
	"headgate/gateway/compose/internal/core"
	"headgate/gateway/compose/internal/urlmatch"
	"headgate/gateway/model"
	"headgate/gateway/problem"
)

// orderCertificate records an ACME order for the host. If the hostname cannot be ordered, an Ingress that explicitly asked gets a warning.
func (h *ingressBuild) orderCertificate(requester *core.Entry) {
	v := requester.Served
	name, why := h.Options.ACME.NameFor(h.Name)
	switch {
	case why == "":
		h.order = &claim.Order{Name: name, Object: problem.ObjectOf(v.Kind, v.Meta), Field: v.Object.RulesField()}
	case v.Listener.ACME == claim.ACMEWanted: // The Ingress's own annotation asks for ACME.
		h.Problems = append(h.Problems, v.Warning(claim.ACMEField, problem.CertificateNotIssued, why))
	}
}

// findACMERequester returns the Ingress that requests an ACME certificate for the host, or nil. Only the namespace of the host's
// oldest Ingress may request one. The configuration can also enable ACME for listed hostnames and namespaces, but only if the host
// names no Secret, because cert-manager may be about to fill that Secret.
func (h *ingressBuild) findACMERequester(namesNoSecret bool) *core.Entry { //nolint:revive // flag-parameter: a fact about the host
	if !h.Options.ACME.On {
		return nil
	}
	owner := h.entries[0]
	namespace := owner.Served.Meta.Namespace
	for _, e := range h.entries {
		if e.Served.Listener.ACME != claim.ACMEWanted {
			continue
		}
		if e.Served.Meta.Namespace == namespace {
			return e
		}
		h.Problems = append(h.Problems, e.Served.Warning(claim.ACMEField, problem.HostConflict,
			"the certificate of host "+problem.Quote(string(h.Name))+" is up to the older "+owner.Served.Key().String()+
				"; write the annotation there"))
	}
	// No annotation asks for ACME. Apply the configuration's default, unless the oldest Ingress has opted out.
	if namesNoSecret && owner.Served.Listener.ACME == claim.ACMEUnset && h.Options.ACME.AppliesByDefault(namespace, h.Name) {
		return owner
	}
	return nil
}

// recordSolvers records whether a host that was just built has a solver: an Ingress path that responds to an ACME HTTP-01 challenge.
func (st *Stage) recordSolvers(key model.HostKey) {
	hasSolver := func(e *core.Entry) bool {
		return slices.ContainsFunc(e.Served.Host(key).Paths, urlmatch.IsSolver)
	}
	if key.Class != "" { // The host is on the dedicated addresses of an Ingress class, where it cannot overlap with a Gateway.
		return
	}
	// HTTP-01 challenges exist only for exact hostnames, so ignore wildcards and the catch-all host.
	isExactName := key.Name != model.AnyHost && !key.Name.Wildcard()
	hostHasSolver := isExactName && slices.ContainsFunc(st.Inputs.ByHost[key], hasSolver)
	collection.Mark(st.SolverNames, key.Name, hostHasSolver) // adds the name to the set, or removes it
}
