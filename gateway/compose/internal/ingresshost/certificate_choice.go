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
// There are two groups of candidates. The configured certificates are the host's Secret and the default certificate. The stored
// certificates are those that headgate has obtained through ACME. A host that requests ACME prefers the stored certificates, and any
// other host prefers the configured ones. The preference only breaks ties between candidates of the same Rank. From worst to best, the
// ranks are: absent, expired, from a staging CA, unknown, about to expire (Expiring), and then valid. For example, a host that requests
// ACME falls back to its Secret when the ACME certificate has expired.
//
// ib builds one virtual host. ib.entries lists the host's Ingresses, oldest first, and Served is the version of each that is in use.
func (ib *ingressBuild) chooseCertificate() (model.CertificateID, bool) {
	// configuredCertificate appends to both lists. Their lengths from before show later which entries it has added.
	problemsBefore := len(ib.Problems)
	secretsBefore := len(ib.SeenSecrets)
	configured, hasTLS := ib.configuredCertificate()
	if len(ib.entries) == 0 {
		return configured, hasTLS
	}
	// The host has no certificate source if it references no Secret and the default certificate does not cover it.
	unconfigured := len(ib.SeenSecrets) == secretsBefore && !ib.stage.defaultCovers(ib.key)
	acmeRequester := ib.findACMERequester(unconfigured) // the Ingress that requests an ACME certificate, or nil
	// Stored certificates are candidates unless the host's oldest Ingress has opted out of ACME.
	var stored []snapshot.Key
	if acmeRequester != nil || ib.entries[0].Served.Listener.ACME != claim.ACMERefused {
		stored = ib.Options.ACME.StoredFor(ib.Name)
	}
	configuredKeys := ib.configuredCandidates(configured)

	var choice certs.Choice
	if acmeRequester != nil {
		ib.orderCertificate(acmeRequester)
		choice = ib.choose(stored, configuredKeys)
		// Once ACME has issued a certificate, the requesting Ingress counts as if it listed the host in spec.tls.
		if choice.SawACMECertificate {
			ib.tls.add(acmeRequester)
			hasTLS = true
		}
	} else {
		choice = ib.choose(configuredKeys, stored)
		// A host that has not requested ACME gets a stored certificate only if clients accept it.
		clientsRejectIt := choice.Rank < certs.Expiring
		if choice.IsFromACME() && clientsRejectIt {
			choice = ib.choose(configuredKeys, nil)
		}
	}

	// Remove the warnings that ACME makes obsolete. A missing Secret is fine once a certificate is ordered or a stored one is chosen. An
	// unusable Secret is fine only if a stored certificate is chosen.
	superseded := func(p problem.Problem) bool {
		if p.Reason == problem.SecretNotFound {
			return ib.acmeOrder != nil || choice.IsFromACME()
		}
		secretUnusable := p.Reason == problem.CertificateMismatch || p.Reason == problem.InvalidCertificate
		return secretUnusable && choice.IsFromACME()
	}
	newWarnings := ib.Problems[problemsBefore:]
	keptWarnings := slices.DeleteFunc(newWarnings, superseded) // edits ib.Problems in place
	ib.Problems = ib.Problems[:problemsBefore+len(keptWarnings)]
	// The host references a Secret if it has a configured certificate, or if a warning about its Secret was just removed.
	referencesSecret := len(keptWarnings) < len(newWarnings) || configured != ""

	// The configured result stands if no candidate fits, or if the choice is the default certificate that the host would get anyway.
	choseDefault := configured == "" && !choice.IsFromACME()
	if choice.Rank == certs.Absent || choseDefault {
		return configured, hasTLS
	}
	// If another certificate has beaten the host's own Secret, tell the user why, for example because it has expired.
	if acmeRequester == nil && configured != "" && certs.ID(choice.Key) != configured {
		ib.Problems = append(ib.Problems, ib.stage.certs.ReplacementWarnings(certs.KeyOf(configured))...)
	}
	// A stored certificate is not renewed for a host that has not requested ACME, so warn about it. The exception is a host without a
	// Secret that uses a wildcard from the ACME configuration, which is meant for all hosts that it covers.
	listedWildcard := ib.Options.ACME.On && slices.Contains(ib.Options.ACME.Wildcards, choice.Key.Name)
	reliesOnListedWildcard := listedWildcard && !referencesSecret
	if acmeRequester == nil && choice.IsFromACME() && !reliesOnListedWildcard {
		ib.warnNotRenewed(choice)
	}
	return certs.ID(choice.Key), true
}

// warnNotRenewed warns the host's oldest Ingress that it depends on a stored certificate that is no longer renewed.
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
	if ib.stage.defaultCovers(ib.key) {
		keys = append(keys, certs.KeyOf(ib.Options.Settings.DefaultCertificateOf(ib.key.Class)))
	}
	return keys
}

// choose picks the best certificate, and records that the host depends on the Secrets that were read. preferred wins a tie.
func (ib *ingressBuild) choose(preferred, others []snapshot.Key) certs.Choice {
	choice := ib.stage.certs.Choose(ib.Name, slices.Concat(preferred, others))
	ib.SeenSecrets = append(ib.SeenSecrets, choice.Seen...)
	return choice
}
