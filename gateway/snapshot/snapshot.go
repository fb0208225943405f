// Package snapshot holds trimmed, immutable copies of the Kubernetes objects that headgate reads.
// A source (sync/source/kubewatch, sync/source/manifests) makes a Snapshot; gateway/compose turns it into the model.
// The package does no I/O and reads no clock. Nothing in a Snapshot is changed once it is made.
package snapshot

import (
	"net/netip"
	"time"

	networkingv1 "k8s.io/api/networking/v1"

	"headgate/gateway/sorted"
)

// Key names an object within its kind. Namespace is "" for cluster-scoped kinds.
type Key struct {
	Namespace, Name string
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
	Ingresses      []*Ingress
	IngressClasses []*IngressClass
	Services       []*Service
	EndpointSlices sorted.List[*EndpointSlice]
	Secrets        []*Secret
	// ConfigMaps holds at least those that the last build asked for.
	ConfigMaps []*ConfigMap
	// Nodes, BlockAffinities and CiliumNodes say which pod addresses are behind which node.
	Nodes             []*Node
	BlockAffinities   []*BlockAffinity
	BlockAffinitiesV3 []*BlockAffinity `json:",omitempty"`
	CiliumNodes       []*CiliumNode
	// Namespaces, IPAddressPools and L2Advertisements say which addresses a load balancer may have.
	Namespaces       []*Namespace
	IPAddressPools   []*IPAddressPool
	L2Advertisements []*L2Advertisement
	// The objects with which MetalLB announces its pools by BGP.
	BGPPeers          []*BGPPeer          `json:",omitempty"`
	BGPAdvertisements []*BGPAdvertisement `json:",omitempty"`
	BFDProfiles       []*BFDProfile       `json:",omitempty"`
	Communities       []*Community        `json:",omitempty"`
	// The objects of Gateway API. From a cluster, all but the classes are read only once a class is ours.
	GatewayClasses     []*GatewayClass
	Gateways           []*Gateway
	ListenerSets       []*ListenerSet
	HTTPRoutes         []*HTTPRoute
	GRPCRoutes         []*GRPCRoute
	TLSRoutes          []*TLSRoute
	TCPRoutes          []*TCPRoute
	UDPRoutes          []*UDPRoute
	ReferenceGrants    []*ReferenceGrant
	BackendTLSPolicies []*BackendTLSPolicy
	// EdgePolicies are headgate's own.
	EdgePolicies []*EdgePolicy `json:",omitempty"`
	// ForeignPolicies has a list for each Kind.Name that has objects. Policies are read along with Gateway API, and filters
	// with the feature ForeignFilters.
	ForeignPolicies map[string][]*ForeignPolicy `json:",omitempty"`
	// Plugins are sorted by name.
	Plugins []*Plugin `json:",omitempty"`
	// Unread names the optional kinds that were asked for and cannot be read, sorted by kind.
	Unread []Unread
	// Resolutions answers the ExternalNames that the last build asked for, sorted by name.
	// A name that is missing has not been asked yet.
	Resolutions []*Resolution
	// Providers are what the daemon has fetched of identity providers, sorted by ID.
	Providers []*Provider `json:",omitempty"`
	// Verdicts are the results of the active health checks that the last build asked for, sorted by upstream and address. A peer
	// without a result is assumed healthy.
	Verdicts []Verdict
	// Faults are inputs that could not be read as objects at all, such as a broken YAML file.
	Faults []Fault
	// Classless is the record that the edge hosts share; nil if there is none.
	Classless *Classless

	// Kubeconfig is the absolute path of the file with which the objects were read. It tells which of several clusters they come from.
	Kubeconfig string `json:",omitempty"`
	// Clusters is empty unless several clusters are configured. It includes the home, and has the clusters in the order in which they
	// joined the gateway.
	Clusters []*Cluster `json:",omitempty"`
	// ClusterTestNetworks are the client IPs that may select one of the Clusters with a request header.
	ClusterTestNetworks []netip.Prefix `json:",omitempty"`
}

// Unread says why an optional kind cannot be read.
type Unread struct {
	Kind    string // "Node"
	Cause   Cause
	Message string // what is wrong and what to do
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
	UID             string // "" for objects from manifests
	ResourceVersion string // opaque; "" for objects from manifests
	Generation      int64
	// Created is metadata.creationTimestamp; for a manifest without one, the first time the object
	// was seen (persisted by the source). It orders conflicting definitions: the oldest wins.
	Created time.Time
	// Origin is the position of an object in a manifest ("shop.yaml:12"); "" for objects from the API.
	Origin string
	// FormerUID is the UID that an object with sticky sessions had in the cluster that was the home before, or "". The keys of its
	// cookies are derived from that UID, so that sessions survive a change of the home.
	FormerUID string `json:",omitempty"`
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
	Annotations map[string]string
	// PolicyLabel is set if it has PoliciesAnnotation as a label.
	PolicyLabel bool `json:",omitempty"`
	Spec        networkingv1.IngressSpec
	// Published is status.loadBalancer as read, for the status writer to compare.
	Published []networkingv1.IngressLoadBalancerIngress
}

