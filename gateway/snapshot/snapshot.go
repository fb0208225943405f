// Package snapshot holds trimmed, immutable copies of the Kubernetes objects that headgate reads.
// A source (sync/source/kubewatch, sync/source/manifests) makes a Snapshot; gateway/compose turns it into the model.
// The package does no I/O and reads no clock. Nothing in a Snapshot is changed once it is made.
package snapshot

import (
	"net/netip"
	"time"

	networkingv1 "k8s.io/api/networking/v1"

	"headgate/internal/sorted"
)

// Key names an object within its kind. Namespace is "" for cluster-scoped kinds.
type Key struct {
	Namespace string `json:"Namespace"`
	Name      string `json:"Name"`
}

// String gives "namespace/name", or "name" when there is no namespace.
func (k Key) String() string {
	if k.Namespace == "" {
		return k.Name
	}
	return k.Namespace + "/" + k.Name
}

// Compare orders keys by namespace, then name; it fits slices.SortFunc.
func (k Key) Compare(o Key) int {
	switch {
	case k.Namespace < o.Namespace:
		return -1
	case k.Namespace > o.Namespace:
		return 1
	case k.Name < o.Name:
		return -1
	case k.Name > o.Name:
		return 1
	}
	return 0
}

// SortKey makes every object a sorted.Element.
func (k Key) SortKey() sorted.Key { return sorted.Key{Group: k.Namespace, Name: k.Name} }

// Snapshot is everything read at one moment. Each list is sorted by key and holds a key once.
// An object that did not change between two snapshots of one source keeps its pointer: consumers
// may memoise by pointer.
type Snapshot struct {
	Ingresses      []*Ingress                  `json:"Ingresses"`
	IngressClasses []*IngressClass             `json:"IngressClasses"`
	Services       []*Service                  `json:"Services"`
	EndpointSlices sorted.List[*EndpointSlice] `json:"EndpointSlices"`
	Secrets        []*Secret                   `json:"Secrets"`
	// ConfigMaps holds at least those that the last build asked for.
	ConfigMaps []*ConfigMap `json:"ConfigMaps"`
	// Nodes, BlockAffinities and CiliumNodes say which pod addresses are behind which node.
	Nodes             []*Node          `json:"Nodes"`
	BlockAffinities   []*BlockAffinity `json:"BlockAffinities"`
	BlockAffinitiesV3 []*BlockAffinity `json:"BlockAffinitiesV3,omitempty"`
	CiliumNodes       []*CiliumNode    `json:"CiliumNodes"`
	// Namespaces, IPAddressPools and L2Advertisements say which addresses a load balancer may have.
	Namespaces       []*Namespace       `json:"Namespaces"`
	IPAddressPools   []*IPAddressPool   `json:"IPAddressPools"`
	L2Advertisements []*L2Advertisement `json:"L2Advertisements"`
	// The objects with which MetalLB announces its pools by BGP.
	BGPPeers          []*BGPPeer          `json:"BGPPeers,omitempty"`
	BGPAdvertisements []*BGPAdvertisement `json:"BGPAdvertisements,omitempty"`
	BFDProfiles       []*BFDProfile       `json:"BFDProfiles,omitempty"`
	Communities       []*Community        `json:"Communities,omitempty"`
	// The objects of Gateway API. From a cluster, all but the classes are read only once a class is ours.
	GatewayClasses     []*GatewayClass     `json:"GatewayClasses"`
	Gateways           []*Gateway          `json:"Gateways"`
	ListenerSets       []*ListenerSet      `json:"ListenerSets"`
	HTTPRoutes         []*HTTPRoute        `json:"HTTPRoutes"`
	GRPCRoutes         []*GRPCRoute        `json:"GRPCRoutes"`
	TLSRoutes          []*TLSRoute         `json:"TLSRoutes"`
	TCPRoutes          []*TCPRoute         `json:"TCPRoutes"`
	UDPRoutes          []*UDPRoute         `json:"UDPRoutes"`
	ReferenceGrants    []*ReferenceGrant   `json:"ReferenceGrants"`
	BackendTLSPolicies []*BackendTLSPolicy `json:"BackendTLSPolicies"`
	// EdgePolicies are headgate's own.
	EdgePolicies []*EdgePolicy `json:"EdgePolicies,omitempty"`
	// ForeignPolicies has a list for each Kind.Name that has objects. Policies are read along with Gateway API, and filters
	// with the feature ForeignFilters.
	ForeignPolicies map[string][]*ForeignPolicy `json:"ForeignPolicies,omitempty"`
	// Plugins are sorted by name.
	Plugins []*Plugin `json:"Plugins,omitempty"`
	// Unread names the optional kinds that were asked for and cannot be read, sorted by kind.
	Unread []Unread `json:"Unread"`
	// SecretGrants is nil if headgate may read the Secrets of all namespaces that it serves.
	SecretGrants *SecretGrants `json:"SecretGrants,omitempty"`
	// Resolutions answers the ExternalNames that the last build asked for, sorted by name.
	// A name that is missing has not been asked yet.
	Resolutions []*Resolution `json:"Resolutions"`
	// Providers are what the daemon has fetched of identity providers, sorted by ID.
	Providers []*Provider `json:"Providers,omitempty"`
	// Verdicts are the results of the active health checks that the last build asked for, sorted by upstream and address. A peer
	// without a result is assumed healthy.
	Verdicts []Verdict `json:"Verdicts"`
	// Faults are inputs that could not be read as objects at all, such as a broken YAML file.
	Faults []Fault `json:"Faults"`
	// Classless is the record that the edge hosts share; nil if there is none.
	Classless *Classless `json:"Classless"`
	// FreedAddresses is the value of FreedAddressesAnnotation.
	FreedAddresses string `json:"FreedAddresses,omitempty"`

	// Kubeconfig is the absolute path of the file with which the objects were read. It tells which of several clusters they come from.
	Kubeconfig string `json:"Kubeconfig,omitempty"`
	// Clusters is empty unless several clusters are configured. It includes the home, and has the clusters in the order in which they
	// joined the gateway.
	Clusters []*Cluster `json:"Clusters,omitempty"`
	// ClusterTestNetworks are the client IPs that may select one of the Clusters with a request header.
	ClusterTestNetworks []netip.Prefix `json:"ClusterTestNetworks,omitempty"`
}

