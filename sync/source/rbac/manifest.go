package rbac

import (
	"encoding/json"
	"fmt"
	"slices"
	"strings"

	"sigs.k8s.io/yaml"
)

// role is a Role of headgate's ServiceAccount, or a ClusterRole if namespace is "".
type role struct {
	namespace, name string
	bindingName     string // the name of its binding; "" means that it is not bound
	comment         string // printed as a comment above the role
	rules           []Rule
}

func (r role) kind() string {
	if r.namespace == "" {
		return "ClusterRole"
	}
	return "Role"
}

func groupIntoRoles(o Options) []role {
	var roles []role
	for _, rule := range Rules(o) {
		name := o.Account.Name + "-" + rule.roleSuffix
		i := slices.IndexFunc(roles, func(r role) bool { return r.name == name && r.namespace == rule.Namespace })
		if i < 0 {
			roles = append(roles, role{namespace: rule.Namespace, name: name, bindingName: name, comment: describeRole(rule.roleSuffix)})
			i = len(roles) - 1
		}
		roles[i].rules = append(roles[i].rules, rule)
	}
	return append(roles, o.grantedSecretsRoles()...)
}

func describeRole(suffix string) string {
	switch suffix {
	case readRole:
		return "Lets headgate read the objects that it serves, in all namespaces."
	case optionalRole:
		return "This role is optional: without it, headgate still serves traffic, but lacks the features named below."
	case secretsRole:
		return "Lets headgate read the Secrets of all namespaces. To allow only some namespaces, run: headgate bootstrap --secrets granted"
	case statusRole:
		return "Lets headgate write the status of objects, and create Events. It cannot change a spec."
	case leaseRole:
		return "Elects the host that writes status, if several hosts serve one cluster (status.leaseNamespace, status.leaseName)."
	case acmeRole:
		return "The only Secrets that headgate writes (acme.secretNamespace)."
	case apiServersRole:
		return "Without this role headgate knows only the API server in its kubeconfig."
	case caRole:
		return "Without this role headgate trusts only the CA in its kubeconfig."
	case clusterScopedRole:
		return "Lets headgate read the cluster-scoped objects that it needs."
	case configMapsRole:
		return "Lets headgate read only the ConfigMaps that its configuration names."
	case gatewayRole:
		return "Lets headgate serve Gateway API objects. It reads them once a GatewayClass names headgate."
	case gatewayServicesRole:
		return "A Service for each Gateway with spec.infrastructure. Without its admission policy, this role can redirect any Service."
	case companionsRole:
		return "Lets headgate manage companion Services. Anyone with this role can open a NodePort to any pod that the role covers."
	case companionLeaseRole:
		return "Lets the edge hosts elect the host that maintains the companion Services."
	case perNamespaceRole:
		return "The permissions that headgate needs in this namespace."
	default: // the roles for a default certificate and for the webhook's keys
		return "Lets headgate read one Secret that its configuration names."
	}
}

// namespacesToCreate returns headgate's own namespaces: for its ServiceAccount, its Leases and its ACME Secrets.
func namespacesToCreate(o Options) []string {
	list := []string{o.Account.Namespace}
	needsLease := o.WritesStatus || o.Companions
	if needsLease && !slices.Contains(list, o.LeaseNamespace) {
		list = append(list, o.LeaseNamespace)
	}
	if o.ACMENamespace != "" && !slices.Contains(list, o.ACMENamespace) {
		list = append(list, o.ACMENamespace)
	}
	return list
}

// yamlString quotes a name if YAML would otherwise not read it as a string. A namespace may be called 123 or null.
func yamlString(name string) string {
	var parsed any
	if err := yaml.Unmarshal([]byte(name), &parsed); err == nil && parsed == name {
		return name
	}
	return `"` + name + `"`
}

func joinYAMLStrings(names []string) string {
	quoted := make([]string, len(names))
	for i, name := range names {
		quoted[i] = yamlString(name)
	}
	return strings.Join(quoted, ", ")
}

func (o Options) admissionPolicies() []string {
	return slices.Concat(o.companionPolicyDocuments(), o.statusPolicies())
}

