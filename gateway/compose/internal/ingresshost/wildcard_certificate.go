package ingresshost

import (
	"slices"

	"headgate/gateway/compose/internal/certs"
	"headgate/gateway/compose/internal/urlmatch"
	"headgate/gateway/model"
)

// borrowCertificate is configuredCertificate for a host whose objects have no section for it. As in ingress-nginx, the host still has TLS
// if an object has any section, or if its wildcard has TLS; but here only with a certificate that is valid for it.
func (h *ingressBuild) borrowCertificate() (model.CertificateID, bool) {
	if id, found := h.certificateOfWildcard(); found {
		h.tls.add(h.entries[0])
		return id, true
	}
	for _, e := range h.entries {
		if e.AsksForTLS() && h.stage.defaultCovers(h.Name) {
			h.tls.add(e)
		}
	}
	return "", h.tls.any()
}

// certificateOfWildcard looks only at the namespace of the host's oldest object: nobody else may choose its certificate, or have its
// clients redirected.
func (h *ingressBuild) certificateOfWildcard() (model.CertificateID, bool) {
	wildcard, found := urlmatch.WildcardOf(h.Name)
	if !found || len(h.entries) == 0 {
		return "", false
	}
	for _, e := range h.Inputs.ByHost[wildcard] {
		if e.Served.Meta.Namespace != h.entries[0].Served.Meta.Namespace {
			continue
		}
		c, ok := h.tlsClaimOf(e.Served)
		switch {
		case !ok:
		case c.section.Secret != "":
			// Of a Secret that broke while the daemon was down, only the proxy has the last good certificate.
			if cert, err := h.lookUp(c.secret()); cert == nil && err != nil || h.fits(c) {
				return certs.ID(c.secret()), true
			}
		case h.stage.defaultCovers(h.Name):
			return "", true
		}
	}
	return "", false
}

// markBorrowers marks the hosts below wildcards whose TLS has changed, and all hosts if the default certificate is for other names now.
// No index leads to them, because it would hold nearly every host.
func (st *Stage) markBorrowers() {
	in := &st.Inputs
	last := st.defaultCertificate
	if id := st.Options.Settings.DefaultCertificate; id != "" {
		st.defaultCertificate, _ = st.certs.Read(certs.KeyOf(id)) // a broken Secret is reported where it is served
	}
	all := !sameNames(last, st.defaultCertificate)
	if !all && len(in.DirtyWildcards) == 0 {
		return
	}
	visit := func(name model.HostName) {
		wildcard, _ := urlmatch.WildcardOf(name)
		if _, below := in.DirtyWildcards[wildcard]; below || all {
			in.DirtyHosts[name] = struct{}{}
		}
	}
	for name := range in.ByHost {
		visit(name)
	}
	for name := range in.ByAlias {
		visit(name)
	}
	in.DirtyWildcards = nil
}

func sameNames(a, b *certs.Certificate) bool {
	return a == b || a != nil && b != nil && a.Unnamed == b.Unnamed && slices.Equal(a.Names, b.Names)
}
