package clustersetup

import (
	"context"
	"slices"

	rbacv1 "k8s.io/api/rbac/v1"
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"

	"headgate/sync/source/rbac"
)

// Rights summarizes what an account may do now.
type Rights int

// An account with OnlyEndpoints was set up with --endpoints-only.
const (
	NoRoles Rights = iota
	OnlyEndpoints
	Routes
)

// RightsOf assumes that roles which an administrator has written are meant for routes.
func (c *Cluster) RightsOf(ctx context.Context, account rbac.Account) (Rights, error) {
	grants, err := c.allGrantsOf(ctx, account)
	grants = slices.DeleteFunc(grants, func(g grant) bool { return g.role == hostsRole(account) })
	if err != nil || len(grants) == 0 {
		return NoRoles, err
	}
	if !slices.ContainsFunc(grants, func(g grant) bool { return slices.Contains(account.RoleNames(), g.role) }) {
		return Routes, nil
	}
	ingresses := rbacv1.PolicyRule{APIGroups: []string{"networking.k8s.io"}, Resources: []string{"ingresses"}}
	for _, g := range grants {
		role := rbacObject(g.roleKind, g.role)
		if g.roleKind == "Role" {
			role.SetNamespace(g.binding.GetNamespace())
		}
		fields, err := c.storedFields(ctx, role)
		if err != nil {
			return NoRoles, err
		}
		if slices.ContainsFunc(fields.Rules, func(rule rbacv1.PolicyRule) bool { return allows(rule, ingresses, "list") }) {
			return Routes, nil
		}
	}
	return OnlyEndpoints, nil
}

// ApplyWithoutRoles is like Apply, but changes no role, binding or admission policy. It reports the rights of the plan that the account
// lacks, and returns whether there are any.
func (c *Cluster) ApplyWithoutRoles(ctx context.Context, plan Plan) (leftOut bool, err error) {
	c.warnAboutVersions(ctx)
	objects, err := plan.roleObjects()
	if err != nil {
		return false, err
	}
	for _, o := range objects {
		var missing []string
		switch o.GetKind() {
		case "ServiceAccount": // Deleting it is the way to revoke all its tokens.
			_, err = c.createIfMissing(ctx, o)
		case "Namespace":
			if o.GetName() == plan.Roles.Account.Namespace {
				_, err = c.createIfMissing(ctx, o)
			}
		case "Role", "ClusterRole", "RoleBinding", "ClusterRoleBinding":
			missing, err = c.missingRights(ctx, o)
		}
		if err != nil {
			return false, err
		}
		for _, text := range missing {
			c.reportf("left out", "%s", text)
			leftOut = true
		}
	}
	return leftOut, c.applyKindsAndClasses(ctx, plan)
}

func (c *Cluster) missingRights(ctx context.Context, planned *unstructured.Unstructured) (missing []string, err error) {
	want, err := fieldsOf(planned)
	if err != nil {
		return nil, err
	}
	have, err := c.storedFields(ctx, planned)
	if err != nil {
		return nil, err
	}
	for _, rule := range subtractPermissions(want.Rules, have.Rules) {
		missing = append(missing, describe(planned)+": "+describeRule(rule))
	}
	if len(want.Subjects) > 0 && !slices.Contains(have.Subjects, want.Subjects[0]) {
		missing = append(missing, describe(planned))
	}
	return missing, nil
}

// storedFields returns empty fields for an object that does not exist.
func (c *Cluster) storedFields(ctx context.Context, o *unstructured.Unstructured) (rbacFields, error) {
	stored, err := c.get(ctx, o)
	if stored == nil || err != nil {
		return rbacFields{}, err
	}
	return fieldsOf(stored)
}
