package ingresshost

import (
	"slices"

	"headgate/gateway/claim"
	"headgate/gateway/compose/internal/certs"
	"headgate/gateway/model"
	"headgate/gateway/problem"
	"headgate/gateway/snapshot"
)

// chooseCertificate returns the host's certificate ("" for the default certificate), and whether the host has TLS.
//
// There are two groups of candidates. The configured certificates are the host's Secret and the default certificate. The ACME
// certificates are those that headgate has obtained and stored itself. The most usable certificate wins: for example, a valid one beats
// an expired one. In a tie, a host that requests ACME prefers the ACME certificates, and any other host prefers the configured ones.
//
// ib builds one virtual host. ib.entries lists the host's Ingresses, oldest first, and Served is the version of each that is in use.
func (ib *ingressBuild) chooseCertificate() (model.CertificateID, bool) {
	// configuredCertificate appends its warnings and the Secrets that it reads to these lists.
	firstNewProblem := len(ib.Problems)
	secretsBefore := len(ib.SeenSecrets)
	configured, hasTLS := ib.configuredCertificate()
	if len(ib.entries) == 0 {
		return configured, hasTLS
	}
	hasReadSecret := len(ib.SeenSecrets) != secretsBefore
	lacksCertificateSource := !hasReadSecret && !ib.stage.defaultCertificateCovers(ib.key)
	acmeRequester := ib.findACMERequester(lacksCertificateSource) // the Ingress that requests an ACME certificate, or nil
	// ACME certificates are candidates unless the host's oldest Ingress has opted out of ACME.
	var acmeKeys []snapshot.Key
	if acmeRequester != nil || ib.entries[0].Served.IngressTLS.ACME != claim.ACMERefused {
		acmeKeys = ib.Options.ACME.StoredFor(ib.Name)
	}
	configuredKeys := ib.configuredCandidates(configured)

	var choice certs.Choice
	if acmeRequester != nil {
		ib.orderCertificate(acmeRequester)
		choice = ib.chooseMostUsable(acmeKeys, configuredKeys)
		// Once ACME has issued a certificate, the requesting Ingress counts as if it listed the host in spec.tls.
		if choice.SawACMECertificate {
			ib.ingressesWithTLS.add(acmeRequester)
			hasTLS = true
		}
	} else {
		choice = ib.chooseWithoutACMERequest(configuredKeys, acmeKeys)
	}
	hadSecretWarning := ib.dropSecretWarningsSolvedByACME(firstNewProblem, choice)

	// The configured result stands if no candidate fits, or if the choice is the default certificate that the host would get anyway.
	choseDefault := configured == "" && !choice.IsFromACME()
	if choice.Rank == certs.Absent || choseDefault {
		return configured, hasTLS
	}
	chosen := certs.ID(choice.Key)
	if acmeRequester != nil {
		return chosen, true
	}

	// If another certificate has beaten the host's own Secret, tell the user why, for example because the Secret's has expired.
	if configured != "" && chosen != configured {
		ib.Problems = append(ib.Problems, ib.stage.certs.ReplacementWarnings(certs.KeyOf(configured))...)
	}
	// This host has not requested ACME, so nothing renews an ACME certificate for it. The exception is a wildcard that the administrator
	// has ordered in headgate.yaml, which is meant for all hosts that name no Secret.
	namesSecret := configured != "" || hadSecretWarning
	isAdministratorsWildcard := ib.Options.ACME.On && slices.Contains(ib.Options.ACME.Wildcards, choice.Key.Name)
	isMeantForHost := isAdministratorsWildcard && !namesSecret
	if choice.IsFromACME() && !isMeantForHost {
		ib.warnNotRenewed(choice)
	}
	return chosen, true
}

// chooseWithoutACMERequest chooses for a host that has not requested ACME. It only gets an ACME certificate that clients accept.
func (ib *ingressBuild) chooseWithoutACMERequest(configuredKeys, acmeKeys []snapshot.Key) certs.Choice {
	choice := ib.chooseMostUsable(configuredKeys, acmeKeys)
	clientsRejectIt := choice.Rank < certs.Expiring // The lower ranks include expired certificates and those of a staging CA.
	if choice.IsFromACME() && clientsRejectIt {
		return ib.chooseMostUsable(configuredKeys, nil)
	}
	return choice
}

// dropSecretWarningsSolvedByACME removes the warnings about the host's Secret that no longer matter, and reports whether there were any.
// A missing Secret is fine once an ACME certificate is ordered or chosen. An unusable Secret is fine only once one is chosen.
func (ib *ingressBuild) dropSecretWarningsSolvedByACME(firstNewProblem int, choice certs.Choice) bool {
	isSolved := func(p problem.Problem) bool {
		if p.Reason == problem.SecretNotFound {
			return ib.acmeOrder != nil || choice.IsFromACME()
		}
		secretUnusable := p.Reason == problem.CertificateMismatch || p.Reason == problem.InvalidCertificate
		return secretUnusable && choice.IsFromACME()
	}
	newWarnings := ib.Problems[firstNewProblem:]
	keptWarnings := slices.DeleteFunc(newWarnings, isSolved) // edits ib.Problems in place
	ib.Problems = ib.Problems[:firstNewProblem+len(keptWarnings)]
	return len(keptWarnings) < len(newWarnings)
}

// warnNotRenewed warns the host's oldest Ingress that it depends on an ACME certificate that is no longer renewed.
func (ib *ingressBuild) warnNotRenewed(choice certs.Choice) {
	fix := `set the annotation to "true"`
	if !ib.Options.ACME.On {
		fix = "ask the administrator to set acme.email in headgate.yaml"
	}
	ib.Problems = append(ib.Problems, ib.entries[0].Served.Warning(claim.ACMEField, problem.CertificateNotRenewed,
		choice.NotRenewedWarning(ib.Name)+"; "+fix+", or give the host a Secret with a valid certificate"))
}

// configuredCandidates returns the host's Secret, followed by the default certificate if that is valid for the host.
func (ib *ingressBuild) configuredCandidates(configured model.CertificateID) []snapshot.Key {
	var keys []snapshot.Key
	if configured != "" {
		keys = append(keys, certs.KeyOf(configured))
		if ib.stage.certs.LastGoodCertificate(keys[0]) == nil {
			return keys // the Secret is broken; the proxy keeps its last good certificate, or falls back to the default one by itself
		}
	}
	if ib.stage.defaultCertificateCovers(ib.key) {
		keys = append(keys, certs.KeyOf(ib.Options.Settings.DefaultCertificateOf(ib.key.Class)))
	}
	return keys
}

// chooseMostUsable picks the best certificate, and records that the host depends on the Secrets that were read. preferred wins a tie.
func (ib *ingressBuild) chooseMostUsable(preferred, others []snapshot.Key) certs.Choice {
	choice := ib.stage.certs.Choose(ib.Name, slices.Concat(preferred, others))
	ib.SeenSecrets = append(ib.SeenSecrets, choice.ExaminedCandidates...)
	return choice
}
