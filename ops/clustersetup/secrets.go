package clustersetup

import (
	"context"
	"fmt"
	"slices"
	"strings"

	rbacv1 "k8s.io/api/rbac/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"

	"headgate/gateway/snapshot"
	"headgate/sync/source/rbac"
)

// `headgate bootstrap` can let the ServiceAccount read all Secrets (--secrets all), or only the Secrets of namespaces that an
// administrator grants one by one (--secrets granted). This file detects the current mode and switches between the two. In the second
// mode, the cluster-wide binding for Secrets points to an empty role, NoSecretsRole.
//
// These methods of rbac.Account return the names of the roles:
//   - ReadRole: the ClusterRole for Ingresses and Services, if headgate serves all namespaces.
//   - SecretsRole: the ClusterRole for Secrets, which is bound either cluster-wide or in each granted namespace.
//   - NoSecretsRole: a ClusterRole without rules, which exists only with --secrets granted.
//   - NamespaceRole: the Role in each namespace, if headgate is limited to some namespaces with --namespaces.
//
// The type grant, which grantsOf returns, is a binding of one of these roles that `headgate bootstrap` has made. It does not include the
// bindings by which an administrator grants the Secrets of a single namespace.

// clusterObject returns a ClusterRole or a ClusterRoleBinding that has only a name.
func clusterObject(kind, name string) *unstructured.Unstructured {
	o := &unstructured.Unstructured{}
	o.SetGroupVersionKind(rbacv1.SchemeGroupVersion.WithKind(kind))
	o.SetName(name)
	return o
}

// GrantsSecretsByNamespace reports whether the account is in the mode --secrets granted, as the result of an earlier run. The result is
// also true if an administrator has merely deleted the binding for all Secrets.
func (c *Cluster) GrantsSecretsByNamespace(ctx context.Context, account rbac.Account) (bool, error) {
	grants, err := c.grantsOf(ctx, account)
	if err != nil || bindsRole(grants, account.SecretsRole()) {
		return false, err
	}
	// The account has no cluster-wide binding for Secrets. That alone does not prove the mode --secrets granted, because the cluster may never
	// have been prepared for Secrets at all. So look for a ClusterRole that an earlier run has left, which depends on the account's scope:
	//   - If the account reads all namespaces (ReadRole), look for SecretsRole. That role exists in both modes, so this also covers an
	//     administrator who has merely deleted its binding.
	//   - Otherwise look for NoSecretsRole, which exists only with --secrets granted.
	markerRole := account.NoSecretsRole()
	if bindsRole(grants, account.ReadRole()) {
		markerRole = account.SecretsRole() // a cluster that was prepared with --endpoints-only does not have this role
	}
	role, err := c.get(ctx, clusterObject("ClusterRole", markerRole))
	return role != nil || bindsRole(grants, account.NoSecretsRole()), err
}

func bindsRole(grants []grant, role string) bool {
	return slices.ContainsFunc(grants, func(g grant) bool { return g.role == role })
}

// prepareSecretsMode runs before the roles are applied. For --secrets granted, it checks that no earlier Role still allows reading Secrets.
// For --secrets all, it removes NoSecretsRole and its binding.
func (c *Cluster) prepareSecretsMode(ctx context.Context, plan Plan) error {
	if plan.Roles.EndpointsOnly {
		return nil
	}
	if plan.Roles.GrantedSecrets {
		return c.checkNoLeftoverSecretAccess(ctx, plan)
	}
	account := plan.Roles.Account
	if _, err := c.unbind(ctx, account, account.NoSecretsRole()); err != nil {
		return err
	}
	marker, err := c.get(ctx, clusterObject("ClusterRole", account.NoSecretsRole()))
	if marker == nil || err != nil {
		return err
	}
	return c.remove(ctx, marker)
}

// applyClusterBinding applies a ClusterRoleBinding. A switch to --secrets granted must point the binding for Secrets from SecretsRole to
// NoSecretsRole. A binding's role cannot be changed, so the binding is deleted first. It comes last in the plan, after the roles that grant
// Secrets by name, so those Secrets stay readable throughout.
func (c *Cluster) applyClusterBinding(ctx context.Context, binding *unstructured.Unstructured, plan Plan) error {
	if account := plan.Roles.Account; plan.Roles.GrantedSecrets && binding.GetName() == account.SecretsRole() {
		removed, err := c.unbind(ctx, account, account.SecretsRole())
		if err != nil {
			return err
		}
		if removed {
			c.reportf("WARNING", "Secrets without a grant now count as missing, and hosts of release 0.4 or older stop following the cluster; "+
				"check headgate status in a minute, or go back with --secrets all")
		}
	}
	return c.applyBinding(ctx, binding)
}

// unbind deletes the binding that gives a ClusterRole to the account, if there is one.
func (c *Cluster) unbind(ctx context.Context, account rbac.Account, role string) (removed bool, err error) {
	grants, err := c.grantsOf(ctx, account)
	at := slices.IndexFunc(grants, func(g grant) bool { return g.role == role })
	if err != nil || at < 0 {
		return false, err
	}
	g := grants[at]
	if len(g.otherSubjects) > 0 {
		return false, fmt.Errorf("--secrets has to replace %s, which also binds the %s %s: move that subject to a binding of its own",
			describe(g.binding), g.otherSubjects[0].Kind, g.otherSubjects[0].Name)
	}
	return true, c.remove(ctx, g.binding)
}

func (c *Cluster) remove(ctx context.Context, o *unstructured.Unstructured) error {
	err := c.resourceOf(o).Delete(ctx, o.GetName(), metav1.DeleteOptions{})
	if err == nil {
		c.reportf("removed", "%s", describe(o))
	}
	return objectError("delete", o, err)
}

// checkNoLeftoverSecretAccess fails if the plan limits Secrets to grants, but the Roles of an earlier run with --namespaces would still
// allow them.
func (c *Cluster) checkNoLeftoverSecretAccess(ctx context.Context, plan Plan) error {
	if plan.Prune { // --prune removes that permission
		return nil
	}
	account := plan.Roles.Account
	grants, err := c.grantsOf(ctx, account)
	if err != nil || !bindsRole(grants, account.NamespaceRole()) {
		return err
	}
	// If an earlier run has used --secrets granted already, these Roles do not allow reading Secrets.
	if limited, err := c.GrantsSecretsByNamespace(ctx, account); err != nil || limited {
		return err
	}
	return fmt.Errorf("--secrets granted: the Roles %s allow reading the Secrets of their namespaces; add --prune to remove that",
		account.NamespaceRole())
}

// reportSecrets tells the user which Secrets an attacker could read after breaking into a headgate host.
func (c *Cluster) reportSecrets(ctx context.Context, plan Plan) error {
	account := plan.Roles.Account
	grants, err := c.grantsOf(ctx, account)
	switch {
	case err != nil:
		return err
	case bindsRole(grants, account.SecretsRole()):
		c.reportf("NOTE", "whoever holds an edge host can read every Secret of the cluster, including those of kube-system; "+
			"to limit that to the namespaces that you grant, pass --secrets granted")
	case plan.Roles.GrantedSecrets:
		c.reportf("NOTE", "the edge hosts can read Secrets only in the namespaces that you grant: %s",
			snapshot.GrantSecretsCommand(snapshot.Key(account), "NAMESPACE"))
	default:
		c.reportf("NOTE", "whoever holds an edge host can read every Secret in these namespaces: %s", strings.Join(plan.Roles.Namespaces, ", "))
	}
	return nil
}
