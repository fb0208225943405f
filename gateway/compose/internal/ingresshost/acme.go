package ingresshost

import (
	"slices"

	"headgate/gateway/claim"
	"headgate/gateway/compose/internal/certs"
	"headgate/gateway/compose/internal/collection"
	"headgate/gateway/compose/internal/core"
	"headgate/gateway/compose/internal/urlmatch"
	"headgate/gateway/model"
	"headgate/gateway/problem"
)

// chooseCertificate returns the certificate of the host, "" for the default one, and whether the host has TLS. A host that asks for
// ACME is served as if it did not until its certificate is there, so a failed order takes nothing away.
func (h *ingressBuild) chooseCertificate() (model.CertificateID, bool) {
	before := len(h.Problems)
	looked := len(h.SeenSecrets)
	id, hasTLS := h.configuredCertificate()
	if !h.Options.ACME.On || len(h.entries) == 0 {
		return id, hasTLS
	}
	asker := h.asksForACME(len(h.SeenSecrets) == looked && !h.stage.defaultCovers(h.Name))
	if asker == nil {
		return id, hasTLS
	}
	name, why := h.Options.ACME.NameFor(h.Name)
	if why != "" {
		if asker.Served.Listener.ACME == claim.ACMEWanted {
			h.Problems = append(h.Problems, asker.Served.Warning(claim.ACMEField, problem.CertificateNotIssued, why))
		}
		return id, hasTLS
	}
	h.order = &claim.Order{Name: name, Object: problem.ObjectOf(asker.Served.Kind, asker.Served.Meta), Field: asker.Served.Object.RulesField()}
	issued, _ := h.lookUp(claim.IssuedKey(name)) // sync/component/acme keeps only good ones
	superseded := func(p problem.Problem) bool {
		return p.Reason == problem.SecretNotFound ||
			issued != nil && (p.Reason == problem.CertificateMismatch || p.Reason == problem.InvalidCertificate)
	}
	h.Problems = h.Problems[:before+len(slices.DeleteFunc(h.Problems[before:], superseded))]
	if issued == nil {
		return id, hasTLS
	}
	h.tls.add(asker)
	return certs.ID(claim.IssuedKey(name)), true
}

// asksForACME looks only at the namespace that owns the host. The administrator's lists count for a host that names no Secret, which
// cert-manager may be about to fill.
func (h *ingressBuild) asksForACME(bare bool) *core.Entry { //nolint:revive // flag-parameter: a fact about the host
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
	if bare && owner.Served.Listener.ACME == claim.ACMEUnsaid && h.Options.ACME.Lists(namespace, h.Name) {
		return owner
	}
	return nil
}

// noteSolvers follows the build of a host of Ingresses.
func (st *Stage) noteSolvers(name model.HostName) {
	has := func(e *core.Entry) bool {
		return slices.ContainsFunc(e.Served.Host(model.HostKey{Name: name}).Paths, urlmatch.IsSolver)
	}
	collection.Mark(st.SolverNames, name, name != model.AnyHost && !name.Wildcard() && slices.ContainsFunc(st.Inputs.ByHost[name], has))
}
