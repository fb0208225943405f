package gatewayapi

import (
	"fmt"
	"maps"
	"slices"

	corev1 "k8s.io/api/core/v1"
	gatewayv1 "sigs.k8s.io/gateway-api/apis/v1"

	"headgate/gateway/claim"
	"headgate/gateway/pki"
	"headgate/gateway/problem"
	"headgate/gateway/snapshot"
)

// lookup gives the translation of one object, the dependent, access to other objects. It records each access, so that the dependent is
// translated again when one of them changes. The methods return nil for a missing object.
type lookup struct {
	index     *index
	dependent claim.Key
}

func (index *index) newLookup(dependent claim.Key) *lookup {
	index.forget(dependent)
	return &lookup{index: index, dependent: dependent}
}

func (l *lookup) dependOn(kind string, key snapshot.Key) {
	l.index.record(l.dependent, keyOf(kind, key))
}

func (l *lookup) service(key snapshot.Key) *snapshot.Service {
	l.dependOn(kindService, key)
	return find(l.index.latestSnapshot.Services, key)
}

// secret returns a Secret, and asks the daemon to fetch it.
//
// The daemon always loads the Secrets of the type kubernetes.io/tls. It loads any other Secret, and any ConfigMap, only after a
// translation has recorded a dependency on it. So the first lookup of such an object returns nil, and a later snapshot has the object.
func (l *lookup) secret(key snapshot.Key) *snapshot.Secret {
	l.dependOn(kindSecret, key)
	return find(l.index.latestSnapshot.Secrets, key)
}

func (l *lookup) configMap(key snapshot.Key) *snapshot.ConfigMap {
	l.dependOn(kindConfigMap, key)
	return l.index.latestSnapshot.ConfigMap(key)
}

func (l *lookup) backendTLSPolicies(service snapshot.Key) []*snapshot.BackendTLSPolicy {
	l.dependOn(queryTLSPoliciesOfService, service)
	return slices.SortedFunc(maps.Keys(l.index.tlsPolicies[service]), func(a, b *snapshot.BackendTLSPolicy) int {
		return byAge(&a.Meta, &b.Meta)
	})
}

// A kind whose CRD is not installed does not count, because it has no objects.
func (l *lookup) isKindUnreadable(kind string) bool {
	l.dependOn(queryUnreadKinds, snapshot.Key{})
	return slices.ContainsFunc(l.index.latestSnapshot.UnreadableKinds, func(u snapshot.Unread) bool {
		return u.Kind == kind && u.Cause != snapshot.NotInstalled
	})
}

func (l *lookup) permitted(fromKind, fromNamespace, toKind string, to snapshot.Key) bool {
	if fromNamespace == to.Namespace {
		return true
	}
	l.dependOn(queryGrants, snapshot.Key{Namespace: to.Namespace, Name: fromNamespace})
	from := snapshot.Referrer{Group: snapshot.GatewayGroup, Kind: fromKind, Namespace: fromNamespace}
	return l.index.grants.Permits(from, toKind, to)
}

// The message does not reveal whether the object exists.
func (l *lookup) whyNotPermitted(fromKind, fromNamespace, toKind string, to snapshot.Key) string {
	switch {
	case l.permitted(fromKind, fromNamespace, toKind, to):
		return ""
	case l.isKindUnreadable(KindReferenceGrant):
		return fmt.Sprintf(
			"%s %s is in another namespace, and headgate cannot read ReferenceGrants; have the administrator run `headgate doctor`", toKind, to)
	}
	return fmt.Sprintf("%s %s is in another namespace; create a ReferenceGrant in namespace %s from %s in namespace %s to this %s",
		toKind, to, to.Namespace, fromKind, fromNamespace, toKind)
}

func wrongKindMessage(group gatewayv1.Group, kind gatewayv1.Kind, wanted string) string {
	return fmt.Sprintf(`kind %s of group %s is not supported; write kind %s and group ""`,
		problem.Quote(string(kind)), problem.Quote(string(group)), wanted)
}

