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

// A "section" is one element of an Ingress's spec.tls list.

// maxSectionsTried limits how many sections have their certificate compared with the hostname, which happens if no section lists the host.
// Without a limit, one Ingress with thousands of hosts and sections could take seconds to build.
const maxSectionsTried = 64

type tlsCandidate struct {
	ingress *versions.Version
	section *claim.TLS
	// appliesExplicitly is true if the section lists the hostname, or lists no hosts and so applies to all. It is false if the section only
	// happens to fit, through the names in its certificate or through a wildcard.
	appliesExplicitly bool
}

// An empty ID means the default certificate.
func (ib *ingressBuild) configuredCertificate() (model.CertificateID, certs.User, bool) {
	if ib.Name == model.AnyHost {
		ib.warnOfCatchAllSecrets()
		return "", certs.User{}, false // No certificate is valid for every hostname.
	}
	candidates := ib.findTLSCandidates()
	if len(candidates) == 0 {
		id, hasTLS := ib.borrowCertificate()
		if id == "" || len(ib.entries) == 0 {
			return id, certs.User{}, hasTLS
		}
		borrower := ib.entries[0].Served
		return id, certs.User{Object: problem.ObjectOf(borrower.Kind, borrower.Meta), Field: borrower.Object.RulesField()}, hasTLS
	}
	winner := ib.settleTLSConflict(candidates)
	oldest := ib.entries[0] // This is not the winner if the oldest Ingress has no usable section for the host.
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

// One namespace must not replace a certificate that works for another namespace.
func (ib *ingressBuild) mustKeepDefaultCertificate(oldest *core.Entry, c tlsCandidate) bool {
	defaultID := ib.Options.Settings.DefaultCertificateOf(ib.key.Class)
	wouldReplaceDefault := defaultID != "" && defaultID != certs.ID(c.secret())
	sameNamespace := oldest.Parsed.Meta.Namespace == c.ingress.Meta.Namespace
	if !wouldReplaceDefault || sameNamespace {
		return false
	}
	return ib.stage.defaultCertificateCovers(ib.key)
}

func (st *Stage) defaultCertificateCovers(key model.HostKey) bool {
	certificate := st.defaultCertificates[key.Class]
	return certificate != nil && certificate.Covers(key.Name)
}

// defaultEnablesHSTS reports whether a host gets Strict-Transport-Security because the default certificate is valid for it. The
// catch-all host gets the header too, although its hostnames are unknown. That is safe, because clients ignore the header if the
// certificate is not valid (RFC 6797 section 8.1).
func (st *Stage) defaultEnablesHSTS(host *model.Host) bool {
	if host.Certificate != "" {
		return false
	}
	if st.defaultCertificateCovers(host.Key()) {
		return true
	}
	return host.Name == model.AnyHost && st.defaultCertificates[host.Class] != nil
}

// Only the administrator may choose the certificate for clients that send no server name, or an unknown one.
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

func (ib *ingressBuild) hasCertificateForHost(c tlsCandidate) bool {
	if c.section.Secret == "" {
		return false
	}
	cert, _ := ib.readCertificate(c.secret())
	return cert != nil && cert.Covers(ib.Name)
}

func (ib *ingressBuild) certificateOf(c tlsCandidate) model.CertificateID {
	if c.section.Secret == "" {
		return ""
	}
	field := c.ingress.Object.TLSFields(c.section.Index).Secret
	key := c.secret()
	cert, err := ib.readCertificate(key)
	switch {
	case cert == nil && err == nil:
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
			"Secret %s cannot be used: %v; its last good certificate is served, or the default one if there is none", key, err)).AboutSecret(key))
	}
	return certs.ID(key)
}

// readCertificate reads a Secret, and records that the host depends on it. Both results are nil if the Secret does not exist. If it is
// invalid, the error comes with the last good certificate, if there is one.
func (ib *ingressBuild) readCertificate(key snapshot.Key) (*certs.Certificate, error) {
	ib.SeenSecrets = append(ib.SeenSecrets, key)
	return ib.stage.certs.Read(key)
}
