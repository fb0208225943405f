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

// `headgate bootstrap` sets up the RBAC objects for headgate's ServiceAccount. It has two modes for the access to Secrets. This file
// detects the current mode, and switches between the two.
//
//   - With --secrets all, headgate may read every Secret. A ClusterRoleBinding gives it SecretsRole, the ClusterRole for reading Secrets.
//   - With --secrets granted, that same ClusterRoleBinding points to NoSecretsRole, a ClusterRole without rules. An administrator then
//     allows single namespaces, by creating a RoleBinding for SecretsRole in each.

func rbacObject(kind, name string) *unstructured.Unstructured {
	o := &unstructured.Unstructured{}
	o.SetGroupVersionKind(rbacv1.SchemeGroupVersion.WithKind(kind))
	o.SetName(name)
	return o
}

// GrantsSecretsByNamespace reports whether an earlier run has left the account in the mode --secrets granted. If an administrator has
// deleted the ClusterRoleBinding of the mode --secrets all, the effect is the same, so the result is true as well.
func (c *Cluster) GrantsSecretsByNamespace(ctx context.Context, account rbac.Account) (bool, error) {
	bindings, err := c.grantsOf(ctx, account)
	if err != nil || bindsRole(bindings, account.SecretsRole()) {
		return false, err
	}
	// No binding gives the account all Secrets. But that is also true before the first run, or after a run with --endpoints-only, which
	// sets up no access to Secrets. To rule these cases out, look for a "marker": a ClusterRole that is missing in both.
	//   - If headgate serves only some namespaces, the marker is NoSecretsRole.
	//   - If it serves all namespaces, the marker is SecretsRole. That also covers the case of the deleted ClusterRoleBinding.
	markerRole := account.NoSecretsRole()
	servesAllNamespaces := bindsRole(bindings, account.ReadRole())
	if servesAllNamespaces {
		markerRole = account.SecretsRole()
	}
	marker, err := c.get(ctx, rbacObject("ClusterRole", markerRole))
	return marker != nil || bindsRole(bindings, account.NoSecretsRole()), err
}

func bindsRole(bindings []grant, role string) bool {
	return slices.ContainsFunc(bindings, func(g grant) bool { return g.role == role })
}

// prepareSecretsMode must run before the roles are applied.
func (c *Cluster) prepareSecretsMode(ctx context.Context, plan Plan) error {
	if plan.Roles.EndpointsOnly { // headgate reads no Secrets from a cluster that only supplies endpoints.
		return nil
	}
	if plan.Roles.GrantedSecrets {
		return c.checkNoLeftoverSecretAccess(ctx, plan)
	}
	account := plan.Roles.Account
	if _, err := c.unbind(ctx, account, account.NoSecretsRole()); err != nil {
		return err
	}
	noSecretsRole, err := c.get(ctx, rbacObject("ClusterRole", account.NoSecretsRole()))
	if noSecretsRole == nil || err != nil {
		return err
	}
	return c.remove(ctx, noSecretsRole)
}

// A switch to --secrets granted must point the binding for Secrets from SecretsRole to NoSecretsRole. Kubernetes does not allow changing a
// binding's role, so the binding is deleted first.
//
// The plan also has roles that allow reading certain Secrets by name. They are applied before this binding, so those Secrets stay readable
// throughout.
func (c *Cluster) applyClusterBinding(ctx context.Context, binding *unstructured.Unstructured, plan Plan) error {
	account := plan.Roles.Account
	isSecretsBinding := binding.GetName() == account.SecretsRole() // The binding has this name in both modes.
	if plan.Roles.GrantedSecrets && isSecretsBinding {
		removed, err := c.unbind(ctx, account, account.SecretsRole())
		if err != nil {
			return err
		}
		if removed {
			c.reportf("WARNING", "Secrets without a grant now count as missing; "+
				"check headgate status in a minute, or go back with --secrets all")
		}
	}
	return c.applyBinding(ctx, binding)
}

func (c *Cluster) unbind(ctx context.Context, account rbac.Account, role string) (removed bool, err error) {
	bindings, err := c.grantsOf(ctx, account)
	at := slices.IndexFunc(bindings, func(g grant) bool { return g.role == role })
	if err != nil || at < 0 {
		return false, err
	}
	g := bindings[at]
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

// checkNoLeftoverSecretAccess returns an error if a switch to --secrets granted would leave old access to Secrets in place. For example, an
// earlier run with "--namespaces shop" has created a Role (NamespaceRole) in the namespace shop, which allows reading its Secrets.
func (c *Cluster) checkNoLeftoverSecretAccess(ctx context.Context, plan Plan) error {
	if plan.Prune { // --prune removes that permission
		return nil
	}
	account := plan.Roles.Account
	bindings, err := c.grantsOf(ctx, account)
	if err != nil || !bindsRole(bindings, account.NamespaceRole()) {
		return err
	}
	// If an earlier run has used --secrets granted already, these Roles do not allow reading Secrets.
	if alreadyInGrantedMode, err := c.GrantsSecretsByNamespace(ctx, account); err != nil || alreadyInGrantedMode {
		return err
	}
	return fmt.Errorf("--secrets granted: the Roles %s allow reading the Secrets of their namespaces; add --prune to remove that",
		account.NamespaceRole())
}

func (c *Cluster) reportSecrets(ctx context.Context, plan Plan) error {
	account := plan.Roles.Account
	bindings, err := c.grantsOf(ctx, account)
	switch {
	case err != nil:
		return err
	case bindsRole(bindings, account.SecretsRole()):
		c.reportf("NOTE", "anyone who controls an edge host can read every Secret of the cluster, including those of kube-system; "+
			"to limit that to the namespaces that you grant, pass --secrets granted")
	case plan.Roles.GrantedSecrets:
		c.reportf("NOTE", "the edge hosts can read Secrets only in the namespaces that you grant: %s",
			snapshot.GrantSecretsCommand(snapshot.Key(account), "NAMESPACE"))
	case len(plan.Roles.Namespaces) > 0:
		c.reportf("NOTE", "anyone who controls an edge host can read every Secret in these namespaces: %s",
			strings.Join(plan.Roles.Namespaces, ", "))
	}
	return nil
}
