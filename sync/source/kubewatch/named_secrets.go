package kubewatch

import (
	"context"
	"fmt"
	"slices"

	corev1 "k8s.io/api/core/v1"
	"k8s.io/apimachinery/pkg/fields"

	"headgate/gateway/filter/all"
	"headgate/gateway/snapshot"
)

func isNeededSecretEntry(key string, value []byte) bool {
	isCertificateData := slices.Contains([]string{"ca.crl", "ca.crt", "tls.crt", "tls.key"}, key)
	return isCertificateData || all.ReadsKey(key, value)
}

// Want sets the referenced Secrets that must be read even if their type is not kubernetes.io/tls, such as an Opaque Secret in the
// annotation proxy-ssl-secret. Up to maxNamedWatches of them are watched individually; within a namespace, earlier entries come first.
// Want does not block. It reports whether all Secrets have been read or found missing. If not, ask again when Source.Changed fires.
func (s *Source) Want(secrets []snapshot.Key) bool {
	s.mu.Lock()
	s.wantedSecrets = slices.Clone(secrets)
	s.mu.Unlock()
	return s.wantInAllSessions(secrets, func(sess *session) *namedWatcher { return sess.namedSecrets.namedWatcher })
}

// namedSecrets watches the referenced Secrets that the list of all TLS Secrets does not cover.
type namedSecrets struct {
	*namedWatcher
	metalLBNamespace string
	namespaces       []string      // empty for all
	grants           *secretGrants // nil if RBAC allows all Secrets; set before the watches start
}

func newNamedSecrets(s *session, config Config) *namedSecrets {
	n := &namedSecrets{metalLBNamespace: config.MetalLBNamespace, namespaces: config.Namespaces}
	n.namedWatcher = newNamedWatcher(s, namedKind{
		resource: "secrets", example: &corev1.Secret{}, tableKind: secretByNameKind, transform: s.objectCache.transformNamed,
		selector: n.selectorFor, needWatches: n.readableAndUnlisted, markRequests: n.markRequests, onWatchError: s.watchFailed,
		overLimitPlaceholder: secretOverLimit,
		// A forbidden Secret behaves like a missing one, even if the previous session could read it.
		onRefusal:     func(key snapshot.Key, _ int) { s.tables.remove(objectID{secretByNameKind, key}) },
		keepsPrevious: func(w *namedWatch) bool { return !w.isSettled() },
		onLimitExceeded: func(excess int) {
			s.log.Warn("too many Secrets of type Opaque are named: some are not read; give them type kubernetes.io/tls",
				"left", excess, "most", maxNamedWatches)
		},
	})
	return n
}

// start must follow the list of the TLS Secrets, because those need no watch of their own.
func (n *namedSecrets) start(ctx context.Context, grants *secretGrants) {
	n.grants = grants
	if !n.startWatches(ctx) && ctx.Err() == nil {
		n.session.log.Warn("some named Secrets are not read yet")
	}
}

// unanswered includes the Secrets for which it is not known yet whether headgate may read them.
func (n *namedSecrets) unanswered() (keys []snapshot.Key) {
	if n.grants != nil {
		undecided := n.grants.undecidedScopes()
		keys = slices.DeleteFunc(slices.Clone(n.wantedKeys()), func(key snapshot.Key) bool {
			return !slices.Contains(undecided, namespaceScope(key))
		})
	}
	return append(keys, n.namedWatcher.unanswered()...)
}

func (n *namedSecrets) readableAndUnlisted(wanted []snapshot.Key) (keys []snapshot.Key, allPermissionsKnown bool) {
	readable, allPermissionsKnown := n.grants.setWantedSecrets(wanted)
	listed := func(key snapshot.Key) bool { return n.session.tables.has(objectID{secretKind, key}) }
	return slices.DeleteFunc(slices.Clone(readable), listed), allPermissionsKnown
}

func secretOverLimit(key snapshot.Key) *cachedObject {
	return &cachedObject{id: objectID{overLimitKind, key}, fault: &snapshot.Fault{Kind: "Secret", Key: key, Message: fmt.Sprintf(
		"the Secret is not read: Ingresses name more Secrets of type Opaque than the %d that are read for all namespaces, "+
			"and namespace %s has its share; recreate it with type kubernetes.io/tls, or name fewer", maxNamedWatches, key.Namespace)}}
}

// selectorFor normally matches only the type Opaque, so that naming a Secret cannot make headgate read, for example, the token of a
// ServiceAccount.
func (n *namedSecrets) selectorFor(key snapshot.Key) fields.Selector {
	ofType := fields.OneTermEqualSelector("type", string(corev1.SecretTypeOpaque))
	// headgate can take over MetalLB's BGP settings, whose passwords have the type kubernetes.io/basic-auth. A field selector cannot
	// say "Opaque or basic-auth", so in MetalLB's namespace it excludes tokens and TLS Secrets instead.
	if key.Namespace == n.metalLBNamespace {
		ofType = fields.AndSelectors(fields.OneTermNotEqualSelector("type", string(corev1.SecretTypeServiceAccountToken)),
			fields.OneTermNotEqualSelector("type", string(corev1.SecretTypeTLS)))
	}
	return fields.AndSelectors(fields.OneTermEqualSelector("metadata.name", key.Name), ofType)
}

// markRequests tolerates a 403 in a configured namespace, because the administrator may revoke access to its Secrets on purpose.
// The periodic permission check then ends the watch.
func (n *namedSecrets) markRequests(ctx context.Context, key snapshot.Key) context.Context {
	if len(n.namespaces) == 0 || slices.Contains(n.namespaces, key.Namespace) {
		return context.WithValue(ctx, refusalExpected{}, true)
	}
	return ctx
}
