// Package rbac generates the least-privilege RBAC roles that headgate needs, for a whole cluster or for some namespaces. The package does
// no I/O.
package rbac

import (
	"slices"
	"strings"

	"headgate/config"
	"headgate/gateway/snapshot"
)

// RootCAConfigMap is the ConfigMap in which Kubernetes publishes the cluster's CA certificates. Every namespace has one.
const RootCAConfigMap = "kube-root-ca.crt"

// Options selects the features that need permissions. The zero value reads the whole cluster and writes nothing.
type Options struct {
	// Namespaces limits access to these namespaces. Empty means the whole cluster.
	Namespaces []string
	// GrantedSecrets leaves out the right to list Secrets. An administrator grants it for single namespaces.
	GrantedSecrets bool
	// NoStatusPolicy leaves out the admission policies that limit writes to statuses, for Kubernetes before 1.30.
	NoStatusPolicy bool
	Features       []snapshot.Feature
	// DefaultCertificate is the namespace/name of a Secret that must be readable even outside Namespaces, or "".
	DefaultCertificate string
	// ClassCertificates are like DefaultCertificate, for the default certificates of individual Ingress classes.
	ClassCertificates []string
	// WebhookSecret is like DefaultCertificate, for the keys of the admission webhook.
	WebhookSecret string
	// ACMENamespace is the namespace in which ACME certificates are stored as Secrets, or "" if they are not.
	ACMENamespace string
	// ConfigMaps must be readable by name, even outside Namespaces.
	ConfigMaps []snapshot.Key
	// WritesStatus adds writing statuses and Events, and access to the Lease that elects the host which writes them.
	WritesStatus              bool
	LeaseNamespace, LeaseName string
	// LoadBalancers adds writing addresses into the status of LoadBalancer Services.
	LoadBalancers bool
	// GatewayAPI adds reading Gateway API objects and writing their status. GatewayServices implies that, and also adds writing the
	// Services of Gateways.
	GatewayAPI, GatewayServices bool
	// Companions adds writing the NodePort Services that headgate creates to reach pods, and an admission policy that forbids writing any
	// other Service.
	Companions bool
	// EndpointsOnly limits reading to Services, EndpointSlices, Nodes and the nodes' pod address blocks. That is enough for an
	// additional cluster, which only supplies endpoints.
	EndpointsOnly bool
	// Account is the subject of the role bindings. Its name is the prefix of all role names.
	Account Account
}

// Account is a ServiceAccount.
type Account struct{ Namespace, Name string }

// From derives the options from a configuration, with the default ServiceAccount.
func From(c config.Config) Options {
	return Options{
		Namespaces:         c.Namespaces,
		DefaultCertificate: c.DefaultCertificate,
		Features:           c.Features(),
		ConfigMaps:         namedConfigMaps(c),
		ClassCertificates:  c.ClassCertificates(),
		WritesStatus:       c.Status.Enabled,
		LeaseNamespace:     c.Status.LeaseNamespace,
		LeaseName:          c.Status.LeaseName,
		LoadBalancers:      c.LoadBalancer.Enabled(),
		WebhookSecret:      c.Webhook.WatchedSecret(),
		ACMENamespace:      c.ACME.StorageNamespace(),
		GatewayAPI:         len(c.Gateways) > 0,
		Companions:         c.Reach.Companions,
		Account:            Account{Namespace: "headgate-system", Name: "headgate"},
	}
}

// WithLaterFeatures adds the permissions for the features that an administrator may turn on without preparing the cluster again.
func (o Options) WithLaterFeatures(c config.Config) Options {
	if !o.EndpointsOnly {
		o.GatewayAPI, o.LoadBalancers, o.ACMENamespace = true, true, c.ACME.SecretNamespace
	}
	return o
}

func namedConfigMaps(c config.Config) []snapshot.Key {
	keys := c.ConfigMaps()
	if len(c.SettingsConfigMaps()) == 0 {
		return keys
	}
	// The configuration names a ConfigMap with ingress-nginx's settings, which can in turn name ConfigMaps with headers. Its content is not
	// known here, so include every ConfigMap from the setting sharedConfigMaps.
	for _, name := range c.SharedConfigMaps {
		if key, ok := config.ParseKey(name); ok && !slices.Contains(keys, key) {
			keys = append(keys, key)
		}
	}
	return keys
}

// Rule is one RBAC rule: verbs on one resource, in one namespace or cluster-wide.
type Rule struct {
	// Why explains the rule's purpose. It is printed as a comment in the YAML.
	Why string
	// Kind names the kind from snapshot.Kinds that the rule depends on, or is "". It is set if the rule watches that kind, or if the rule is
	// only useful where the kind is installed, as for writing the status of EdgePolicies.
	Kind string
	// Namespace is where the rule applies, or "" for the whole cluster.
	Namespace string
	// Group is "" for the core group. Resource may name a subresource ("ingresses/status").
	Group, Resource string
	// Names limits the rule to objects with these names. Empty means all.
	Names []string
	Verbs []string

	roleSuffix string
}

