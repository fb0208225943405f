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

// useACME connects a listener that terminates TLS to ACME. It orders a certificate for the listener's host name, or for the host names
// of its routes if the listener stands for many names, and it lists the certificates that are already in ACME's store. It reports
// whether the listener can do without Secrets of its own.
//
// A listener may use the store even if it orders nothing, unless its Gateway refuses ACME. It thus keeps its certificates when the
// annotation is removed, or when the administrator takes its domain off the lists or turns ACME off.
func (l *listener) useACME(look *lookup, c *claim.Claim, wish claim.ACMEWish) bool {
	acme := look.index.acme
	bare := l.spec.TLS == nil || len(l.spec.TLS.CertificateRefs) == 0
	if wish == claim.ACMERefused {
		return false
	}
	if mayOrder := wish == claim.ACMEWanted || wish == claim.ACMEUnsaid && bare && acme.On; !mayOrder {
		l.keepStored(look)
		return false
	}
	if l.servesManyNames() {
		l.port.OrdersForRoutes = true
		l.port.OnlyListed = wish != claim.ACMEWanted
	}
	if wish == claim.ACMEWanted || acme.Lists(c.Meta.Namespace, l.host) {
		name, why := acme.NameFor(l.host)
		l.port.Order = name
		if why != "" && !l.port.OrdersForRoutes {
			c.Problems = append(c.Problems, c.Warning(l.field+".hostname", problem.CertificateNotIssued, why))
		}
	}
	if l.port.OrdersForRoutes && l.port.Order == "" {
		return true // gateway/compose looks for the stored certificates of each route
	}
	l.listStored(look)
	return l.port.Order != "" || len(l.port.Stored) > 0
}

// servesManyNames reports whether the routes of a listener can have host names that each need a certificate of their own.
func (l *listener) servesManyNames() bool {
	return l.spec.Protocol == gatewayv1.HTTPSProtocolType && (l.host == model.AnyHost || l.host.Wildcard())
}

// keepStored gives a listener that orders nothing the stored certificates to fall back on. It changes nothing if there are none.
func (l *listener) keepStored(look *lookup) {
	if l.servesManyNames() {
		l.port.OrdersForRoutes = look.storesAnyBelow(l.host)
	} else {
		l.listStored(look)
	}
	l.port.OnlyStored = l.port.OrdersForRoutes || len(l.port.Stored) > 0
}

// storesAnyBelow reports whether ACME's store has a certificate for a name that a wildcard, or model.AnyHost, stands for.
func (l *lookup) storesAnyBelow(host model.HostName) bool {
	l.dependOn(storedNames, snapshot.Key{})
	secrets := l.index.last.Secrets
	compare := func(s *snapshot.Secret, key snapshot.Key) int { return s.Compare(key) }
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

// listStored notes the certificates that ACME's store has for the listener's own host name.
func (l *listener) listStored(look *lookup) {
	for _, key := range look.index.acme.StoredFor(l.host) {
		look.dependOn(listedSecret, key)
		if find(look.index.last.Secrets, key) != nil {
			l.port.Stored = append(l.port.Stored, key)
		}
	}
}

// waitForACME is for a listener that has neither a Secret nor a stored certificate yet. An HTTPS listener stays open meanwhile, with
// the generated certificate, because a CDN may fetch the CA's token through it.
func (l *listener) waitForACME(c *claim.Claim, field string) {
	const waits = "the listener waits for its certificate from ACME; see headgate certificates"
	l.waitsForACME = true
	l.unresolved = newFault(field, gatewayv1.ListenerReasonInvalidCertificateRef, waits)
	c.Problems = append(c.Problems, c.Warning(field, problem.CertificateNotIssued, waits)) // the Gateway has to be stored to get one
	l.port.Closed = l.spec.Protocol != gatewayv1.HTTPSProtocolType
}

// lacksCertificate reports whether a listener is open although it may have no certificate for its clients. That is so while it waits for
// ACME, and if it serves many names with nothing but the certificates that happen to be in the store.
func (l *listener) lacksCertificate() bool {
	return l.waitsForACME || l.port.OnlyStored && l.port.OrdersForRoutes && len(l.port.Certificates) == 0
}

// hasSecret reports whether any reference to a certificate resolves.
func (l *listener) hasSecret(look *lookup, c *claim.Claim) bool {
	return l.spec.TLS != nil && slices.ContainsFunc(l.spec.TLS.CertificateRefs, func(ref gatewayv1.SecretObjectReference) bool {
		_, f := look.tlsSecret(c.Key(), "", ref, "")
		return f == nil
	})
}