func (l *lookup) resolveCertificateRef(
	from claim.Key, field string, ref gatewayv1.SecretObjectReference, invalidReason string,
) (snapshot.Key, *fault) {
	key := refKey(from.Namespace, ref.Namespace, ref.Name)
	group := valueOr(ref.Group, "")
	kind := valueOr(ref.Kind, kindSecret)
	if group != "" || kind != kindSecret {
		return key, newFault(field, invalidReason, wrongKindMessage(group, kind, kindSecret))
	}
	if why := l.whyNotPermitted(from.Kind, from.Namespace, kindSecret, key); why != "" {
		return key, newFault(field, gatewayv1.ListenerReasonRefNotPermitted, why)
	}
	if l.certificateSecret(key) == nil {
		return key, newFault(field, invalidReason, l.missingSecretMessage(key)).causedByMissing(kindSecret, key)
	}
	return key, nil
}

// certificateSecret is like secret, but avoids a needless fetch. Most certificates are in Secrets of the type kubernetes.io/tls, which the
// daemon loads anyway.
func (l *lookup) certificateSecret(key snapshot.Key) *snapshot.Secret {
	l.dependOn(queryLoadedSecret, key)
	if secret := find(l.index.latestSnapshot.Secrets, key); secret != nil && secret.Type == string(corev1.SecretTypeTLS) {
		return secret
	}
	return l.secret(key)
}

func (l *lookup) missingSecretMessage(key snapshot.Key) string {
	l.dependOn(queryUnreadKinds, snapshot.Key{})
	if permissions := l.index.latestSnapshot.SecretGrants; permissions.Forbids(key.Namespace) {
		return problem.ForbiddenSecret(permissions, key)
	}
	return fmt.Sprintf("there is no Secret %s; create it with type kubernetes.io/tls", problem.SecretName(key))
}

func (l *lookup) clientCertificateForRoutes(g *snapshot.Gateway) (secret snapshot.Key, failure string) {
	secret, f := l.checkClientCertificate(g)
	if f != nil {
		return snapshot.Key{}, fmt.Sprintf("the client certificate of Gateway %s cannot be used", g.Key)
	}
	return secret, ""
}

func clientCertificateRef(g *snapshot.Gateway) *gatewayv1.SecretObjectReference {
	if g.Spec.TLS == nil || g.Spec.TLS.Backend == nil {
		return nil
	}
	return g.Spec.TLS.Backend.ClientCertificateRef
}

const clientCertificateField = "spec.tls.backend.clientCertificateRef"

// keyPairCheck is the result of parsing a client certificate. Parsing is slow, so it is cached until the Secret changes.
type keyPairCheck struct {
	err     error
	warning string
}

func checkKeyPair(secret *snapshot.Secret) keyPairCheck {
	pair, err := pki.ParseLenientPair(secret.Data)
	if err != nil {
		return keyPairCheck{err: err}
	}
	return keyPairCheck{warning: pair.ClientUsageWarning()}
}

func (l *lookup) checkClientCertificate(g *snapshot.Gateway) (snapshot.Key, *fault) {
	ref := clientCertificateRef(g)
	if ref == nil {
		return snapshot.Key{}, nil
	}
	const field = clientCertificateField
	const invalidReason = string(gatewayv1.GatewayReasonInvalidClientCertificateRef)
	secretName, f := l.resolveCertificateRef(keyOf(KindGateway, g.Key), field, *ref, invalidReason)
	if f != nil {
		return secretName, f
	}
	l.dependOn(querySecretData, secretName)
	if _, known := l.index.keyPairChecks[secretName]; !known {
		l.index.keyPairChecks[secretName] = checkKeyPair(find(l.index.latestSnapshot.Secrets, secretName))
	}
	if err := l.index.keyPairChecks[secretName].err; err != nil {
		return secretName, newFault(field, invalidReason, fmt.Sprintf("Secret %s cannot be used; %v", secretName, err))
	}
	return secretName, nil
}
