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

// `headgate bootstrap` can let the ServiceAccount read all Secrets (--secrets all), or only the Secrets of namespaces that an administrator
// grants one by one (--secrets granted). This file detects the current mode and switches between the two.
//
// The mode shows in one ClusterRoleBinding. With --secrets all, it binds SecretsRole, the ClusterRole for reading Secrets. With --secrets
// granted, it binds NoSecretsRole, a ClusterRole without rules, and the administrator binds SecretsRole in single namespaces.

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
	// grantsOf returns the bindings that `headgate bootstrap` has made, but not those by which an administrator grants a namespace.
	grants, err := c.grantsOf(ctx, account)
	if err != nil || bindsRole(grants, account.SecretsRole()) {
		return false, err
	}
	// The account has no permission to read all Secrets. That alone does not prove the mode --secrets granted, because the cluster may never
	// have been prepared for Secrets at all. So look for a ClusterRole that only an earlier run can have left. Normally that is NoSecretsRole.
	markerRole := account.NoSecretsRole()
	if bindsRole(grants, account.ReadRole()) {
		// The account reads the Ingresses and Services of all namespaces. Look for SecretsRole instead, which stays even if an administrator has
		// deleted its binding. A cluster that was prepared with --endpoints-only does not have this role.
		markerRole = account.SecretsRole()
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
// NoSecretsRole. Kubernetes does not allow changing a binding's role, so the binding is deleted first.
//
// The plan also has roles that allow reading certain Secrets by name. They are applied before this binding, so those Secrets stay readable
// throughout.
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

// checkNoLeftoverSecretAccess is for a plan with --secrets granted. An earlier run with --namespaces has created a Role in each namespace
// (NamespaceRole). The check fails if those Roles would still allow reading Secrets.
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
