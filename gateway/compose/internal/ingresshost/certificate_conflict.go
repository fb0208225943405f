package ingresshost

import (
	"fmt"
	"slices"

	"headgate/gateway/compose/internal/certs"
	"headgate/gateway/problem"
	"headgate/gateway/snapshot"
)

// findTLSCandidates returns the sections that could give the host its certificate, with those of the oldest Ingress first.
func (ib *ingressBuild) findTLSCandidates() []tlsCandidate {
	var candidates []tlsCandidate
	for _, e := range ib.entries {
		first, ok := ib.findTLSSection(e.Served)
		if !ok {
			continue
		}
		ib.ingressesWithTLS.add(e)
		candidates = append(candidates, first)
		secrets := []string{"", first.section.Secret}
		for section := range e.Served.IngressTLS.AllTLSForHost(ib.Name) {
			if len(secrets) < maxSectionsTried && !slices.Contains(secrets, section.Secret) {
				secrets = append(secrets, section.Secret)
				candidates = append(candidates, tlsCandidate{ingress: e.Served, section: section, appliesExplicitly: true})
			}
		}
	}
	return candidates
}

// settleTLSConflict returns the candidate whose certificate the host gets, and warns the others. The oldest candidate decides the
// namespace, so that no other one can take a hostname over while a Secret is broken. Within it, age only breaks ties.
func (ib *ingressBuild) settleTLSConflict(candidates []tlsCandidate) tlsCandidate {
	oldest := candidates[0]
	if !slices.ContainsFunc(candidates, func(c tlsCandidate) bool { return c.secret() != oldest.secret() }) {
		return oldest
	}
	winnerAt, isUsable := 0, true
	// An entry without a Secret may stand for the default certificate or one from ACME, which chooseCertificate compares.
	if oldest.section.Secret != "" || !ib.Options.ACME.On && !ib.stage.defaultCertificateCovers(ib.key) {
		var secrets []snapshot.Key
		for _, c := range candidates {
			if c.section.Secret != "" && c.ingress.Meta.Namespace == oldest.ingress.Meta.Namespace {
				secrets = append(secrets, c.secret())
			}
		}
		choice := ib.chooseMostUsable(secrets, nil)
		if isUsable = choice.Rank >= certs.Expiring; isUsable {
			winnerAt = slices.IndexFunc(candidates, func(c tlsCandidate) bool { return c.secret() == choice.Key })
		}
	}
	winner := candidates[winnerAt]
	for i, c := range candidates {
		isSameNamespace := c.ingress.Meta.Namespace == winner.ingress.Meta.Namespace
		switch {
		case !c.appliesExplicitly || c.secret() == winner.secret():
		case i < winnerAt && isSameNamespace:
			ib.warnOfReplacedSecret(c, winner)
		default:
			ib.warnOfLostConflict(c, winner, describeConflict(winnerAt > 0, isUsable))
		}
	}
	return winner
}

func describeConflict(hasReplacedOlder, isUsable bool) string {
	switch {
	case !isUsable:
		return "the oldest that names it, but its certificate is not usable; repair or remove that entry"
	case hasReplacedOlder:
		return "the oldest with a usable certificate; use its Secret too, or remove the host here"
	}
	return "the oldest that names it; use its Secret too, or remove the host here"
}

func (ib *ingressBuild) warnOfLostConflict(c, winner tlsCandidate, conflict string) {
	fields := c.ingress.Object.TLSFields
	message := fmt.Sprintf("TLS of host %q is configured by %s, %s", ib.Name, winner.ingress.Key(), conflict)
	if c.ingress == winner.ingress { // Unlike a Gateway's listener, a host of an Ingress has one certificate.
		message = fmt.Sprintf("this Secret is not used for host %q, because %s lists the host first; "+
			"remove the host here, or use a Gateway to offer both an ECDSA and an RSA certificate", ib.Name, fields(winner.section.Index).Whole)
	}
	ib.Problems = append(ib.Problems, c.ingress.Warning(fields(c.section.Index).Whole, problem.HostConflict, message))
}

func (ib *ingressBuild) warnOfReplacedSecret(c, winner tlsCandidate) {
	if c.section.Secret == "" {
		return
	}
	key, field := c.secret(), c.ingress.Object.TLSFields(c.section.Index).Secret
	warning := func(reason problem.Reason, fault string) problem.Problem {
		return c.ingress.Warning(field, reason, fmt.Sprintf(
			"%s, so host %q is served with Secret %s; name that one here too, or remove the host here", fault, ib.Name, winner.secret()))
	}
	switch cert, err := ib.readCertificate(key); {
	case cert == nil && err == nil:
		ib.Problems = append(ib.Problems, warning(problem.SecretNotFound, "there is no Secret "+problem.SecretName(key)).WaitsFor("Secret", key))
	case cert == nil:
		fault := fmt.Sprintf("Secret %s cannot be used (%v)", key, err)
		ib.Problems = append(ib.Problems, warning(problem.InvalidCertificate, fault).AboutSecret(key))
	case !cert.Covers(ib.Name):
		fault := fmt.Sprintf("the certificate in Secret %s is made for %s", key, cert.FormatNames())
		ib.Problems = append(ib.Problems, warning(problem.CertificateMismatch, fault))
	default:
		user := certs.User{Object: problem.ObjectOf(c.ingress.Kind, c.ingress.Meta), Field: field}
		ib.Problems = append(ib.Problems, ib.stage.certs.ReplacementWarnings(user, key)...)
	}
}
