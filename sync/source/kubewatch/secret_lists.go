package kubewatch

import (
	"context"
	"slices"

	apierrors "k8s.io/apimachinery/pkg/api/errors"
	"k8s.io/client-go/tools/cache"

	"headgate/gateway/snapshot"
	"headgate/internal/wakeup"
)

// refusalExpected is a context key that marks requests for Secrets. An administrator may deny these on purpose, so a 403 does not
// count as a fault of the connection.
type refusalExpected struct{}

// secretList is the additional state of an informer that lists Secrets. Unlike the other required kinds, Secrets may be forbidden by
// RBAC. The informer is then given up, and Secrets are read only in the namespaces that allow it (see secretGrants).
// Informers of other kinds have a nil *secretList, on which all methods are safe to call.
type secretList struct {
	scope   snapshot.Key  // an empty namespace or name means all of them
	refused chan struct{} // capacity 1: the API server has responded with 403
	givenUp chan struct{} // closed when that refusal is confirmed
}

func newSecretList(scope snapshot.Key) *secretList {
	return &secretList{scope: scope, refused: make(chan struct{}, 1), givenUp: make(chan struct{})}
}

func (l *secretList) noteFailure(err error) {
	if l != nil && apierrors.IsForbidden(err) {
		wakeup.Send(l.refused)
	}
}

// refusals returns the channel that signals a 403. For a nil receiver it returns a nil channel, which never fires in a select.
func (l *secretList) refusals() <-chan struct{} {
	if l == nil {
		return nil
	}
	return l.refused
}

func (l *secretList) isGivenUp() bool {
	if l == nil {
		return false
	}
	select {
	case <-l.givenUp:
		return true
	default:
		return false
	}
}

// settled reports whether the informer's initial list has completed or, for Secrets, has been given up.
func (r requiredInformer) settled() bool { return cache.IsDone(r.initialList) || r.secrets.isGivenUp() }

// runRequiredInformer runs an informer until ctx ends. It stops an informer for Secrets as soon as its list is given up, because retrying a
// forbidden list would fill the cluster's audit log.
func (s *session) runRequiredInformer(ctx context.Context, informer requiredInformer) {
	if informer.secrets == nil {
		informer.run(ctx)
		return
	}
	ctx, cancel := context.WithCancel(context.WithValue(ctx, refusalExpected{}, true))
	s.running.Go(func() {
		await(ctx, informer.secrets.givenUp)
		cancel()
	})
	informer.run(ctx)
}

// confirmRefusal gives up a list if an access review confirms the 403. An API server that is starting denies everything until it has loaded
// its RBAC roles. But the other kinds have been listed successfully by now, so the server is past that stage.
func (s *session) confirmRefusal(ctx context.Context, l *secretList) {
	if allowed, err := s.mayReadSecrets(ctx, l.scope); err == nil && !allowed {
		close(l.givenUp)
	}
}

// mayReadSecrets reports whether "watch" or "list" is allowed. An informer gets its initial objects through a watch if the server can
// stream them, and otherwise through a list.
func (s *session) mayReadSecrets(ctx context.Context, scope snapshot.Key) (bool, error) {
	return MayAccessSecrets(ctx, s.reviews, scope, "watch", "list")
}

// secretListsChanged reports whether the permission for a list of Secrets has changed: a running list has become forbidden, or a list that
// was given up has become allowed.
func (s *session) secretListsChanged(ctx context.Context) bool {
	return slices.ContainsFunc(s.requiredInformers, func(informer requiredInformer) bool {
		if informer.secrets == nil {
			return false
		}
		allowed, err := s.mayReadSecrets(ctx, informer.secrets.scope)
		if err != nil {
			return false
		}
		wasAllowed := !informer.secrets.isGivenUp()
		return allowed != wasAllowed
	})
}
