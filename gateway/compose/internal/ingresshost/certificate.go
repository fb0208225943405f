package ingresshost

import (
	"fmt"

	"headgate/gateway/claim"
	"headgate/gateway/compose/internal/certs"
	"headgate/gateway/compose/internal/core"
	"headgate/gateway/compose/internal/urlmatch"
	"headgate/gateway/compose/internal/versions"
	"headgate/gateway/model"
	"headgate/gateway/problem"
	"headgate/gateway/snapshot"
)

// This file chooses the certificate of one virtual host. For example, if two Ingresses name different Secrets for shop.example.com,
// the Secret of the older Ingress is used, and the newer Ingress gets a warning.
//
// A "section" is one element of an Ingress's spec.tls list. The parsed sections are in IngressTLS.TLS. The "default certificate" is the
// one that the administrator has configured for hosts without a certificate of their own.

// maxSectionsTried limits how many sections have their certificate compared with the hostname, which happens if no section lists the host.
// Without a limit, one Ingress with thousands of hosts and sections could take seconds to build.
const maxSectionsTried = 64

// tlsCandidate is the section of one Ingress that applies to the host.
type tlsCandidate struct {
	ingress *versions.Version
	section *claim.TLS
	// appliesExplicitly is true if the section lists the hostname, or lists no hosts and so applies to all. It is false if the section only
	// happens to fit, through the names in its certificate or through a wildcard.
	appliesExplicitly bool
}

// configuredCertificate returns the certificate of the oldest Ingress that configures TLS for the host, and whether there is such an
// Ingress. An empty ID means the default certificate.
func (ib *ingressBuild) configuredCertificate() (model.CertificateID, certs.User, bool) {
	if ib.Name == model.AnyHost { // the catch-all host, which serves the rules without a hostname
		ib.warnOfCatchAllSecrets()
		return "", certs.User{}, false // No certificate is valid for every hostname.
	}
	// ib.entries holds the host's Ingresses, oldest first, so the first one with a matching section wins. The loop still visits the rest, for
	// two reasons:
	//   - It collects all Ingresses with TLS in ib.ingressesWithTLS, which later decides about HTTPS redirects and HSTS.
	//   - It warns each younger Ingress that explicitly asks for another Secret for this host.
	var winner tlsCandidate
	for _, e := range ib.entries {
		c, ok := ib.findTLSSection(e.Served) // Served is the version of the Ingress that is in effect.
		if !ok {
			continue
		}
		ib.ingressesWithTLS.add(e)
		switch {
		case winner.ingress == nil:
			winner = c
		case c.appliesExplicitly && c.secret() != winner.secret():
			sectionField := c.ingress.Object.TLSFields(c.section.Index).Whole // a field path, such as "spec.tls[0]"
			ib.Problems = append(ib.Problems, c.ingress.Warning(sectionField, problem.HostConflict, fmt.Sprintf(
				"TLS of host %q is configured by %s, the oldest that names it; use its Secret too, or remove the host here",
				ib.Name, winner.ingress.Key())))
		}
	}
	if winner.ingress == nil {
		id, hasTLS := ib.borrowCertificate() // No Ingress configures TLS for the host, but a wildcard's certificate or the default one may fit.
		if id == "" || len(ib.entries) == 0 {
			return id, certs.User{}, hasTLS
		}
		borrower := ib.entries[0].Served
		return id, certs.User{Object: problem.ObjectOf(borrower.Kind, borrower.Meta), Field: borrower.Object.RulesField()}, hasTLS
	}
	oldest := ib.entries[0] // This is not the winner if the oldest Ingress has no section for the host.
	if winner.section.Secret != "" && ib.mustKeepDefaultCertificate(oldest, winner) {
		ib.Problems = append(ib.Problems, winner.ingress.Warning(winner.ingress.Object.TLSFields(winner.section.Index).Whole,
			problem.HostConflict, fmt.Sprintf(
				"%s is older and serves host %q with the default certificate, which is valid for it, so Secret %s is not used; "+
					"remove the name of the Secret here",
				oldest.Served.Key(), ib.Name, winner.secret())))
		return "", certs.User{}, true
	}
	user := certs.User{
		Object: problem.ObjectOf(winner.ingress.Kind, winner.ingress.Meta), Field: winner.ingress.Object.TLSFields(winner.section.Index).Secret,
	}
	return ib.certificateOf(winner), user, true
}

// mustKeepDefaultCertificate reports whether the Secret of c must be ignored. One namespace must not replace a certificate that works for
// another namespace.
//
// For example, the oldest Ingress, shop/web, has no spec.tls, and the default certificate is valid for its host. The newer Ingress blog/web
// names a Secret for the same host. That Secret is ignored.
func (ib *ingressBuild) mustKeepDefaultCertificate(oldest *core.Entry, c tlsCandidate) bool {
	defaultID := ib.Options.Settings.DefaultCertificateOf(ib.key.Class)
	wouldReplaceDefault := defaultID != "" && defaultID != certs.ID(c.secret())
	sameNamespace := oldest.Parsed.Meta.Namespace == c.ingress.Meta.Namespace
	if !wouldReplaceDefault || sameNamespace {
		return false
	}
	return ib.stage.defaultCertificateCovers(ib.key)
}

// defaultCertificateCovers reports whether the default certificate of the host's Ingress class is valid for the hostname.
func (st *Stage) defaultCertificateCovers(key model.HostKey) bool {
	certificate := st.defaultCertificates[key.Class]
	return certificate != nil && certificate.Covers(key.Name)
}

