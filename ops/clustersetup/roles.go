package clustersetup

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"strings"

	rbacv1 "k8s.io/api/rbac/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"
	"k8s.io/apimachinery/pkg/runtime"

	"headgate/sync/source/rbac"
)

// This file brings the cluster's roles and bindings in line with a Plan, which says what headgate's ServiceAccount needs. Missing
// permissions are added. Unneeded permissions are only reported, unless Plan.Prune asks to remove them.

type rbacFields struct {
	Rules    []rbacv1.PolicyRule `json:"rules,omitempty"`
	Subjects []rbacv1.Subject    `json:"subjects,omitempty"`
	RoleRef  *rbacv1.RoleRef     `json:"roleRef,omitempty"`
}

func fieldsOf(o *unstructured.Unstructured) (rbacFields, error) {
	var fields rbacFields
	err := runtime.DefaultUnstructuredConverter.FromUnstructured(o.Object, &fields)
	return fields, objectError("decode", o, err)
}

func (c *Cluster) updateRBACFields(ctx context.Context, stored *unstructured.Unstructured, fields rbacFields) error {
	encoded, err := runtime.DefaultUnstructuredConverter.ToUnstructured(&fields)
	if err != nil {
		return objectError("encode", stored, err)
	}
	maps.Copy(stored.Object, encoded)
	return c.update(ctx, stored)
}

func (c *Cluster) applyRole(ctx context.Context, role *unstructured.Unstructured, plan Plan) error {
	stored, err := c.get(ctx, role)
	if err != nil {
		return err
	}
	if stored == nil {
		return c.create(ctx, role)
	}
	want, err := fieldsOf(role)
	if err != nil {
		return err
	}
	have, err := fieldsOf(stored)
	if err != nil {
		return err
	}
	missing := subtractPermissions(want.Rules, have.Rules)
	extra := subtractPermissions(have.Rules, want.Rules)
	if len(missing) == 0 && len(extra) == 0 {
		c.reportf("unchanged", "%s", describe(role))
		return nil
	}
	extraOutcome := "kept"
	if plan.Prune && len(extra) > 0 {
		extraOutcome = "removed"
		err = c.updateRBACFields(ctx, stored, want) // Replacing all rules also adds the missing ones.
	} else if len(missing) > 0 {
		err = c.updateRBACFields(ctx, stored, rbacFields{Rules: append(have.Rules, missing...)})
	}
	if err != nil {
		return err
	}
	for _, rule := range missing {
		c.reportf("added", "%s: %s", describe(role), describeRule(rule))
	}
	for _, rule := range extra {
		c.reportf(extraOutcome, "%s: %s (not needed with these options)", describe(role), describeRule(rule))
	}
	return nil
}

// subtractPermissions returns the permissions in rules that are not in subtracted, as one rule per resource.
//
// "*" is compared like any other name, and so does not cancel "list". The result can thus have too many permissions, but never too few.
func subtractPermissions(rules, subtracted []rbacv1.PolicyRule) []rbacv1.PolicyRule {
	var notGranted []rbacv1.PolicyRule
	for _, rule := range rules {
		if len(rule.NonResourceURLs) > 0 { // headgate's own roles have no such rules, so there is nothing to compare them with.
			notGranted = append(notGranted, rule)
		}
		for _, group := range rule.APIGroups {
			for _, resource := range rule.Resources {
				remaining := rbacv1.PolicyRule{APIGroups: []string{group}, Resources: []string{resource}, ResourceNames: rule.ResourceNames}
				for _, verb := range rule.Verbs {
					if !slices.ContainsFunc(subtracted, func(other rbacv1.PolicyRule) bool { return allows(other, remaining, verb) }) {
						remaining.Verbs = append(remaining.Verbs, verb)
					}
				}
				if len(remaining.Verbs) > 0 {
					notGranted = append(notGranted, remaining)
				}
			}
		}
	}
	return notGranted
}

// allows reports whether rule grants a verb on target, which has exactly one API group and one resource. A rule without names applies to
// all objects.
func allows(rule, target rbacv1.PolicyRule, verb string) bool {
	if len(rule.ResourceNames) > 0 {
		unlisted := func(name string) bool { return !slices.Contains(rule.ResourceNames, name) }
		if len(target.ResourceNames) == 0 || slices.ContainsFunc(target.ResourceNames, unlisted) {
			return false
		}
	}
	return slices.Contains(rule.Verbs, verb) &&
		slices.Contains(rule.APIGroups, target.APIGroups[0]) && slices.Contains(rule.Resources, target.Resources[0])
}

func describeRule(rule rbacv1.PolicyRule) string {
	words := slices.Concat([]string{strings.Join(rule.Verbs, ", ")}, rule.NonResourceURLs)
	if len(rule.Resources) > 0 {
		// The core API group is "", so its resources would end with a dot.
		words = append(words, strings.TrimSuffix(rule.Resources[0]+"."+rule.APIGroups[0], "."))
	}
	return strings.Join(append(words, rule.ResourceNames...), " ")
}