// Unread says why an optional kind cannot be read.
type Unread struct {
	Kind    string `json:"Kind"` // "Node"
	Cause   Cause  `json:"Cause"`
	Message string `json:"Message"` // what is wrong and what to do
}

// Cause is why a kind cannot be read.
type Cause string

// With Forbidden and Failed, the kind's list holds what was read last, if anything. With NotInstalled it is empty.
const (
	Forbidden    Cause = "Forbidden"    // the roles do not allow it
	NotInstalled Cause = "NotInstalled" // the cluster has no such custom resource, which is normal
	Failed       Cause = "Failed"       // any other error, or no answer yet
)

// Meta is what we keep of an object's metadata.
type Meta struct {
	Key
	UID             string `json:"UID"`             // "" for objects from manifests
	ResourceVersion string `json:"ResourceVersion"` // opaque; "" for objects from manifests
	Generation      int64  `json:"Generation"`
	// Created is metadata.creationTimestamp; for a manifest without one, the first time the object
	// was seen (persisted by the source). It orders conflicting definitions: the oldest wins.
	Created time.Time `json:"Created"`
	// Origin is the position of an object in a manifest ("shop.yaml:12"); "" for objects from the API.
	Origin string `json:"Origin"`
	// FormerUID is the UID that an object with sticky sessions had in the cluster that was the home before, or "". The keys of its
	// cookies are derived from that UID, so that sessions survive a change of the home.
	FormerUID string `json:"FormerUID,omitempty"`
	// UnknownFields are the fields in the spec of a Gateway API object that the cluster's CRDs have, and headgate does not know.
	UnknownFields FieldPaths `json:"UnknownFields,omitempty"`
	// Draft is set while the object's manifest has a mistake. It holds what could be read, with the same Meta. It is only used to
	// find what is protected, and is never served. The object itself is the last good version, or the draft if there is none.
	Draft Object `json:"-"`
}

