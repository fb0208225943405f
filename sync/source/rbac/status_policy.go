package rbac

import (
	"fmt"
	"strings"

	"headgate/gateway/snapshot"
)

// policyName returns the name of an admission policy. Policies are cluster-scoped, so the name includes the account's namespace to
// keep two installations apart.
func (a Account) policyName(purpose string) string { return a.Name + "-" + purpose + "." + a.Namespace }

func (a Account) userName() string { return "system:serviceaccount:" + a.Namespace + ":" + a.Name }

// statusPolicies returns the YAML documents of ValidatingAdmissionPolicies and their bindings. They ensure that headgate changes nothing
// but the status in other people's objects. RBAC alone cannot enforce that, because a write to /status can also change annotations.
func (o Options) statusPolicies() []string {
	if !o.WritesStatus || o.NoStatusPolicy { // headgate writes no status, or the administrator has passed --no-status-policy.
		return nil
	}
	// Each policy is followed by its binding, and is named after the role that it restricts, such as statusRole.
	text := fmt.Sprintf(statusPolicyTemplate+policyBindingTemplate, o.Account.policyName(statusRole), o.Account.userName())
	if o.GatewayServices { // headgate may also write a Service for each Gateway.
		text += "---\n" + fmt.Sprintf(gatewayServicesPolicyTemplate+policyBindingTemplate,
			o.Account.policyName(gatewayServicesRole), o.Account.userName(), snapshot.CompanionLabel)
	}
	return strings.Split(text, "---\n")
}

// statusPolicyTemplate takes two arguments: the policy's name and the account's user name. The API server ignores a changed spec in a
// request for /status, so the policy has to compare only the metadata.
const statusPolicyTemplate = `# Whoever may write a status may also change the object's annotations, such as an allow-list.
# This policy prevents that. It needs Kubernetes 1.30; for an older cluster, leave it out with --no-status-policy.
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
      - apiGroups: ["", networking.k8s.io]
        apiVersions: ["*"]
        resources: [services/status, ingresses/status]
        operations: [UPDATE]
        scope: "*"
      - {apiGroups: [gateway.networking.k8s.io, headgate.io], apiVersions: ["*"], resources: ["*/status"], operations: [UPDATE], scope: "*"}
      - {apiGroups: [events.k8s.io], apiVersions: ["*"], resources: [events], operations: [UPDATE], scope: "*"}
  matchConditions:
    - name: written-by-headgate
      expression: request.userInfo.username == '%[2]s'
  validations:
    - message: headgate may change only the status of this object, not its metadata
      expression: >-
        object.metadata.?annotations == oldObject.metadata.?annotations &&
        object.metadata.?labels == oldObject.metadata.?labels &&
        object.metadata.?finalizers == oldObject.metadata.?finalizers &&
        object.metadata.?ownerReferences == oldObject.metadata.?ownerReferences &&
        object.metadata.?generateName == oldObject.metadata.?generateName
    - message: headgate may change only its own Events
      expression: request.resource.resource != 'events' || dyn(oldObject).?reportingController.orValue('') == 'headgate.io/gateway'
`

// gatewayServicesPolicyTemplate takes the same two arguments, and a third: the label that marks companions. Companions are the NodePort
// Services that headgate creates to reach pods.
const gatewayServicesPolicyTemplate = `# This policy limits --gateway-services to objects that a Gateway owns, and to companions.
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
      - {apiGroups: [""], apiVersions: [v1], resources: [services], operations: [UPDATE, DELETE], scope: "*"}
      - {apiGroups: [discovery.k8s.io], apiVersions: [v1], resources: [endpointslices], operations: [UPDATE, DELETE], scope: "*"}
  matchConditions:
    - name: written-by-headgate
      expression: request.userInfo.username == '%[2]s'
  validations:
    - message: headgate may write only Services and EndpointSlices that a Gateway owns, and companions
      expression: >-
        has(oldObject.metadata.ownerReferences) && oldObject.metadata.ownerReferences.exists(o, o.kind == 'Gateway') ||
        request.resource.resource == 'services' && has(oldObject.metadata.labels) && '%[3]s' in oldObject.metadata.labels
`

const policyBindingTemplate = `---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicyBinding
metadata: {name: %[1]s}
spec:
  policyName: %[1]s
  validationActions: [Deny]
`