func (c *Cluster) applyBinding(ctx context.Context, binding *unstructured.Unstructured) error {
	stored, err := c.get(ctx, binding)
	if err != nil {
		return err
	}
	if stored == nil {
		return c.create(ctx, binding)
	}
	want, err := fieldsOf(binding)
	if err != nil {
		return err
	}
	have, err := fieldsOf(stored)
	switch {
	case err != nil:
		return err
	case *have.RoleRef != *want.RoleRef:
		return fmt.Errorf("%s: roleRef names the %s %s, and cannot be changed; delete the binding, and run this command again",
			describe(binding), have.RoleRef.Kind, have.RoleRef.Name)
	case slices.Contains(have.Subjects, want.Subjects[0]): // The ServiceAccount is the only subject of a planned binding.
		c.reportf("unchanged", "%s", describe(binding))
		return nil
	}
	if err := c.updateRBACFields(ctx, stored, rbacFields{Subjects: append(have.Subjects, want.Subjects...)}); err != nil {
		return err
	}
	c.reportf("added", "%s: the ServiceAccount %s/%s", describe(binding), want.Subjects[0].Namespace, want.Subjects[0].Name)
	return nil
}

// grant is a binding that gives a role to the ServiceAccount.
type grant struct {
	binding        *unstructured.Unstructured
	role, roleKind string
	otherSubjects  []rbacv1.Subject
}

func (c *Cluster) grantsOf(ctx context.Context, account rbac.Account) ([]grant, error) {
	all, err := c.allGrantsOf(ctx, account)
	// headgate names its bindings after its roles.
	return slices.DeleteFunc(all, func(g grant) bool { return !slices.Contains(account.RoleNames(), g.binding.GetName()) }), err
}

// allGrantsOf includes the bindings that an administrator has written.
func (c *Cluster) allGrantsOf(ctx context.Context, account rbac.Account) ([]grant, error) {
	subject := rbacv1.Subject{Kind: rbacv1.ServiceAccountKind, Namespace: account.Namespace, Name: account.Name}
	var grants []grant
	for _, resource := range []string{"clusterrolebindings", "rolebindings"} {
		list, err := c.dynamic.Resource(rbacv1.SchemeGroupVersion.WithResource(resource)).List(ctx, metav1.ListOptions{})
		if err != nil {
			return nil, withAdvice("list the "+resource, err)
		}
		for _, binding := range list.Items {
			if binding.GetNamespace() != "" && binding.GetName() == account.SecretsRole() {
				continue // An administrator has let headgate read this namespace's Secrets. No plan has that binding, and it must not be pruned.
			}
			fields, err := fieldsOf(&binding)
			if err != nil {
				return nil, err
			}
			if i := slices.Index(fields.Subjects, subject); i >= 0 {
				grants = append(grants, grant{
					binding: &binding, role: fields.RoleRef.Name, roleKind: fields.RoleRef.Kind, otherSubjects: slices.Delete(fields.Subjects, i, i+1),
				})
			}
		}
	}
	return grants, nil
}

func (c *Cluster) reviewOtherBindings(ctx context.Context, planned []*unstructured.Unstructured, plan Plan) error {
	grants, err := c.grantsOf(ctx, plan.Roles.Account)
	if err != nil {
		return err
	}
	for _, g := range grants {
		name := describe(g.binding)
		if slices.ContainsFunc(planned, func(o *unstructured.Unstructured) bool { return describe(o) == name }) {
			continue
		}
		if !plan.Prune {
			c.reportf("kept", "%s (not needed with these options)", name)
			continue
		}
		if len(g.otherSubjects) > 0 {
			err = c.updateRBACFields(ctx, g.binding, rbacFields{Subjects: g.otherSubjects})
			name += ": the ServiceAccount"
		} else {
			err = c.resourceOf(g.binding).Delete(ctx, g.binding.GetName(), metav1.DeleteOptions{})
			err = objectError("delete", g.binding, err)
		}
		if err != nil {
			return err
		}
		c.reportf("removed", "%s (not needed with these options)", name)
	}
	return nil
}

// LimitedTo returns the namespaces to which an account is currently limited. The result is empty if it has no roles yet, or may read
// the whole cluster.
func (c *Cluster) LimitedTo(ctx context.Context, account rbac.Account) ([]string, error) {
	grants, err := c.grantsOf(ctx, account)
	if err != nil {
		return nil, err
	}
	// An account that reads the whole cluster has one of two setups. In the first, it may read all Secrets. In the second, it may read
	// everything except Secrets (ReadRole), and each namespace grants its Secrets separately. NoSecretsRole has no permissions, and exists
	// only to mark the second setup.
	readsAllSecrets := bindsRole(grants, account.SecretsRole())
	readsAllButSecrets := bindsRole(grants, account.NoSecretsRole()) && bindsRole(grants, account.ReadRole())
	if readsAllSecrets || readsAllButSecrets {
		return nil, nil
	}
	var namespaces []string
	for _, g := range grants {
		if g.role == account.NamespaceRole() {
			namespaces = append(namespaces, g.binding.GetNamespace())
		}
	}
	return namespaces, nil
}