// HasDraft says why an object with a Draft cannot admit clients.
const HasDraft = "its manifest has a mistake, and its last good version may admit somebody who was removed; fix the manifest"

// OnlyDraft reports whether the object has no good version.
func (m *Meta) OnlyDraft() bool { return m.Draft != nil && m.Draft.Metadata() == m }

// Ingress is a networking.k8s.io/v1 Ingress.
type Ingress struct {
	Meta
	Annotations map[string]string `json:"Annotations"`
	// PolicyLabel is set if it has PoliciesAnnotation as a label.
	PolicyLabel bool                     `json:"PolicyLabel,omitempty"`
	Spec        networkingv1.IngressSpec `json:"Spec"`
	// Published is status.loadBalancer as read, for the status writer to compare.
	Published []networkingv1.IngressLoadBalancerIngress `json:"Published"`
}

// IngressClass is a networking.k8s.io/v1 IngressClass.
type IngressClass struct {
	Meta
	Controller string `json:"Controller"`
	Default    bool   `json:"Default"` // ingressclass.kubernetes.io/is-default-class: "true"
}

// ServiceType is spec.type of a Service.
type ServiceType string

// The service types; headless is ServiceClusterIP with no ClusterIPs.
const (
	ServiceClusterIP    ServiceType = "ClusterIP"
	ServiceNodePort     ServiceType = "NodePort"
	ServiceLoadBalancer ServiceType = "LoadBalancer"
	ServiceExternalName ServiceType = "ExternalName"
)

// Service is a core/v1 Service.
type Service struct {
	Meta
	Type         ServiceType   `json:"Type"`
	ExternalName string        `json:"ExternalName"` // set only for ServiceExternalName
	ClusterIPs   []netip.Addr  `json:"ClusterIPs"`   // empty for a headless service
	Ports        []ServicePort `json:"Ports"`
	// Families is spec.ipFamilies, the primary one first; manifests may leave it empty.
	Families []Family `json:"Families"`
	// LocalTraffic is externalTrafficPolicy: Local. A NodePort then leads only to the pods of its own node.
	LocalTraffic bool `json:"LocalTraffic"`
	// HealthCheckNodePort is set only for a LoadBalancer with LocalTraffic.
	HealthCheckNodePort uint16 `json:"HealthCheckNodePort"`
	// NoNodePorts is allocateLoadBalancerNodePorts: false. A port that names a NodePort still has it.
	NoNodePorts bool `json:"NoNodePorts"`
	// PublishNotReady is spec.publishNotReadyAddresses.
	PublishNotReady bool `json:"PublishNotReady"`
	// LoadBalancer is nil for the other types.
	LoadBalancer *LoadBalancer `json:"LoadBalancer"`
	// HasSelector is true if a controller writes its EndpointSlices.
	HasSelector bool `json:"HasSelector"`
	// CompanionOf is the name of the Service whose companion this one is (see CompanionLabel), or "".
	CompanionOf string `json:"CompanionOf,omitempty"`
	// ClientIP is the timeout of spec.sessionAffinity: ClientIP; 0 for None.
	ClientIP time.Duration `json:"ClientIP"`
	// Annotations are those under "headgate.io/": how the service is balanced and checked.
	Annotations map[string]string `json:"Annotations"`
	// Foreign are the annotations by which other products restrict access to it.
	Foreign map[string]string `json:"Foreign,omitempty"`
}

// PortWithTarget returns the first port whose targetPort has the number or the name, or nil.
func (s *Service) PortWithTarget(number uint16, name, protocol string) *ServicePort {
	for i, p := range s.Ports {
		if p.Protocol == protocol && p.Number != 0 && (number != 0 && p.TargetNumber == number || name != "" && p.TargetName == name) {
			return &s.Ports[i]
		}
	}
	return nil
}

// Family is an IP address family.
type Family string

// The families, spelled as in the API.
const (
	IPv4 Family = "IPv4"
	IPv6 Family = "IPv6"
)

