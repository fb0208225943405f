package gatewayapi

import (
	"slices"
	"strings"

	gatewayv1 "sigs.k8s.io/gateway-api/apis/v1"

	"headgate/gateway/claim"
	"headgate/gateway/model"
	"headgate/gateway/problem"
	"headgate/gateway/snapshot"
)

// This file decides which certificates a Gateway listener gets from an ACME CA, such as Let's Encrypt. For example, with ACME turned on,
// an HTTPS listener for *.shop.test without certificateRefs can get a certificate for the hostname of each route, such as a.shop.test.
//
// In these functions, l.spec is the listener as the user wrote it, and l.translated is the result. The claim c is the translation of the
// listener's Gateway or ListenerSet, and collects its problems. objects looks up other objects. After a call of its method dependOn, the
// Gateway is translated again whenever the named object changes.

// useACME sets up automatic certificates for a listener that terminates TLS. It returns true if ACME can take the place of the listener's
// Secrets. If the listener has not asked for ACME, by annotation or by default, the result is false even if it keeps stored certificates:
// they are only a fallback, so the caller must still resolve its certificateRefs.
//
// A listener with a fixed host name gets a certificate for that name. A listener with a wildcard or without a host name can get one for
// each host name of its routes. Certificates that were issued earlier are "stored", and useACME adds the matching ones to the listener.
//
// preference says whether the Gateway's annotation asks for ACME (ACMEWanted), opts out (ACMERefused), or is absent (ACMEUnset).
func (l *listener) useACME(objects *lookup, c *claim.Claim, preference claim.ACMEPreference) bool {
	if preference == claim.ACMERefused {
		return false
	}
	acme := objects.index.acme // the ACME settings of headgate.yaml
	isRequested := preference == claim.ACMEWanted
	hasNoSecrets := l.spec.TLS == nil || len(l.spec.TLS.CertificateRefs) == 0
	ordersByDefault := preference == claim.ACMEUnset && hasNoSecrets && acme.On // acme.On: headgate.yaml has turned ACME on
	if !isRequested && !ordersByDefault {
		// The listener orders nothing, but it may have done so earlier, for example before its annotation was removed. Let it keep
		// those certificates, so that the change does not break TLS at once.
		l.fallBackToStoredCertificates(objects)
		return false
	}

	// With the annotation, every host name gets a certificate. Without it, a name gets one only if headgate.yaml lists its namespace or its
	// domain. The routes' names are not known yet, so OrdersOnlyListedNames tells a later stage to check that.
	if l.servesManyNames() {
		l.translated.HasCertificatePerRoute = true
		l.translated.OrdersOnlyListedNames = !isRequested
	}
	// Order a certificate for the listener's own name. AppliesByDefault checks whether headgate.yaml lists the namespace or the domain.
	if isRequested || acme.AppliesByDefault(c.Meta.Namespace, l.host) {
		name, whyNotOrdered := acme.NameFor(l.host)
		l.translated.ACMEOrderName = name
		// A listener with a certificate for each route works without one for its own name, so it needs no warning.
		if whyNotOrdered != "" && !l.translated.HasCertificatePerRoute {
			c.Problems = append(c.Problems, c.Warning(l.field+".hostname", problem.CertificateNotIssued, whyNotOrdered))
		}
	}

	ordersForOwnName := l.translated.ACMEOrderName != ""
	if l.translated.HasCertificatePerRoute && !ordersForOwnName {
		return true // gateway/compose later finds the stored certificates for each route
	}
	l.addStoredCertificates(objects)
	return ordersForOwnName || len(l.translated.StoredCertificates) > 0
}

// servesManyNames reports whether the routes of a listener can have host names that each need a certificate of their own.
func (l *listener) servesManyNames() bool {
	hasWildcardHost := l.host == model.AnyHost || l.host.Wildcard()
	return l.spec.Protocol == gatewayv1.HTTPSProtocolType && hasWildcardHost
}