// IngressClass is a networking.k8s.io/v1 IngressClass.
type IngressClass struct {
	Meta
	Controller string
	Default    bool // ingressclass.kubernetes.io/is-default-class: "true"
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
	Type         ServiceType
	ExternalName string       // set only for ServiceExternalName
	ClusterIPs   []netip.Addr // empty for a headless service
	Ports        []ServicePort
	// Families is spec.ipFamilies, the primary one first; manifests may leave it empty.
	Families []Family
	// LocalTraffic is externalTrafficPolicy: Local. A NodePort then leads only to the pods of its own node.
	LocalTraffic bool
	// HealthCheckNodePort is set only for a LoadBalancer with LocalTraffic.
	HealthCheckNodePort uint16
	// NoNodePorts is allocateLoadBalancerNodePorts: false. A port that names a NodePort still has it.
	NoNodePorts bool
	// PublishNotReady is spec.publishNotReadyAddresses.
	PublishNotReady bool
	// LoadBalancer is nil for the other types.
	LoadBalancer *LoadBalancer
	// HasSelector is true if a controller writes its EndpointSlices.
	HasSelector bool
	// CompanionOf is the name of the Service whose companion this one is (see CompanionLabel), or "".
	CompanionOf string `json:",omitempty"`
	// ClientIP is the timeout of spec.sessionAffinity: ClientIP; 0 for None.
	ClientIP time.Duration
	// Annotations are those under "headgate.io/": how the service is balanced and checked.
	Annotations map[string]string
	// Foreign are the annotations by which other products restrict access to it.
	Foreign map[string]string `json:",omitempty"`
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
	Name         string
	Number       uint16
	TargetNumber uint16
	TargetName   string
	Protocol     string // "TCP", "UDP", "SCTP"; a nil protocol was read as "TCP"
	NodePort     uint16
	AppProtocol  string // as written, such as "kubernetes.io/h2c"
}

// EndpointSlice is a discovery.k8s.io/v1 EndpointSlice of address type IPv4 or IPv6
// (slices of type FQDN are left out by the source, with a Fault).
type EndpointSlice struct {
	Meta
	Service   Key // label kubernetes.io/service-name, in the slice's namespace
	Ports     []EndpointPort
	Endpoints []Endpoint
	ByHand    bool // not written by the controller that lists the pods of Services
}

// EndpointPort is one entry of ports. Name matches the name of the service port ("" for unnamed).
type EndpointPort struct {
	Name     string
	Number   uint16
	Protocol string
}

// Endpoint is one entry of endpoints with its conditions resolved: a nil ready or serving counts as true,
// a nil terminating as false (discovery/v1 EndpointConditions).
type Endpoint struct {
	// Addresses are as listed. Only the first has a meaning (discovery/v1 Endpoint).
	Addresses   []netip.Addr
	Ready       bool
	Serving     bool
	Terminating bool
	Node        string
	Zone        string
	// Pod is the name of the pod in targetRef, or "". It is the same in the IPv4 and the IPv6 slice of a dual-stack Service.
	Pod string
}

// Secret is a core/v1 Secret. Data is sensitive: it is never logged or printed.
type Secret struct {
	Meta
	Type string // "kubernetes.io/tls", "Opaque", …
	Data SecretData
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
	Name      string
	Addresses []netip.Addr
	Err       string
	// Unknown is set if Err is the answer of a DNS server that the name has no address, and not a failure to get an answer.
	Unknown bool `json:",omitzero"`
}

// Verdict is the result of the active health check for one peer of an upstream.
type Verdict struct {
	Upstream string // model.UpstreamID
	Address  netip.AddrPort
	Down     bool
}

// Fault is an input that is not a valid object. It affects no other object.
type Fault struct {
	Origin  string // "shop.yaml:12"
	Kind    string // as far as known
	Key     Key    // as far as known
	Message string // what is wrong and what to write instead
	Warning bool   // true: nothing is left out because of it, such as an old API version that was converted
	// LastGood is set if an earlier version of the input is kept in its place.
	LastGood bool `json:",omitempty"`
	// Consequence is the end of Message that says what is served meanwhile. It may be empty.
	Consequence string `json:",omitempty"`
}