// ServicePort is one entry of spec.ports. TargetName is set when targetPort is a name, otherwise
// TargetNumber holds it (0 means the same as Number).
type ServicePort struct {
	Name         string `json:"Name"`
	Number       uint16 `json:"Number"`
	TargetNumber uint16 `json:"TargetNumber"`
	TargetName   string `json:"TargetName"`
	Protocol     string `json:"Protocol"` // "TCP", "UDP", "SCTP"; a nil protocol was read as "TCP"
	NodePort     uint16 `json:"NodePort"`
	AppProtocol  string `json:"AppProtocol"` // as written, such as "kubernetes.io/h2c"
}

// EndpointSlice is a discovery.k8s.io/v1 EndpointSlice of address type IPv4 or IPv6
// (slices of type FQDN are left out by the source, with a Fault).
type EndpointSlice struct {
	Meta
	Service   Key            `json:"Service"` // label kubernetes.io/service-name, in the slice's namespace
	Ports     []EndpointPort `json:"Ports"`
	Endpoints []Endpoint     `json:"Endpoints"`
	ByHand    bool           `json:"ByHand"` // not written by the controller that lists the pods of Services
}

// EndpointPort is one entry of ports. Name matches the name of the service port ("" for unnamed).
type EndpointPort struct {
	Name     string `json:"Name"`
	Number   uint16 `json:"Number"`
	Protocol string `json:"Protocol"`
}

// Endpoint is one entry of endpoints with its conditions resolved: a nil ready or serving counts as true,
// a nil terminating as false (discovery/v1 EndpointConditions).
type Endpoint struct {
	// Addresses are as listed. Only the first has a meaning (discovery/v1 Endpoint).
	Addresses   []netip.Addr `json:"Addresses"`
	Ready       bool         `json:"Ready"`
	Serving     bool         `json:"Serving"`
	Terminating bool         `json:"Terminating"`
	Node        string       `json:"Node"`
	Zone        string       `json:"Zone"`
	// Pod is the name of the pod in targetRef, or "". It is the same in the IPv4 and the IPv6 slice of a dual-stack Service.
	Pod string `json:"Pod"`
}

// Secret is a core/v1 Secret. Data is sensitive: it is never logged or printed.
type Secret struct {
	Meta
	Type string     `json:"Type"` // "kubernetes.io/tls", "Opaque", …
	Data SecretData `json:"Data"`
}

// SecretData holds the bytes of a Secret; printing it in any way gives "[redacted]".
type SecretData map[string][]byte

// String implements fmt.Stringer.
func (SecretData) String() string { return "[redacted]" }

// GoString implements fmt.GoStringer.
func (SecretData) GoString() string { return "[redacted]" }

// MarshalJSON implements json.Marshaler.
func (SecretData) MarshalJSON() ([]byte, error) { return []byte(`"[redacted]"`), nil }

// Resolution is the answer for one ExternalName. Addresses is the last good answer, also when Err
// reports that the newest attempt failed; it is empty when there never was one.
type Resolution struct {
	Name      string       `json:"Name"`
	Addresses []netip.Addr `json:"Addresses"`
	Err       string       `json:"Err"`
	// Unknown is set if Err is the answer of a DNS server that the name has no address, and not a failure to get an answer.
	Unknown bool `json:"Unknown,omitzero"`
}

// Verdict is the result of the active health check for one peer of an upstream.
type Verdict struct {
	Upstream string         `json:"Upstream"` // model.UpstreamID
	Address  netip.AddrPort `json:"Address"`
	Down     bool           `json:"Down"`
}

// Fault is an input that is not a valid object. It affects no other object.
type Fault struct {
	Origin  string `json:"Origin"`  // "shop.yaml:12"
	Kind    string `json:"Kind"`    // as far as known
	Key     Key    `json:"Key"`     // as far as known
	Message string `json:"Message"` // what is wrong and what to write instead
	Warning bool   `json:"Warning"` // true: nothing is left out because of it, such as an old API version that was converted
	// LastGood is set if an earlier version of the input is kept in its place.
	LastGood bool `json:"LastGood,omitempty"`
	// Consequence is the end of Message that says what is served meanwhile. It may be empty.
	Consequence string `json:"Consequence,omitempty"`
}
