package kubewatch

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"time"

	authorizationv1 "k8s.io/api/authorization/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	authorizationclient "k8s.io/client-go/kubernetes/typed/authorization/v1"

	"headgate/gateway/snapshot"
)

// The API server authorizes a watch only when it begins. After a role binding is deleted, everything therefore seems to work for up to ten
// minutes. To notice that earlier, each session reviews its permissions regularly.

const (
	// rechecksPerReview sets the period of the reviews, as a multiple of session.recheckInterval (by default 15 s, which gives 1 minute).
	rechecksPerReview = 4
	// permissionsPerExtraPeriod limits the load on the API server, which gets one request for each permission. For every 300 permissions,
	// the pause between reviews grows by one period.
	permissionsPerExtraPeriod = 300
	reviewTimeout             = 10 * time.Second
)

// Permission is one verb on one resource. An empty Namespace or Name means all of them.
type Permission struct {
	Verb string
	// Group is "" for the core group. Resource may name a subresource, as in "ingresses/status".
	Group, Resource string
	Namespace, Name string
}

func (p Permission) String() string {
	text := strings.TrimSpace(p.Verb + " " + p.Resource + " " + p.Name)
	if p.Namespace != "" {
		text += " in namespace " + p.Namespace
	}
	return text
}

// Allowed asks the API server whether the client has the permission. Every authenticated user may ask that.
func (p Permission) Allowed(ctx context.Context, client authorizationclient.SelfSubjectAccessReviewsGetter) (bool, error) {
	ctx = withoutFaultReporting(ctx)
	ctx, cancel := context.WithTimeout(ctx, reviewTimeout)
	defer cancel()
	resource, subresource, _ := strings.Cut(p.Resource, "/")
	review, err := client.SelfSubjectAccessReviews().Create(ctx, &authorizationv1.SelfSubjectAccessReview{
		Spec: authorizationv1.SelfSubjectAccessReviewSpec{ResourceAttributes: &authorizationv1.ResourceAttributes{
			Verb: p.Verb, Group: p.Group, Resource: resource, Subresource: subresource, Namespace: p.Namespace, Name: p.Name,
		}},
	}, metav1.CreateOptions{})
	if err != nil {
		return false, fmt.Errorf("review access: %w", err)
	}
	return review.Status.Allowed, nil
}

func watchPermission(kind snapshot.Kind, scope snapshot.Key) Permission {
	return Permission{Verb: "watch", Group: kind.Group, Resource: kind.Resource, Namespace: scope.Namespace, Name: scope.Name}
}

func (s *session) reviewPermissions(ctx context.Context) {
	for {
		periods := 1 + len(s.permissionsInUse())/permissionsPerExtraPeriod
		pause := s.recheckInterval * time.Duration(rechecksPerReview*periods)
		select {
		case <-ctx.Done():
			return
		case <-time.After(pause):
		}
		if missing, err := s.missingPermissions(ctx, s.permissionsInUse()); err == nil {
			s.health.setMissingPermissions(missing)
		}
		// A session decides once, at its start, whether it lists all Secrets or only those of the namespaces that RBAC allows. If that
		// permission has changed, request a new session. This one keeps serving its certificates until the new one has read the Secrets.
		if s.secretListAccessChanged(ctx) && s.canReadRequiredKinds(ctx) {
			s.log.Info("the permission to read Secrets has changed: reading the cluster again")
			s.requestRenewal(reconnect)
		}
	}
}

// permissionsInUse leaves out Secrets, which an administrator may deny on purpose.
func (s *session) permissionsInUse() []Permission {
	permissions := slices.Concat(s.requiredWatchPermissions(), s.writePermissions)
	optionals := s.optionals
	for _, group := range []*onDemandKinds{&s.gatewayKinds, &s.foreignFilterKinds} {
		if group.isDemanded() {
			optionals = slices.Concat(optionals, group.kinds)
		}
	}
	for _, o := range optionals {
		isBeingRead := s.tables.unreadCause(o.kind.Name) == ""
		if !isBeingRead {
			continue
		}
		for _, namespace := range o.namespaces {
			permissions = append(permissions, watchPermission(o.kind, snapshot.Key{Namespace: namespace}))
		}
	}
	return permissions
}

func (s *session) requiredWatchPermissions() (permissions []Permission) {
	for _, informer := range s.requiredInformers {
		if informer.secrets == nil {
			permissions = append(permissions, informer.permission)
		}
	}
	return permissions
}

func (s *session) missingPermissions(ctx context.Context, permissions []Permission) (missing []string, err error) {
	for _, p := range permissions {
		allowed, err := p.Allowed(ctx, s.accessReviews)
		if err != nil {
			return nil, err
		}
		if !allowed {
			missing = append(missing, p.String())
		}
	}
	return missing, nil
}

// canReadRequiredKinds reports whether the API server is ready and allows watching all required kinds other than Secrets. Only then is
// a denial for Secrets deliberate. Otherwise all role bindings may have been deleted, or not loaded yet, and the host must keep its
// certificates along with its routes.
func (s *session) canReadRequiredKinds(ctx context.Context) bool {
	missing, err := s.missingPermissions(ctx, s.requiredWatchPermissions())
	return err == nil && len(missing) == 0 && checkReadyPatiently(ctx, s.client.Discovery().RESTClient()) == nil
}

func (h *healthMonitor) setMissingPermissions(missing []string) {
	h.mu.Lock()
	defer h.mu.Unlock()
	switch {
	case slices.Equal(missing, h.missingPermissions):
	case len(missing) == 0:
		h.log.Info("the roles grant all permissions in use again")
	default:
		h.log.Warn("the roles lack permissions that are in use: run headgate doctor", "missing", missing)
	}
	h.missingPermissions = missing
}

// MayAccessSecrets asks the API server whether the client may use at least one of the verbs, such as "list", on the Secrets in scope.
// An empty namespace or name in scope means all of them.
func MayAccessSecrets(
	ctx context.Context, client authorizationclient.SelfSubjectAccessReviewsGetter, scope snapshot.Key, verbs ...string,
) (bool, error) {
	for _, verb := range verbs {
		permission := Permission{Verb: verb, Resource: "secrets", Namespace: scope.Namespace, Name: scope.Name}
		if allowed, err := permission.Allowed(ctx, client); allowed || err != nil {
			return allowed, err
		}
	}
	return false, nil
}
