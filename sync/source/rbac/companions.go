package rbac

import (
	"fmt"
	"strings"

	"headgate/gateway/snapshot"
)

// A companion is a NodePort Service that headgate creates next to a Service whose pods it cannot reach directly.
// The permissions for companions have separate roles, so that applying the default roles again does not revoke them.
const (
	companionsRole     = "companions"
	companionLeaseRole = "companions-lease"
)

// CompanionLease returns the Lease that elects the host which maintains the companions of a cluster.
func (o Options) CompanionLease() snapshot.Key {
	return snapshot.Key{Namespace: o.LeaseNamespace, Name: o.LeaseName + "-companions"}
}

func (o Options) companionRules() (rules []Rule) {
	if !o.Companions {
		return nil
	}
	namespaces := o.Namespaces
	if len(namespaces) == 0 {
		namespaces = []string{""} // one cluster-wide rule
	}
	for _, namespace := range namespaces {
		rules = append(rules, Rule{
			Why:       "A Service of type NodePort beside each Service whose pods cannot be reached (reach.companions).",
			Namespace: namespace, Resource: "services", Verbs: []string{"get", "create", "update", "delete"}, roleSuffix: companionsRole,
		})
	}
	lease := o.CompanionLease()
	return append(rules, Rule{
		Why:       "The Lease that elects the host which maintains the companions. RBAC cannot limit create to a name.",
		Namespace: lease.Namespace, Group: "coordination.k8s.io", Resource: "leases", Verbs: []string{"create"}, roleSuffix: companionLeaseRole,
	}, Rule{
		Why:       "Lets the elected host renew the Lease for the companion Services.",
		Namespace: lease.Namespace, Group: "coordination.k8s.io", Resource: "leases", Names: []string{lease.Name},
		Verbs: []string{"get", "update"}, roleSuffix: companionLeaseRole,
	})
}

// The admission policy must be applied before the roles, because the roles alone would allow writing any Service.
func (o Options) companionPolicyDocuments() []string {
	if !o.Companions {
		return nil
	}
	text := fmt.Sprintf(companionPolicyTemplate+policyBindingTemplate,
		o.Account.CompanionPolicy(), o.Account.userName(), snapshot.CompanionPrefix, snapshot.CompanionLabel)
	return strings.Split(text, "---\n")
}

// CompanionPolicy is the name of the admission policy for companions, and of its binding.
func (a Account) CompanionPolicy() string { return a.policyName(companionsRole) }

// companionPolicyTemplate takes four arguments: the policy's name, the account's user name, the name prefix of companions, and their label.
const companionPolicyTemplate = `# RBAC cannot limit which Services an account writes, so this policy does. It needs Kubernetes 1.30.
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata: {name: %[1]s}
spec:
  failurePolicy: Fail
  matchConstraints:
    matchPolicy: Equivalent
    namespaceSelector: {}
    objectSelector: {}
    resourceRules:
      - {apiGroups: [""], apiVersions: [v1], resources: [services], operations: [CREATE, UPDATE, DELETE], scope: "*"}
  matchConditions:
    - name: written-by-headgate
      expression: request.userInfo.username == '%[2]s'
  variables:
    # The Service before and after the request.
    - name: versions
      expression: "[oldObject, object].filter(s, s != null)"
    # An account that also has the role of --gateway-services may still write the Services of Gateways.
    - name: ofGateway
      expression: >-
        variables.versions.all(s, has(s.metadata.ownerReferences) && s.metadata.ownerReferences.exists(o, o.kind == 'Gateway')) &&
        authorizer.group('discovery.k8s.io').resource('endpointslices').namespace(request.namespace).check('create').allowed()
  validations:
    - message: headgate may write only Services that are named %[3]s* and have the label %[4]s
      expression: >-
        variables.ofGateway || variables.versions.all(s,
        s.metadata.name.startsWith('%[3]s') && has(s.metadata.labels) && '%[4]s' in s.metadata.labels)
    - message: a companion must have the type NodePort, externalTrafficPolicy Local, a selector, no externalIPs, and its Service as owner
      expression: >-
        variables.ofGateway || object == null ||
        object.spec.type == 'NodePort' && object.spec.externalTrafficPolicy == 'Local' &&
        has(object.spec.selector) && !has(object.spec.externalIPs) && has(object.metadata.ownerReferences) &&
        object.metadata.ownerReferences.all(o, o.kind == 'Service' && o.name == object.metadata.labels['%[4]s'])
`