func (r Rule) OnlyName() string {
	if len(r.Names) != 1 {
		return ""
	}
	return r.Names[0]
}

// The name suffixes of the roles. If headgate is limited to some namespaces, each of them gets one perNamespaceRole, which holds all rules
// from namespacedRules.
const (
	readRole               = "read"
	optionalRole           = "optional"
	secretsRole            = "secrets"
	statusRole             = "status"
	leaseRole              = "lease"
	clusterScopedRole      = "classes" // for cluster-scoped kinds, such as IngressClass
	perNamespaceRole       = "edge"
	configMapsRole         = "configmaps"
	defaultCertificateRole = "default-certificate"
	webhookRole            = "webhook"
	acmeRole               = "acme"
	apiServersRole         = "api-servers"
	caRole                 = "cluster-ca"
)

// Rules returns all rules, in the order in which they are printed.
//
// Informers need "list" and "watch", but not "get". A server that streams the initial list through the watch (KEP-3157, on by default
// since Kubernetes 1.34) does not even need "list", but client-go falls back to it on older servers.
func Rules(o Options) []Rule {
	var rules []Rule
	for _, kind := range o.watchedKinds() {
		if !kind.Namespaced {
			rules = append(rules, o.watchRule(kind))
		}
	}
	if len(o.Namespaces) == 0 {
		const allNamespaces = ""
		rules = append(rules, o.namespacedRules(allNamespaces)...)
	} else {
		for _, namespace := range o.Namespaces {
			for _, r := range o.namespacedRules(namespace) {
				r.roleSuffix = perNamespaceRole
				rules = append(rules, r)
			}
		}
		// With a list of namespaces, the rules above may not cover the EndpointSlice that lists the API servers.
		rules = append(rules, o.apiServerRules()...)
	}
	rules = append(rules, o.configuredSecretRules()...)
	for _, key := range o.ConfigMaps {
		rules = append(rules, Rule{
			Why:       "A ConfigMap that the configuration names (compat.ingressNginx, sharedConfigMaps).",
			Namespace: key.Namespace, Resource: "configmaps", Names: []string{key.Name}, Verbs: []string{"list", "watch"},
			roleSuffix: configMapsRole,
		})
	}
	if o.ACMENamespace != "" {
		rules = append(rules, Rule{
			Why:       "The account and the certificates of ACME, for all edge hosts. RBAC cannot limit create to names.",
			Namespace: o.ACMENamespace, Resource: "secrets", Verbs: []string{"get", "list", "watch", "create", "update", "delete"},
			roleSuffix: acmeRole,
		})
	}
	if o.WritesStatus {
		rules = append(rules, leaseRules(o)...)
	}
	rules = append(rules, Rule{
		Why:       "The cluster's CA certificates, so that the connection survives a rotation of the CA.",
		Namespace: o.Account.Namespace, Resource: "configmaps", Names: []string{RootCAConfigMap}, Verbs: []string{"get"}, roleSuffix: caRole,
	})
	return slices.Concat(rules, o.gatewayRules(), o.companionRules())
}

func (o Options) watchRule(kind snapshot.Kind) Rule {
	r := Rule{
		Why: kind.RBACComment, Kind: kind.Name, Group: kind.Group, Resource: kind.Resource,
		Verbs: []string{"list", "watch"}, roleSuffix: readRole,
	}
	switch {
	case kind.Optional():
		r.roleSuffix = optionalRole
	case kind.Name == "Secret":
		r.roleSuffix = secretsRole
	case kind.Name == "Ingress" && o.WritesStatus:
		// Before a stopping headgate removes its addresses from an Ingress's status, it reads the Ingress again. That needs "get".
		r.Verbs = []string{"get", "list", "watch"}
		r.Why += " get: publish.clearOnStop reads the Ingress again before it removes the addresses."
	case !kind.Namespaced && len(o.Namespaces) > 0:
		// If headgate is limited to some namespaces, the namespaced kinds go into perNamespaceRole instead of readRole. A Role cannot cover
		// cluster-scoped kinds, so they need a ClusterRole of their own.
		r.roleSuffix = clusterScopedRole
	}
	return r
}

