package snapshot

import (
	"errors"
	"slices"
	"sync"

	discoveryv1 "k8s.io/api/discovery/v1"
)

// Kinds lists all kinds of Kubernetes objects that headgate reads. The watches, the manifest parser, the RBAC roles, the permission
// checks, Events and the protection against mass deletion are all derived from this list. RBAC rules are printed in this order. The
// caller must not modify the list.
func Kinds() []Kind { return kinds() }

var kinds = sync.OnceValue(listKinds) //nolint:gochecknoglobals // never changed, and needed for every object

func listKinds() []Kind {
	basic := []Kind{{
		Name: "IngressClass", Group: "networking.k8s.io", Version: "v1", Resource: "ingressclasses",
		RBACComment: "Which Ingresses are ours: the controller of their IngressClass. IngressClasses belong to no namespace.",
		List:        listOf(infallible(FromIngressClass), func(s *Snapshot) *[]*IngressClass { return &s.IngressClasses }),
	}, {
		Name: "Ingress", Group: "networking.k8s.io", Version: "v1", Resource: "ingresses", Namespaced: true,
		RBACComment: "Hosts, paths and backends.",
		List:        listOf(infallible(FromIngress), func(s *Snapshot) *[]*Ingress { return &s.Ingresses }),
	}, {
		Name: "Service", Version: "v1", Resource: "services", Namespaced: true,
		RBACComment: "Ports of the Services.",
		List:        listOf(infallible(FromService), func(s *Snapshot) *[]*Service { return &s.Services }),
	}, {
		Name: "EndpointSlice", Group: "discovery.k8s.io", Version: "v1", Resource: "endpointslices", Namespaced: true,
		RBACComment: "Addresses of the pods.",
		List:        newEndpointSliceList(),
	}, {
		Name: "Secret", Version: "v1", Resource: "secrets", Namespaced: true,
		FieldSelector: "type=kubernetes.io/tls", // keeps other Secrets, such as Helm releases, out of memory
		RBACComment: "Certificates, keys and passwords. Only those of type kubernetes.io/tls, and of type Opaque those that are named, " +
			"are asked for; RBAC cannot say so.",
		List: listOf(infallible(FromSecret), func(s *Snapshot) *[]*Secret { return &s.Secrets }),
	}, {
		Name: "ConfigMap", Version: "v1", Resource: "configmaps", Namespaced: true, Feature: NamedConfigMaps, WatchedByName: true,
		RBACComment: "Headers and FastCGI parameters. Only those that annotations name are asked for; RBAC cannot say so.",
		List:        listOf(infallible(FromConfigMap), func(s *Snapshot) *[]*ConfigMap { return &s.ConfigMaps }),
	}, {
		Name: "Node", Version: "v1", Resource: "nodes", Feature: NodeAddresses,
		RBACComment: "Addresses and pod networks of the nodes, for routes to pods and for NodePorts.",
		List:        listOf(infallible(FromNode), func(s *Snapshot) *[]*Node { return &s.Nodes }),
	}, {
		Name: "BlockAffinity", Group: "crd.projectcalico.org", Version: "v1", Resource: "blockaffinities",
		IsCustomResource: true, Feature: PodBlocks,
		RBACComment: "With Calico: the pod networks of each node, for routes to pods.",
		List:        listOf(infallible(fromBlockAffinity), func(s *Snapshot) *[]*BlockAffinity { return &s.BlockAffinities }),
	}, {
		Name: BlockAffinityV3, Group: "projectcalico.org", Version: "v3", Resource: "blockaffinities", IsCustomResource: true, Feature: PodBlocks,
		// Calico serves this API group either by CRDs or by its aggregated API server. headgate must read the CRDs, which hold the only copy of
		// the data. It ignores the aggregated server, which only mirrors the v1 objects above and may be down. The resource ipamblocks exists
		// only with the CRDs, so it tells the two apart.
		RequiredSibling: "ipamblocks",
		RBACComment:     "With Calico's v3 CRDs: the pod networks of each node, for routes to pods.",
		List:            listOf(infallible(fromBlockAffinity), func(s *Snapshot) *[]*BlockAffinity { return &s.BlockAffinitiesV3 }),
	}, {
		Name: "CiliumNode", Group: "cilium.io", Version: "v2", Resource: "ciliumnodes", IsCustomResource: true, Feature: PodBlocks,
		RBACComment: "With Cilium: the pod networks of each node, for routes to pods.",
		List:        listOf(infallible(fromCiliumNode), func(s *Snapshot) *[]*CiliumNode { return &s.CiliumNodes }),
	}, {
		Name: "Namespace", Version: "v1", Resource: "namespaces", Feature: NamespaceLabels,
		RBACComment: "Labels of namespaces, for address pools and Gateways that select by them.",
		List:        listOf(infallible(fromNamespace), func(s *Snapshot) *[]*Namespace { return &s.Namespaces }),
	}, {
		Name: "IPAddressPool", Group: "metallb.io", Version: "v1beta1", Resource: "ipaddresspools", Namespaced: true, IsCustomResource: true,
		Feature:     MetalLBPools,
		RBACComment: "The address pools of MetalLB, for Services of type LoadBalancer.",
		List:        listOf(fromIPAddressPool, func(s *Snapshot) *[]*IPAddressPool { return &s.IPAddressPools }),
	}, {
		Name: "L2Advertisement", Group: "metallb.io", Version: "v1beta1", Resource: "l2advertisements", Namespaced: true, IsCustomResource: true,
		Feature:     MetalLBPools,
		RBACComment: "Which pools of MetalLB are announced on the local network.",
		List:        listOf(fromL2Advertisement, func(s *Snapshot) *[]*L2Advertisement { return &s.L2Advertisements }),
	}, {
		Name: KindEdgePolicy, Group: PolicyGroup, Version: PolicyVersion, Resource: "edgepolicies", Namespaced: true, IsCustomResource: true,
		Feature:     EdgePolicies,
		RBACComment: "Authentication, limits, caching and plugins, for the objects that name a policy.",
		List:        listOf(fromEdgePolicy, func(s *Snapshot) *[]*EdgePolicy { return &s.EdgePolicies }),
	}}
	return slices.Concat(basic, metalLBKinds(), gatewayKinds(), foreignFilterKinds())
}