// fallBackToStoredCertificates lets a listener that orders no certificates fall back to stored certificates, if there are any.
func (l *listener) fallBackToStoredCertificates(objects *lookup) {
	if l.servesManyNames() {
		// Routes may still use their own stored certificates. Together with FallsBackToStored, this flag does not order new ones.
		l.translated.HasCertificatePerRoute = objects.hasStoredCertificateUnder(l.host)
	} else {
		l.addStoredCertificates(objects)
	}
	l.translated.FallsBackToStored = l.translated.HasCertificatePerRoute || len(l.translated.StoredCertificates) > 0
}

// hasStoredCertificateUnder reports whether a stored ACME certificate exists for any name that host, a wildcard or model.AnyHost, matches.
// Stored certificates appear in the snapshot as Secrets in the namespace claim.IssuedNamespace.
func (l *lookup) hasStoredCertificateUnder(host model.HostName) bool {
	l.dependOn(queryACMENames, snapshot.Key{}) // a dependency on the whole list of stored certificates, so it has no key
	secrets := l.index.latestSnapshot.Secrets
	compare := func(s *snapshot.Secret, key snapshot.Key) int { return s.Compare(key) }
	// Secrets are sorted by namespace and name, so the key with an empty name finds the first Secret in IssuedNamespace. Each Secret there is
	// named after its host. For example, "a.shop.test" matches the host "*.shop.test".
	first, _ := slices.BinarySearchFunc(secrets, claim.IssuedKey(""), compare)
	for _, secret := range secrets[first:] {
		if secret.Namespace != claim.IssuedNamespace {
			break
		}
		if host == model.AnyHost || strings.HasSuffix(secret.Name, strings.TrimPrefix(string(host), "*")) {
			return true
		}
	}
	return false
}

// addStoredCertificates gives the listener the stored certificates for its own host name.
func (l *listener) addStoredCertificates(objects *lookup) {
	for _, key := range objects.index.acme.StoredFor(l.host) {
		objects.dependOn(queryLoadedSecret, key) // Depend on the Secret without asking the cluster for it.
		if find(objects.index.latestSnapshot.Secrets, key) != nil {
			l.translated.StoredCertificates = append(l.translated.StoredCertificates, key)
		}
	}
}

// waitForACME marks a listener that has neither a Secret nor a stored certificate yet. An HTTPS listener stays open with the proxy's
// generated fallback certificate, because a CDN may forward the CA's challenge request over HTTPS.
func (l *listener) waitForACME(c *claim.Claim, field string) {
	const message = "the listener waits for its certificate from ACME; see headgate certificates"
	l.waitsForACME = true
	l.unresolved = newFault(field, gatewayv1.ListenerReasonInvalidCertificateRef, message) // makes the condition ResolvedRefs false
	// This is only a warning: a Gateway that is rejected for an error could never get its certificate.
	c.Problems = append(c.Problems, c.Warning(field, problem.CertificateNotIssued, message))
	l.translated.Closed = l.spec.Protocol != gatewayv1.HTTPSProtocolType // a TLS listener serves nothing while it waits
}

// lacksCertificate reports whether an open listener may have no valid certificate for some clients. There are two cases:
//   - It waits for its first certificate from ACME.
//   - It serves many names, has no Secret, and has stopped ordering certificates. A new host name then gets none.
func (l *listener) lacksCertificate() bool {
	if l.waitsForACME {
		return true
	}
	return l.translated.FallsBackToStored && l.translated.HasCertificatePerRoute && len(l.translated.Certificates) == 0
}

// hasSecret reports whether any reference to a certificate resolves.
func (l *listener) hasSecret(objects *lookup, c *claim.Claim) bool {
	return l.spec.TLS != nil && slices.ContainsFunc(l.spec.TLS.CertificateRefs, func(ref gatewayv1.SecretObjectReference) bool {
		const noField, noReason = "", "" // They would only describe the error, which is not reported here.
		_, f := objects.resolveCertificateRef(c.Key(), noField, ref, noReason)
		return f == nil
	})
}
