package model

import (
	"cmp"
	"slices"
	"strings"

	"headgate/gateway/pki"
)

// TLSDependencyKind says what a TLSDependency is used for.
type TLSDependencyKind string

// The kinds appear in the status and in metrics.
const (
	ClientCA                 TLSDependencyKind = "client-ca"
	RevocationList           TLSDependencyKind = "revocation-list"
	BackendCA                TLSDependencyKind = "backend-ca"
	BackendClientCertificate TLSDependencyKind = "backend-client-certificate"
	IntermediateCA           TLSDependencyKind = "intermediate"
)

// TLSDependency is something besides the served leaf certificate that a route needs for TLS, and that expires.
type TLSDependency struct {
	Kind TLSDependencyKind
	// Object holds it, as in "ConfigMap shop/clients".
	Object string
	pki.Validity
}

// OrLaterCA returns the CA that expires later. Bundles that are used together are one bundle, so only their last CA counts.
func (d TLSDependency) OrLaterCA(other TLSDependency) TLSDependency {
	if other.NotAfter.After(d.NotAfter) {
		return other
	}
	return d
}

func (d TLSDependency) compare(other TLSDependency) int {
	return cmp.Or(d.NotAfter.Compare(other.NotAfter), strings.Compare(d.Object, other.Object), cmp.Compare(d.Kind, other.Kind),
		strings.Compare(d.Subject, other.Subject))
}

// TLSDependencies lists each dependency once, with the earliest expiry first. A chain may end with a cross-signed copy of a root that
// clients trust themselves, and then do not need. isPublicRoot recognizes such a root by its subject in DER.
func (m *Model) TLSDependencies(isPublicRoot func(subject []byte) bool) []TLSDependency {
	var all []TLSDependency
	for _, d := range m.RouteTLSDependencies {
		all = append(all, *d)
	}
	if m.Gateways != nil {
		for _, l := range m.Gateways.Listeners {
			if l.Clients != nil {
				all = append(all, l.Clients.LastCA)
			}
		}
	}
	for _, s := range m.Streams {
		for _, b := range s.Backends {
			if b.TLS != nil {
				all = append(all, b.TLS.Dependencies...)
			}
		}
	}
	for _, c := range m.Certificates {
		for _, ca := range c.Intermediates {
			if isPublicRoot(ca.RawSubject) {
				break
			}
			if ca.NotAfter.Before(c.NotAfter) {
				all = append(all, TLSDependency{Kind: IntermediateCA, Object: "Secret " + string(c.ID), Validity: ca.Validity})
			}
		}
	}
	slices.SortFunc(all, TLSDependency.compare)
	return slices.CompactFunc(all, func(a, b TLSDependency) bool { return a.compare(b) == 0 })
}