// Kind describes one kind of Kubernetes object, and gives access to its list in a Snapshot.
type Kind struct {
	Name, Group, Version, Resource string // Group is "" for the core group
	Namespaced                     bool
	// OlderVersions are earlier versions, newest first. One of them is read from a cluster that lacks Version.
	OlderVersions       []string
	listsByOlderVersion map[string]List
	// IsCustomResource is true if a CRD defines the kind, so a cluster may lack it. headgate declares its own Go types for such kinds, with
	// only the fields that it reads. The exception is Gateway API, whose official types are used.
	IsCustomResource bool
	// RequiredSibling names another resource of the same group and version. The kind counts as installed only if discovery lists both.
	RequiredSibling string
	FieldSelector   string
	// Feature, if set, makes the kind optional: headgate watches the kind, and asks for the RBAC permission, only if the feature is in use.
	// If an optional kind cannot be read, headgate carries on without it, and lists it in Snapshot.UnreadableKinds.
	//
	// Every new kind must be optional, because the RBAC roles of existing installations do not allow reading it.
	Feature Feature
	// WatchedByName is true if an object of this kind is watched only while another object references it. Such a kind never appears in
	// Snapshot.UnreadableKinds.
	WatchedByName bool
	// RBACComment is printed in the generated RBAC roles.
	RBACComment string
	List
}

// Feature is an optional capability of headgate that needs additional kinds.
type Feature string

// The features.
const (
	NamedConfigMaps Feature = "NamedConfigMaps" // annotations that name a ConfigMap
	NodeAddresses   Feature = "NodeAddresses"   // sending traffic to nodes, or through them
	PodBlocks       Feature = "PodBlocks"       // programming routes to the pod networks that a CNI assigns itself
	NamespaceLabels Feature = "NamespaceLabels" // address pools with selectors for namespaces
	MetalLBPools    Feature = "MetalLBPools"    // address pools from the objects of MetalLB
	MetalLBBGP      Feature = "MetalLBBGP"      // announcing those pools by BGP
	GatewayClasses  Feature = "GatewayClasses"  // noticing that Gateway API is in use
	ReferenceGrants Feature = "ReferenceGrants" // references across namespaces; GatewayAPI needs it, but it can also be on alone
	GatewayAPI      Feature = "GatewayAPI"
	ForeignPolicies Feature = "ForeignPolicies" // noticing the policies of other products
	ForeignFilters  Feature = "ForeignFilters"  // noticing changes to the middlewares and plugins that EdgePolicies replace
	EdgePolicies    Feature = "EdgePolicies"
)

// KindsFor returns the kinds that headgate always needs, and the optional kinds that the given features need.
func KindsFor(features []Feature) []Kind {
	return slices.DeleteFunc(slices.Clone(Kinds()), func(k Kind) bool { return k.Optional() && !slices.Contains(features, k.Feature) })
}

// KindNamed looks a kind up by its name, such as "Ingress".
func KindNamed(name string) (Kind, bool) {
	for _, k := range Kinds() {
		if k.Name == name {
			return k, true
		}
	}
	return Kind{}, false
}

func (k Kind) ListAt(version string) List {
	if list := k.listsByOlderVersion[version]; list != nil {
		return list
	}
	return k.List
}

func (k Kind) Optional() bool { return k.Feature != "" }

func (k Kind) APIVersion() string {
	if k.Group == "" {
		return k.Version
	}
	return k.Group + "/" + k.Version
}

func infallible[API, T any](convert func(*API) *T) func(*API) (*T, error) {
	return func(in *API) (*T, error) { return convert(in), nil }
}

func convertEndpointSlice(in *discoveryv1.EndpointSlice) (*EndpointSlice, error) {
	if out := FromEndpointSlice(in); out != nil {
		return out, nil
	}
	return nil, errors.New("addressType: slices of type FQDN have no addresses and are not served: use a Service of type ExternalName")
}
