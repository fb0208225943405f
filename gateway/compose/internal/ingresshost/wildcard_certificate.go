package ingresshost

import (
	"slices"

	"headgate/gateway/compose/internal/certs"
	"headgate/gateway/compose/internal/urlmatch"
	"headgate/gateway/model"
	"headgate/gateway/snapshot"
)

// borrowCertificate finds a certificate for a host that no spec.tls entry covers. It returns the certificate ("" for the default
// certificate), and whether the host has TLS. As in ingress-nginx, the host gets TLS in two cases:
//   - The matching wildcard host has TLS. The host then borrows that certificate.
//   - One of the host's Ingresses has a spec.tls entry for some other hostname (AsksForTLS). The host then borrows the default certificate.
//
// Unlike in ingress-nginx, the borrowed certificate must be valid for the host.
func (ib *ingressBuild) borrowCertificate() (model.CertificateID, bool) {
	if id, found := ib.certificateOfWildcard(); found {
		ib.ingressesWithTLS.add(ib.entries[0]) // Act as if the oldest Ingress had turned TLS on.
		return id, true
	}
	for _, e := range ib.entries {
		if e.AsksForTLS() && ib.stage.defaultCertificateCovers(ib.key) {
			ib.ingressesWithTLS.add(e)
		}
	}
	return "", ib.ingressesWithTLS.isEnabled()
}

// Only the namespace of the host's oldest Ingress counts, so that other namespaces can neither choose its certificate nor redirect its
// clients to HTTPS.
func (ib *ingressBuild) certificateOfWildcard() (model.CertificateID, bool) {
	wildcard, found := urlmatch.WildcardOf(ib.Name)
	if !found || len(ib.entries) == 0 {
		return "", false
	}
	var secrets []snapshot.Key
	wantsDefault := false
	wildcardKey := wildcard.InClass(ib.key.Class)
	for _, wildcardIngress := range ib.Inputs.IngressesByHost[wildcardKey] {
		if wildcardIngress.Served.Meta.Namespace != ib.entries[0].Served.Meta.Namespace {
			continue
		}
		tlsEntry, ok := ib.findTLSSection(wildcardIngress.Served)
		if !ok {
			continue
		}
		if tlsEntry.section.Secret != "" {
			secrets = append(secrets, tlsEntry.secret())
		} else if wantsDefault = ib.stage.defaultCertificateCovers(ib.key); wantsDefault { // which an entry without secretName asks for
			break
		}
	}
	if choice := ib.chooseMostUsable(secrets, nil); choice.Rank != certs.Absent {
		return certs.ID(choice.Key), true
	}
	return "", wantsDefault
}

// All hosts are scanned, because an index of the possible borrowers would contain almost all of them anyway.
func (st *Stage) markHostsWithChangedSharedCertificate() {
	in := &st.Inputs
	// An Ingress class with its own IP addresses can have its own default certificate. All other classes share the one of the class "".
	defaultChanged := st.readDefaultCertificate("")
	for _, class := range st.Options.Settings.Classes {
		classChanged := st.readDefaultCertificate(class.Name)
		defaultChanged = defaultChanged || classChanged
	}
	if !defaultChanged && len(in.DirtyWildcards) == 0 {
		return
	}
	markIfAffected := func(key model.HostKey) {
		wildcard, _ := urlmatch.WildcardOf(key.Name)
		if _, wildcardChanged := in.DirtyWildcards[wildcard.InClass(key.Class)]; wildcardChanged || defaultChanged {
			in.DirtyHosts[key] = struct{}{}
		}
	}
	for key := range in.IngressesByHost {
		markIfAffected(key)
	}
	for key := range in.AliasClaimsByHost {
		markIfAffected(key)
	}
	in.DirtyWildcards = nil
}

func (st *Stage) readDefaultCertificate(class model.ClassName) (changed bool) {
	id := st.Options.Settings.DefaultCertificateOf(class)
	if id == "" {
		return false
	}
	previous := st.defaultCertificates[class]
	st.defaultCertificates[class], _ = st.certs.Read(certs.KeyOf(id)) // The certs stage reports an invalid Secret.
	return !sameNames(previous, st.defaultCertificates[class])
}

func sameNames(a, b *certs.Certificate) bool {
	if a == b {
		return true
	}
	if a == nil || b == nil {
		return false
	}
	return a.IPOnly == b.IPOnly && slices.Equal(a.Names, b.Names)
}
