package gatewayapi

import (
	"slices"

	gatewayv1 "sigs.k8s.io/gateway-api/apis/v1"

	"headgate/gateway/claim"
	"headgate/gateway/problem"
	"headgate/gateway/snapshot"
)

// orderCertificate asks ACME for the certificate of a listener that terminates TLS, and reports whether that has been issued. Until then
// the listener's own Secrets serve.
func (l *listener) orderCertificate(look *lookup, c *claim.Claim, wish claim.ACMEWish) (issued bool) {
	acme, bare := look.index.acme, l.spec.TLS == nil || len(l.spec.TLS.CertificateRefs) == 0
	if wish != claim.ACMEWanted && (wish == claim.ACMERefused || !bare || !acme.Lists(c.Meta.Namespace, l.host)) {
		return false
	}
	name, why := acme.NameFor(l.host)
	if why != "" {
		c.Problems = append(c.Problems, c.Warning(l.field+".hostname", problem.CertificateNotIssued, why))
		return false
	}
	key := claim.IssuedKey(name)
	l.port.Order = name
	look.dependOn(listedSecret, key)
	if find(look.index.last.Secrets, key) == nil {
		return false
	}
	l.port.Certificates = []snapshot.Key{key}
	return true
}

// hasSecret reports whether any reference to a certificate resolves.
func (l *listener) hasSecret(look *lookup, c *claim.Claim) bool {
	return l.spec.TLS != nil && slices.ContainsFunc(l.spec.TLS.CertificateRefs, func(ref gatewayv1.SecretObjectReference) bool {
		_, f := look.tlsSecret(c.Key(), "", ref, "")
		return f == nil
	})
}
