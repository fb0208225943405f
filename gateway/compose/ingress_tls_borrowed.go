package compose

import (
	"slices"
	"strings"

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
		if e.asksForTLS() && h.defaultCovers(h.name) {
			h.tls.add(e)
		}
	}
	return "", h.tls.any()
}

// certificateOfWildcard looks only at the namespace of the host's oldest object: nobody else may choose its certificate, or have its
// clients redirected.
func (h *ingressBuild) certificateOfWildcard() (model.CertificateID, bool) {
	wildcard, found := wildcardOf(h.name)
	if !found || len(h.entries) == 0 {
		return "", false
	}
	for _, e := range h.inputs.byHost[wildcard] {
		if e.served.Meta.Namespace != h.entries[0].served.Meta.Namespace {
			continue
		}
		c, ok := h.tlsClaimOf(e.served)
		switch {
		case !ok:
		case c.section.Secret != "":
			// Of a Secret that broke while the daemon was down, only the proxy has the last good certificate.
			if cert, err := h.lookUp(c.secret()); cert == nil && err != nil || h.fits(c) {
				return certificateID(c.secret()), true
			}
		case h.defaultCovers(h.name):
			return "", true
		}
	}
	return "", false
}

func (e *entry) asksForTLS() bool { return len(e.served.Listener.TLS)+len(e.served.Listener.Spare) > 0 }

// wildcardOf gives the wildcard that stands for a name, unless that is one itself.
func wildcardOf(name model.HostName) (model.HostName, bool) {
	_, parent, found := strings.Cut(string(name), ".")
	return model.HostName("*." + parent), found && !name.Wildcard()
}

// noteLender is called for each host that an object enters or leaves.
func (in *inputs) noteLender(e *entry, name model.HostName) {
	if name.Wildcard() && e.asksForTLS() {
		store(&in.dirtyWildcards, name, struct{}{})
	}
}

// markBorrowers marks the hosts below wildcards whose TLS has changed, and all hosts if the default certificate is for other names now.
// No index leads to them, because it would hold nearly every host.
func (b *Builder) markBorrowers() {
	in, last := &b.inputs, b.defaultCertificate
	if id := b.options.Settings.DefaultCertificate; id != "" {
		b.defaultCertificate, _ = b.readSecret(keyOfCertificate(id)) // a broken Secret is reported where it is served
	}
	all := !sameNames(last, b.defaultCertificate)
	if !all && len(in.dirtyWildcards) == 0 {
		return
	}
	visit := func(name model.HostName) {
		wildcard, _ := wildcardOf(name)
		if _, below := in.dirtyWildcards[wildcard]; below || all {
			in.dirtyHosts[name] = struct{}{}
		}
	}
	for name := range in.byHost {
		visit(name)
	}
	for name := range in.byAlias {
		visit(name)
	}
	in.dirtyWildcards = nil
}

func sameNames(a, b *certificate) bool {
	return a == b || a != nil && b != nil && a.unnamed == b.unnamed && slices.Equal(a.names, b.names)
}