// YAML returns the namespaces, ServiceAccount, admission policies and roles, with a comment that explains each rule. command is the
// command line to name in the header.
func YAML(o Options, command string) []byte {
	var b strings.Builder
	scope := "in a whole cluster"
	if len(o.Namespaces) > 0 {
		scope = "in the namespaces " + strings.Join(o.Namespaces, ", ")
	}
	guarantee := "never writes a spec and never reads a pod"
	if o.GatewayServices || o.Companions { // Both features create Services, so headgate does write specs.
		guarantee = "never reads a pod"
	}
	fmt.Fprintf(&b, `# Made by: %s
# What headgate may do %s, and nothing else: each rule is needed, and together
# they are enough. It %s.
`, command, scope, guarantee)
	for i, n := range namespacesToCreate(o) {
		if i > 0 {
			b.WriteString("---\n")
		}
		fmt.Fprintf(&b, "apiVersion: v1\nkind: Namespace\nmetadata: {name: %s}\n", yamlString(n))
	}
	fmt.Fprintf(&b, "---\napiVersion: v1\nkind: ServiceAccount\nmetadata: {namespace: %s, name: %s}\n",
		yamlString(o.Account.Namespace), yamlString(o.Account.Name))
	for _, document := range o.admissionPolicies() {
		b.WriteString("---\n" + document)
	}
	for _, r := range groupIntoRoles(o) {
		r.writeYAML(&b, o.Account)
	}
	return []byte(b.String())
}

func (r role) metadata(name string) map[string]any {
	if r.namespace == "" {
		return map[string]any{"name": name}
	}
	return map[string]any{"namespace": r.namespace, "name": name}
}

func (r role) metadataYAML(name string) string {
	if r.namespace == "" {
		return "{name: " + yamlString(name) + "}"
	}
	return "{namespace: " + yamlString(r.namespace) + ", name: " + yamlString(name) + "}"
}

func (r role) writeYAML(b *strings.Builder, account Account) {
	fmt.Fprintf(b, "---\n# %s\napiVersion: rbac.authorization.k8s.io/v1\nkind: %s\nmetadata: %s\n",
		r.comment, r.kind(), r.metadataYAML(r.name))
	if len(r.rules) == 0 {
		b.WriteString("rules: []\n")
	} else {
		b.WriteString("rules:\n")
	}
	for _, rule := range r.rules {
		group := rule.Group
		if group == "" {
			group = `""`
		}
		names := ""
		if len(rule.Names) > 0 {
			names = ", resourceNames: [" + joinYAMLStrings(rule.Names) + "]"
		}
		fmt.Fprintf(b, "  # %s\n  - {apiGroups: [%s], resources: [%s]%s, verbs: [%s]}\n",
			rule.Why, group, rule.Resource, names, strings.Join(rule.Verbs, ", "))
	}
	if r.bindingName == "" {
		return
	}
	fmt.Fprintf(b, "---\napiVersion: rbac.authorization.k8s.io/v1\nkind: %sBinding\nmetadata: %s\n", r.kind(), r.metadataYAML(r.bindingName))
	fmt.Fprintf(b, "roleRef: {apiGroup: rbac.authorization.k8s.io, kind: %s, name: %s}\n", r.kind(), yamlString(r.name))
	fmt.Fprintf(b, "subjects:\n  - {kind: ServiceAccount, namespace: %s, name: %s}\n", yamlString(account.Namespace), yamlString(account.Name))
}

// JSON returns the same objects as the function YAML, but as a single List in JSON.
func JSON(o Options) ([]byte, error) {
	type object = map[string]any
	const group = "rbac.authorization.k8s.io"
	items := []object{}
	for _, n := range namespacesToCreate(o) {
		items = append(items, object{"apiVersion": "v1", "kind": "Namespace", "metadata": object{"name": n}})
	}
	items = append(items, object{
		"apiVersion": "v1", "kind": "ServiceAccount",
		"metadata": object{"namespace": o.Account.Namespace, "name": o.Account.Name},
	})
	for _, document := range o.admissionPolicies() {
		var item object
		if err := yaml.Unmarshal([]byte(document), &item); err != nil {
			return nil, fmt.Errorf("decode the admission policy: %w", err)
		}
		items = append(items, item)
	}
	for _, r := range groupIntoRoles(o) {
		rules := []object{}
		for _, rule := range r.rules {
			entry := object{"apiGroups": []string{rule.Group}, "resources": []string{rule.Resource}, "verbs": rule.Verbs}
			if len(rule.Names) > 0 {
				entry["resourceNames"] = rule.Names
			}
			rules = append(rules, entry)
		}
		items = append(items, object{"apiVersion": group + "/v1", "kind": r.kind(), "metadata": r.metadata(r.name), "rules": rules})
		if r.bindingName == "" {
			continue
		}
		items = append(items, object{
			"apiVersion": group + "/v1", "kind": r.kind() + "Binding", "metadata": r.metadata(r.bindingName),
			"roleRef":  object{"apiGroup": group, "kind": r.kind(), "name": r.name},
			"subjects": []object{{"kind": "ServiceAccount", "namespace": o.Account.Namespace, "name": o.Account.Name}},
		})
	}
	text, err := json.MarshalIndent(object{"apiVersion": "v1", "kind": "List", "items": items}, "", "  ")
	if err != nil {
		return nil, fmt.Errorf("encode the roles: %w", err)
	}
	return append(text, '\n'), nil
}
