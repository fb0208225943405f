package gatewayapi

import (
	"slices"

	gatewayv1 "sigs.k8s.io/gateway-api/apis/v1"

	"headgate/gateway/claim"
	"headgate/gateway/problem"
	"headgate/gateway/snapshot"
)

// orderCertificate asks ACME for the certificate of a listener that terminates TLS, or for those of its routes if its host name stands for
// many. It reports whether the listener does without Secrets of its own.
func (l *listener) orderCertificate(look *lookup, c *claim.Claim, wish claim.ACMEWish) bool {
	acme := look.index.acme
	bare := l.spec.TLS == nil || len(l.spec.TLS.CertificateRefs) == 0
	listed := wish == claim.ACMEUnsaid && bare && acme.On && len(acme.Domains)+len(acme.Namespaces) > 0
	name, why := acme.NameFor(l.host)
	switch {
	case wish != claim.ACMEWanted && !listed:
		return false
	case why != "" && l.spec.Protocol == gatewayv1.HTTPSProtocolType:
		l.port.OrdersForRoutes = true
		l.port.OnlyListed = listed
		return !l.hasSecret(look, c)
	case listed && !acme.Lists(c.Meta.Namespace, l.host):
		return false
	case why != "":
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
