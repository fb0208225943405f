# Made by: headgate rbac
# What headgate may do in a whole cluster, and nothing else: each rule is needed, and together
# they are enough. It never writes a spec and never reads a pod.
apiVersion: v1
kind: Namespace
metadata: {name: headgate-system}
---
apiVersion: v1
kind: ServiceAccount
metadata: {namespace: headgate-system, name: headgate}
---
# Whoever may write a status may also change the object's annotations, such as an allowlist.
# This policy prevents that. It needs Kubernetes 1.30; for an older cluster, leave it out with --no-status-policy.
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata: {name: headgate-status.headgate-system}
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
      expression: request.userInfo.username == 'system:serviceaccount:headgate-system:headgate'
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
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicyBinding
metadata: {name: headgate-status.headgate-system}
spec:
  policyName: headgate-status.headgate-system
  validationActions: [Deny]
---
# Lets headgate read the objects that it serves, in all namespaces.
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata: {name: headgate-read}
rules:
  # Which Ingresses are ours: the controller of their IngressClass. IngressClasses belong to no namespace.
  - {apiGroups: [networking.k8s.io], resources: [ingressclasses], verbs: [list, watch]}
  # Hosts, paths and backends. get: publish.clearOnStop reads the Ingress again before it removes the addresses.
  - {apiGroups: [networking.k8s.io], resources: [ingresses], verbs: [get, list, watch]}
  # Ports of the Services.
  - {apiGroups: [""], resources: [services], verbs: [list, watch]}
  # Addresses of the pods.
  - {apiGroups: [discovery.k8s.io], resources: [endpointslices], verbs: [list, watch]}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata: {name: headgate-read}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: headgate-read}
subjects:
  - {kind: ServiceAccount, namespace: headgate-system, name: headgate}
---
# This role is optional: without it, headgate still serves traffic, but lacks the features named below.
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata: {name: headgate-optional}
rules:
  # Addresses and pod networks of the nodes, for routes to pods and for NodePorts.
  - {apiGroups: [""], resources: [nodes], verbs: [list, watch]}
  # With Calico: the pod networks of each node, for routes to pods.
  - {apiGroups: [crd.projectcalico.org], resources: [blockaffinities], verbs: [list, watch]}
  # With Calico's v3 CRDs: the pod networks of each node, for routes to pods.
  - {apiGroups: [projectcalico.org], resources: [blockaffinities], verbs: [list, watch]}
  # With Cilium: the pod networks of each node, for routes to pods.
  - {apiGroups: [cilium.io], resources: [ciliumnodes], verbs: [list, watch]}
  # Which Gateways are ours: the controller of their GatewayClass.
  - {apiGroups: [gateway.networking.k8s.io], resources: [gatewayclasses], verbs: [list, watch]}
  # Headers and FastCGI parameters. Only those that annotations name are asked for; RBAC cannot say so.
  - {apiGroups: [""], resources: [configmaps], verbs: [list, watch]}
  # Authentication, limits, caching and plugins, for the objects that name a policy.
  - {apiGroups: [headgate.io], resources: [edgepolicies], verbs: [list, watch]}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata: {name: headgate-optional}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: headgate-optional}
subjects:
  - {kind: ServiceAccount, namespace: headgate-system, name: headgate}
---
# Lets headgate read the Secrets of all namespaces. To allow only some namespaces, run: headgate bootstrap --secrets granted
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata: {name: headgate-secrets}
rules:
  # Certificates, keys and passwords. Only those of type kubernetes.io/tls, and of type Opaque those that are named, are asked for; RBAC cannot say so.
  - {apiGroups: [""], resources: [secrets], verbs: [list, watch]}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata: {name: headgate-secrets}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: headgate-secrets}
subjects:
  - {kind: ServiceAccount, namespace: headgate-system, name: headgate}
---
# Lets headgate write the status of objects, and create Events. It cannot change a spec.
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata: {name: headgate-status}
rules:
  # Writes publish.addresses into the status of each served Ingress.
  - {apiGroups: [networking.k8s.io], resources: [ingresses/status], verbs: [patch]}
  # Reports what is wrong with an object as an Event on it; patch keeps the Event as long as the problem lasts.
  - {apiGroups: [events.k8s.io], resources: [events], verbs: [create, patch]}
  # The conditions of each EdgePolicy, and the number of its users.
  - {apiGroups: [headgate.io], resources: [edgepolicies/status], verbs: [patch]}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata: {name: headgate-status}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: headgate-status}
subjects:
  - {kind: ServiceAccount, namespace: headgate-system, name: headgate}
---
# Elects the host that writes status, if several hosts serve one cluster (status.leaseNamespace, status.leaseName).
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata: {namespace: headgate-system, name: headgate-lease}
rules:
  # The Lease that elects the one host which writes status and Events. RBAC cannot limit create to a name.
  - {apiGroups: [coordination.k8s.io], resources: [leases], verbs: [create]}
  # Renewing and releasing that Lease. It also records which Ingresses without a class are served.
  - {apiGroups: [coordination.k8s.io], resources: [leases], resourceNames: [edge-status], verbs: [get, update]}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata: {namespace: headgate-system, name: headgate-lease}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: Role, name: headgate-lease}
subjects:
  - {kind: ServiceAccount, namespace: headgate-system, name: headgate}
---
# Without this role headgate trusts only the CA in its kubeconfig.
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata: {namespace: headgate-system, name: headgate-cluster-ca}
rules:
  # The cluster's CA certificates, so that the connection survives a rotation of the CA.
  - {apiGroups: [""], resources: [configmaps], resourceNames: [kube-root-ca.crt], verbs: [get]}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata: {namespace: headgate-system, name: headgate-cluster-ca}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: Role, name: headgate-cluster-ca}
subjects:
  - {kind: ServiceAccount, namespace: headgate-system, name: headgate}