func (o Options) namespacedRules(namespace string) []Rule {
	var rules []Rule
	for _, kind := range o.watchedKinds() {
		grantedSeparately := kind.Name == "Secret" && o.GrantedSecrets
		if kind.Namespaced && !grantedSeparately {
			rules = append(rules, o.watchRule(kind))
		}
	}
	if o.WritesStatus {
		rules = append(rules,
			Rule{
				Why:   "Writes publish.addresses into the status of each served Ingress.",
				Group: "networking.k8s.io", Resource: "ingresses/status", Verbs: []string{"patch"}, roleSuffix: statusRole,
			},
			Rule{
				Why:   "Reports what is wrong with an object as an Event on it; patch keeps the Event as long as the problem lasts.",
				Group: "events.k8s.io", Resource: "events", Verbs: []string{"create", "patch"}, roleSuffix: statusRole,
			})
	}
	edgePolicy, _ := snapshot.KindNamed(snapshot.KindEdgePolicy)
	readsEdgePolicies := slices.Contains(o.Features, edgePolicy.Feature)
	if o.WritesStatus && readsEdgePolicies {
		rules = append(rules, Rule{
			Why:  "The conditions of each EdgePolicy, and the number of its users.",
			Kind: edgePolicy.Name, Group: edgePolicy.Group, Resource: edgePolicy.Resource + "/status",
			Verbs: []string{"patch"}, roleSuffix: statusRole,
		})
	}
	if o.WritesStatus && o.LoadBalancers {
		rules = append(rules, Rule{
			Why:      "Writes the addresses from loadBalancer.pools into the status of each served Service of type LoadBalancer.",
			Resource: "services/status", Verbs: []string{"patch"}, roleSuffix: statusRole,
		})
	}
	for i := range rules {
		rules[i].Namespace = namespace
	}
	return rules
}

// RBAC's resourceNames also apply to a list or watch that selects this name.
func (o Options) namedSecretRules(key, role, description string) []Rule {
	namespace, name, found := strings.Cut(key, "/")
	if !found || o.readsSecretsOf(namespace) {
		return nil
	}
	return []Rule{{
		Why:       description + ", and no other Secret of its namespace.",
		Namespace: namespace, Resource: "secrets", Names: []string{name}, Verbs: []string{"list", "watch"}, roleSuffix: role,
	}}
}

func (o Options) apiServerRules() []Rule {
	if slices.Contains(o.Namespaces, "default") {
		return nil
	}
	return []Rule{{
		Why:       "The addresses of the other API servers, to use when the one in the kubeconfig fails.",
		Namespace: "default", Group: "discovery.k8s.io", Resource: "endpointslices", Names: []string{"kubernetes"},
		Verbs: []string{"list"}, roleSuffix: apiServersRole,
	}}
}

// RoleNames returns every name that a role of this account can have, whatever the options.
func (a Account) RoleNames() []string {
	names := []string{
		readRole, optionalRole, secretsRole, statusRole, leaseRole, clusterScopedRole, perNamespaceRole, configMapsRole, defaultCertificateRole,
		webhookRole, acmeRole,
		apiServersRole, caRole, gatewayRole, gatewayServicesRole, companionsRole, companionLeaseRole,
	}
	for i, role := range names {
		names[i] = a.Name + "-" + role
	}
	return names
}

// HostSecret is the name of the empty Secret to which the tokens of one edge host are bound. The API server accepts them only while that
// Secret exists, so deleting it revokes this host and no other.
func (a Account) HostSecret(host string) string { return a.Name + "-host-" + host }

// HostOf is the inverse of HostSecret.
func (a Account) HostOf(secret string) (host string, ok bool) {
	return strings.CutPrefix(secret, a.HostSecret(""))
}

// NamespaceRole is the name of the Role that each namespace gets if headgate is limited to some namespaces.
func (a Account) NamespaceRole() string { return a.Name + "-" + perNamespaceRole }

// ReadRole is the name of the ClusterRole for Ingresses and Services, if headgate serves all namespaces.
func (a Account) ReadRole() string { return a.Name + "-" + readRole }

// SecretsRole is the name of the ClusterRole for Secrets. It is bound either in the whole cluster or in the granted namespaces.
func (a Account) SecretsRole() string { return a.Name + "-" + secretsRole }

// leaseRules allows the leader election among the edge hosts. The Lease also records which Ingresses without a class are served.
func leaseRules(o Options) []Rule {
	return []Rule{
		{
			Why:       "The Lease that elects the one host which writes status and Events. RBAC cannot limit create to a name.",
			Namespace: o.LeaseNamespace, Group: "coordination.k8s.io", Resource: "leases", Verbs: []string{"create"}, roleSuffix: leaseRole,
		},
		{
			Why:       "Renewing and releasing that Lease. It also records which Ingresses without a class are served.",
			Namespace: o.LeaseNamespace, Group: "coordination.k8s.io", Resource: "leases", Names: []string{o.LeaseName},
			Verbs: []string{"get", "update"}, roleSuffix: leaseRole,
		},
	}
}
