package doctor

import (
	"cmp"
	"context"
	"slices"
	"strings"

	authorizationv1 "k8s.io/api/authorization/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/runtime/schema"
	"k8s.io/apimachinery/pkg/types"
	"k8s.io/client-go/kubernetes"
	"k8s.io/client-go/metadata"
	"k8s.io/client-go/rest"

	"headgate/gateway/snapshot"
	"headgate/internal/shell"
	"headgate/sync/assemble"
	"headgate/sync/source/kubewatch"
	"headgate/sync/source/rbac"
)

// checkTokenExposure reports what an attacker could do with this host's kubeconfig, and whether its token can be revoked separately.
func (r *checker) checkTokenExposure(ctx context.Context, client kubernetes.Interface, config *rest.Config) {
	previousArea := r.area
	defer func() { r.area = previousArea }()
	r.area = "token"
	// A token that is bound to a Secret becomes invalid when that Secret is deleted.
	if secret, bound := kubewatch.BoundSecret(config); bound {
		r.ok("this token can be revoked without affecting others: kubectl -n %s delete secret %s",
			shell.Quote(secret.Namespace), shell.Quote(secret.Name))
	} else if hasHostTokens(ctx, client, rbac.Account(kubewatch.AccountOf(config))) {
		r.warn("this host has a shared token, but the cluster has a token for each host: " +
			"if this host is lost, deleting its Secret revokes nothing").
			fix(r.hostTokenCommand())
	} else {
		r.ok("the credentials cannot be revoked for this host alone; headgate bootstrap --hosts makes a token for each host")
	}
	if err := r.reportReadableSecrets(ctx, client, config); err != nil {
		r.warn("the API server does not say which Secrets the credentials can read: %v", err).fix("check the health of the API server")
	}
	r.checkStatusPolicy(ctx, client)
}

// hasHostTokens reports whether the Secret of any host exists. The account may not list them, but its own rules have their names.
func hasHostTokens(ctx context.Context, client kubernetes.Interface, account rbac.Account) bool {
	review, err := client.AuthorizationV1().SelfSubjectRulesReviews().Create(ctx, &authorizationv1.SelfSubjectRulesReview{
		Spec: authorizationv1.SelfSubjectRulesReviewSpec{Namespace: account.Namespace},
	}, metav1.CreateOptions{})
	if err != nil {
		return false
	}
	for _, rule := range review.Status.ResourceRules {
		for _, name := range rule.ResourceNames {
			if _, ok := account.HostOf(name); !ok {
				continue
			}
			if _, err := client.CoreV1().Secrets(account.Namespace).Get(ctx, name, metav1.GetOptions{}); err == nil {
				return true
			}
		}
	}
	return false
}

// mayReadSecrets asks the API server about all verbs that return the values of Secrets. In scope, an empty namespace means all namespaces,
// and an empty name means all Secrets.
func mayReadSecrets(ctx context.Context, client kubernetes.Interface, scope snapshot.Key) (bool, error) {
	return kubewatch.MayAccessSecrets(ctx, client.AuthorizationV1(), scope, "list", "watch", "get")
}

// grantsSecretsByNamespace reports whether access to Secrets is granted selectively.
func (r *checker) grantsSecretsByNamespace(ctx context.Context, client kubernetes.Interface) bool {
	return slices.ContainsFunc(r.servedNamespaces(), func(namespace string) bool {
		canWatchIngresses, _ := isAllowed(ctx, client,
			rbac.Rule{Namespace: namespace, Group: "networking.k8s.io", Resource: "ingresses"}, "watch")
		canReadSecrets, err := mayReadSecrets(ctx, client, snapshot.Key{Namespace: namespace})
		return canWatchIngresses && !canReadSecrets && err == nil
	})
}

func (r *checker) servedNamespaces() []string {
	if len(r.Config.Namespaces) == 0 {
		return []string{metav1.NamespaceAll}
	}
	return r.Config.Namespaces
}

func (r *checker) reportReadableSecrets(ctx context.Context, client kubernetes.Interface, config *rest.Config) error {
	readsAllSecrets, err := mayReadSecrets(ctx, client, snapshot.Key{})
	if err != nil {
		return err
	}
	if readsAllSecrets {
		r.ok("the credentials can read every Secret of the cluster; headgate bootstrap --secrets granted limits that")
		return nil
	}
	namespaces := r.knownNamespaces(ctx, config)
	var scopes []snapshot.Key
	for _, namespace := range namespaces {
		scopes = append(scopes, snapshot.Key{Namespace: namespace})
	}
	var readable []string
	for _, scope := range append(scopes, assemble.Secrets(r.Config)...) {
		allowed, err := mayReadSecrets(ctx, client, scope)
		if err != nil {
			return err
		}
		if allowed {
			readable = append(readable, scope.Namespace+"/"+cmp.Or(scope.Name, "*"))
		}
	}
	r.ok("the credentials can read these Secrets: %s (%d namespaces checked)", cmp.Or(strings.Join(readable, ", "), "none"), len(namespaces))
	return nil
}

func (r *checker) knownNamespaces(ctx context.Context, config *rest.Config) []string {
	names := append([]string{metav1.NamespaceSystem, kubewatch.AccountOf(config).Namespace, r.Config.ACME.SecretNamespace},
		r.Config.Namespaces...)
	if client, err := metadata.NewForConfig(config); err == nil {
		for _, resource := range []string{"namespaces", "services"} {
			list, err := client.Resource(schema.GroupVersionResource{Version: "v1", Resource: resource}).List(ctx, metav1.ListOptions{})
			if err != nil {
				continue
			}
			for _, o := range list.Items {
				names = append(names, cmp.Or(o.Namespace, o.Name))
			}
			break
		}
	}
	slices.Sort(names)
	return slices.Compact(names)
}

// checkStatusPolicy warns if the credentials can change an Ingress's annotations through its status subresource, which an admission
// policy should prevent. The request is a dry run, so it changes nothing.
func (r *checker) checkStatusPolicy(ctx context.Context, client kubernetes.Interface) {
	list, err := client.NetworkingV1().Ingresses(r.servedNamespaces()[0]).List(ctx, metav1.ListOptions{Limit: 1})
	if err != nil || len(list.Items) == 0 {
		return
	}
	const annotation = "headgate.io/doctor"
	ingress := list.Items[0]
	result, err := client.NetworkingV1().Ingresses(ingress.Namespace).Patch(ctx, ingress.Name, types.MergePatchType,
		[]byte(`{"metadata":{"annotations":{"`+annotation+`":"dry-run"}}}`), metav1.PatchOptions{DryRun: []string{metav1.DryRunAll}}, "status")
	if err == nil && result.Annotations[annotation] != "" {
		r.warn("the credentials can change the annotations of an Ingress, such as its allowlist, through its status").
			fix(r.bootstrapCommand() + " installs an admission policy that prevents this; it needs Kubernetes 1.30")
	}
}