// defaultEnablesHSTS reports whether a host gets Strict-Transport-Security because the default certificate is valid for it. The
// catch-all host gets the header too, although its hostnames are unknown. That is safe, because clients ignore the header if the
// certificate is not valid (RFC 6797 section 8.1).
func (st *Stage) defaultEnablesHSTS(host *model.Host) bool {
	if host.Certificate != "" { // The host does not use the default certificate.
		return false
	}
	if st.defaultCertificateCovers(host.Key()) {
		return true
	}
	return host.Name == model.AnyHost && st.defaultCertificates[host.Class] != nil
}

// warnOfCatchAllSecrets warns the Ingresses that try to set a certificate for a rule without a hostname. Only the administrator may
// choose the certificate for clients that send no server name, or an unknown one.
func (ib *ingressBuild) warnOfCatchAllSecrets() {
	for _, e := range ib.entries {
		for i := range e.Served.IngressTLS.TLS {
			section := &e.Served.IngressTLS.TLS[i]
			if len(section.Hosts) > 0 || section.Secret == "" {
				continue
			}
			ib.Problems = append(ib.Problems, e.Served.Warning(e.Served.Object.TLSFields(section.Index).Whole, problem.TLSHostUnused, fmt.Sprintf(
				"the entry names no host: for the rule without a host, clients get the default certificate, not that in Secret %[1]s/%[2]s; "+
					"write the names into hosts here and into the rules, or make it the default one (defaultCertificate: %[1]s/%[2]s in headgate.yaml)",
				e.Parsed.Meta.Namespace, section.Secret)))
		}
	}
}

func (c tlsCandidate) secret() snapshot.Key {
	if c.section.Secret == "" {
		return snapshot.Key{}
	}
	return snapshot.Key{Namespace: c.ingress.Meta.Namespace, Name: c.section.Secret}
}

// findTLSSection returns the section that applies to the host. In order of preference, that is:
//  1. A section that lists the host.
//  2. A section whose certificate is valid for the host, as in ingress-nginx.
//  3. A section without hosts.
//  4. A section that lists a matching wildcard.
func (ib *ingressBuild) findTLSSection(ingress *versions.Version) (tlsCandidate, bool) {
	if section := ingress.IngressTLS.TLSForHost(ib.Name); section != nil {
		return tlsCandidate{ingress: ingress, section: section, appliesExplicitly: true}, true
	}
	for i := range min(len(ingress.IngressTLS.TLS), maxSectionsTried) {
		section := &ingress.IngressTLS.TLS[i]
		c := tlsCandidate{ingress: ingress, section: section, appliesExplicitly: len(section.Hosts) == 0}
		if ib.hasCertificateForHost(c) {
			return c, true
		}
	}
	// UnmatchedTLS has the sections that name none of the hosts in the Ingress's rules. Their certificates may still be valid for this host.
	for i := range min(len(ingress.IngressTLS.UnmatchedTLS), maxSectionsTried) {
		c := tlsCandidate{ingress: ingress, section: &ingress.IngressTLS.UnmatchedTLS[i]}
		if ib.hasCertificateForHost(c) {
			return c, true
		}
	}
	for i := range ingress.IngressTLS.TLS {
		if len(ingress.IngressTLS.TLS[i].Hosts) == 0 {
			return tlsCandidate{ingress: ingress, section: &ingress.IngressTLS.TLS[i], appliesExplicitly: true}, true
		}
	}
	if wildcard, found := urlmatch.WildcardOf(ib.Name); found {
		if section := ingress.IngressTLS.TLSForHost(wildcard); section != nil {
			return tlsCandidate{ingress: ingress, section: section}, true
		}
	}
	return tlsCandidate{}, false
}

// hasCertificateForHost reports whether the Secret of a section has a certificate for the host.
func (ib *ingressBuild) hasCertificateForHost(c tlsCandidate) bool {
	if c.section.Secret == "" {
		return false
	}
	cert, _ := ib.readCertificate(c.secret())
	return cert != nil && cert.Covers(ib.Name)
}

// certificateOf returns the certificate of a section, or "" for the default certificate. It warns if the Secret cannot be used.
func (ib *ingressBuild) certificateOf(c tlsCandidate) model.CertificateID {
	if c.section.Secret == "" {
		return ""
	}
	field := c.ingress.Object.TLSFields(c.section.Index).Secret
	key := c.secret()
	cert, err := ib.readCertificate(key)
	switch {
	case cert == nil && err == nil: // The Secret does not exist.
		ib.Problems = append(ib.Problems, c.ingress.Warning(field, problem.SecretNotFound, fmt.Sprintf(
			"there is no Secret %s; host %q is served with the default certificate; create the Secret with type %s",
			problem.SecretName(key), ib.Name, core.TLSSecretType)).WaitsFor("Secret", key))
		return ""
	case cert != nil && !cert.Covers(ib.Name):
		ib.Problems = append(ib.Problems, c.ingress.Warning(field, problem.CertificateMismatch, fmt.Sprintf(
			"the certificate in Secret %s is made for %s, not for host %q, which is served with the default certificate; "+
				"write a certificate for the host",
			key, cert.FormatNames(), ib.Name)))
		return ""
	case err != nil: // The Secret is invalid. Return its ID anyway, because the proxy may still have its last good certificate.
		ib.Problems = append(ib.Problems, c.ingress.Warning(field, problem.InvalidCertificate, fmt.Sprintf(
			"Secret %s cannot be used: %v; its last good certificate is served, or the default one if there is none", key, err)))
	}
	return certs.ID(key)
}

// readCertificate reads a Secret, and records that the host depends on it. Both results are nil if the Secret does not exist. If it is
// invalid, the error comes with the last good certificate, if there is one.
func (ib *ingressBuild) readCertificate(key snapshot.Key) (*certs.Certificate, error) {
	ib.SeenSecrets = append(ib.SeenSecrets, key)
	return ib.stage.certs.Read(key)
}
