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
func (ib *ingressBuild) chooseCertificate() (model.CertificateID, bool) {
	// configuredCertificate appends its warnings to ib.Problems, and each Secret that it reads to ib.SeenSecrets. Remember the lengths of both
	// lists, to see afterwards which warnings are new, and whether it has read a Secret.
	firstNewProblem := len(ib.Problems)
	secretsBefore := len(ib.SeenSecrets)
	configured, hasTLS := ib.configuredCertificate() // configured names the host's Secret, or is "" for the default certificate
	// ib.entries lists the host's Ingresses, oldest first.
	if len(ib.entries) == 0 {
		return configured, hasTLS
	}
	// The administrator can turn ACME on by default, without any annotation. That default applies only if the host has no other source of a
	// certificate: no Secret has been read for it, and the default certificate is not valid for it.
	hasReadSecret := len(ib.SeenSecrets) != secretsBefore
	lacksCertificateSource := !hasReadSecret && !ib.stage.defaultCertificateCovers(ib.key)
	acmeRequester := ib.findACMERequester(lacksCertificateSource) // the Ingress that requests an ACME certificate, or nil
	// Stored ACME certificates are candidates even if no Ingress requests one, unless the oldest Ingress has opted out of ACME.
	var acmeKeys []snapshot.Key
	if acmeRequester != nil || ib.entries[0].Served.IngressTLS.ACME != claim.ACMERefused {
		acmeKeys = ib.Options.ACME.StoredFor(ib.Name) // A key is the namespace and name under which a certificate is stored.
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

	// Keep the result of configuredCertificate in two cases: no candidate has a certificate for the host, or the default certificate has won.
	// If the host has no Secret, any winner that does not come from ACME is the default certificate.
	choseDefault := configured == "" && !choice.IsFromACME()
	if choice.Rank == certs.Absent || choseDefault {
		return configured, hasTLS
	}
	chosen := certs.ID(choice.Key)
	if acmeRequester != nil {
		return chosen, true
	}

	// The host's Secret may have lost, for example because its certificate has expired. Tell the user why.
	if configured != "" && chosen != configured {
		ib.Problems = append(ib.Problems, ib.stage.certs.ReplacementWarnings(certs.KeyOf(configured))...)
	}
	// This host has not requested ACME, so if it uses an ACME certificate, warn that nothing renews that certificate. The exception is a
	// wildcard certificate that the administrator has ordered in headgate.yaml, which is meant for all hosts that name no Secret.
	namesSecret := configured != "" || hadSecretWarning // configured is also "" if the Secret is missing, or is for another host.
	isAdministratorsWildcard := ib.Options.ACME.On && slices.Contains(ib.Options.ACME.Wildcards, choice.Key.Name)
	isMeantForHost := isAdministratorsWildcard && !namesSecret
	if choice.IsFromACME() && !isMeantForHost {
		ib.warnNotRenewed(choice)
	}
	return chosen, true
}

// chooseWithoutACMERequest chooses the certificate of a host that has not requested ACME. Such a host gets an ACME certificate only if
// clients would accept that certificate.
func (ib *ingressBuild) chooseWithoutACMERequest(configuredKeys, acmeKeys []snapshot.Key) certs.Choice {
	choice := ib.chooseMostUsable(configuredKeys, acmeKeys)
	clientsRejectIt := choice.Rank < certs.Expiring // The lower ranks include expired certificates and those of a staging CA.
	if choice.IsFromACME() && clientsRejectIt {
		return ib.chooseMostUsable(configuredKeys, nil)
	}
	return choice
}

// dropSecretWarningsSolvedByACME removes the warnings about the host's Secret that ACME makes irrelevant, and reports whether there were
// any. It looks at ib.Problems from the index firstNewProblem on. A missing Secret is fine once an ACME certificate is ordered or chosen.
// An unusable Secret is fine only once an ACME certificate is chosen.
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
			// The Secret is broken, and the daemon has never seen a certificate in it. The proxy may still have one from before the daemon started.
			// So do not offer the default certificate, which would replace that one. If the proxy has none, it falls back to the default certificate
			// by itself.
			return keys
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
