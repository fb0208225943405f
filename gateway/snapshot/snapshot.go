// Package snapshot holds immutable copies of the Kubernetes objects that headgate reads, trimmed to the fields that it needs. A source
// (the API server or manifest files) produces a Snapshot, and gateway/compose builds the gateway's configuration from it. Comments
// call that step a "build". The package does no I/O and reads no clock.
package snapshot

import (
	"fmt"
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

func (k Key) String() string {
	if k.Namespace == "" {
		return k.Name
	}
	return k.Namespace + "/" + k.Name
}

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

func (k Key) SortKey() sorted.Key { return sorted.Key{Group: k.Namespace, Name: k.Name} }

// Snapshot holds all input of a build at one moment: the Kubernetes objects, and results of the daemon's own work, such as DNS lookups.
// Each list of objects is sorted by key, without duplicates. An object that has not changed between two snapshots of one source keeps
// its pointer, so a build can detect changes by comparing pointers.
type Snapshot struct {
	Ingresses      []*Ingress                  `json:"Ingresses"`
	IngressClasses []*IngressClass             `json:"IngressClasses"`
	Services       []*Service                  `json:"Services"`
	EndpointSlices sorted.List[*EndpointSlice] `json:"EndpointSlices"`
	Secrets        []*Secret                   `json:"Secrets"`
	// ConfigMaps includes at least the ConfigMaps that objects referenced in the last build.
	ConfigMaps []*ConfigMap `json:"ConfigMaps"`
	// Nodes, BlockAffinities and CiliumNodes say which pod addresses are behind which node. BlockAffinities are Calico's, and
	// BlockAffinitiesV3 holds the same kind from Calico's v3 CRDs.
	Nodes             []*Node            `json:"Nodes"`
	BlockAffinities   []*BlockAffinity   `json:"BlockAffinities"`
	BlockAffinitiesV3 []*BlockAffinity   `json:"BlockAffinitiesV3,omitempty"`
	CiliumNodes       []*CiliumNode      `json:"CiliumNodes"`
	Namespaces        []*Namespace       `json:"Namespaces"`
	IPAddressPools    []*IPAddressPool   `json:"IPAddressPools"`
	L2Advertisements  []*L2Advertisement `json:"L2Advertisements"`
	// The objects with which MetalLB announces its pools by BGP.
	BGPPeers          []*BGPPeer          `json:"BGPPeers,omitempty"`
	BGPAdvertisements []*BGPAdvertisement `json:"BGPAdvertisements,omitempty"`
	BFDProfiles       []*BFDProfile       `json:"BFDProfiles,omitempty"`
	Communities       []*Community        `json:"Communities,omitempty"`
	// The objects of Gateway API. From a cluster, only GatewayClasses are read until one of them names headgate's controller.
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
	EdgePolicies       []*EdgePolicy       `json:"EdgePolicies,omitempty"`
	// ForeignPolicies holds the policies and filters of other gateway products, by Kind.Name. The policies are read whenever Gateway API is
	// read, and the filters only if the feature ForeignFilters is on.
	ForeignPolicies map[string][]*ForeignPolicy `json:"ForeignPolicies,omitempty"`
	// Plugins are the Lua plugins that the administrator has installed on this host, sorted by name.
	Plugins []*Plugin `json:"Plugins,omitempty"`
	// UnreadableKinds lists the optional kinds that are needed but cannot be read, sorted by kind.
	UnreadableKinds []Unread `json:"Unread"`
	// SecretGrants is set if RBAC lets headgate read Secrets only in certain namespaces. It is nil if headgate may read the Secrets of all
	// namespaces that it serves.
	SecretGrants *SecretGrants `json:"SecretGrants,omitempty"`
	// Resolutions holds the DNS results for the Services of type ExternalName that the last build used, sorted by name. A name without an
	// entry has not been looked up yet.
	Resolutions []*Resolution `json:"Resolutions"`
	// Providers holds the endpoints and keys of identity providers, sorted by ID.
	Providers []*Provider `json:"Providers,omitempty"`
	// HealthCheckResults are the results of active health checks, sorted by upstream and address. An endpoint without
	// a result counts as healthy.
	HealthCheckResults []Verdict `json:"Verdicts"`
	// Faults are inputs that could not be read as objects at all, such as a broken YAML file.
	Faults []Fault `json:"Faults"`
	// Classless records which Ingresses are served although they name no ingress class. All hosts that run headgate share this record.
	// It may be nil.
	Classless *Classless `json:"Classless"`
	// FreedAddresses is an encoded history of released load balancer addresses and their owners.
	// It lets a Service that is deleted and created again get its former address back.
	FreedAddresses string `json:"FreedAddresses,omitempty"`

	// Kubeconfig is the absolute path of the file with which the objects were read. It tells which of several clusters they come from.
	Kubeconfig string `json:"Kubeconfig,omitempty"`
	// Clusters is empty unless several clusters are configured. It lists all of them in the order in which they were added, including the
	// cluster that this Snapshot's objects come from.
	Clusters []*Cluster `json:"Clusters,omitempty"`
	// ClusterTestNetworks are the client IPs that may select one of the Clusters with a request header.
	ClusterTestNetworks []netip.Prefix `json:"ClusterTestNetworks,omitempty"`
}

// Unread says why an optional kind cannot be read.
type Unread struct {
	Kind    string `json:"Kind"`
	Cause   Cause  `json:"Cause"`
	Message string `json:"Message"`
}

// Cause is why a kind cannot be read.
type Cause string

// These are the causes. With Forbidden and Failed, the Snapshot keeps the objects that were last read. With NotInstalled, the kind's list
// is empty.
const (
	Forbidden    Cause = "Forbidden"
	NotInstalled Cause = "NotInstalled" // the cluster has no such custom resource, which is normal
	Failed       Cause = "Failed"       // any other error, or no answer yet
)

// Meta holds the parts of an object's metadata that headgate needs.
type Meta struct {
	Key
	UID             string `json:"UID"`             // "" for objects from manifests
	ResourceVersion string `json:"ResourceVersion"` // opaque; "" for objects from manifests
	Generation      int64  `json:"Generation"`
	// Created is metadata.creationTimestamp; for a manifest without one, the first time the object
	// was seen (persisted by the source). It orders conflicting definitions: the oldest wins.
	Created time.Time `json:"Created"`
	// AwaitedFinalizer is set if the object is being deleted, and names the first finalizer that holds it back.
	AwaitedFinalizer string `json:"AwaitedFinalizer,omitempty"`
	// Origin is the position of an object in a manifest ("shop.yaml:12"); "" for objects from the API.
	Origin string `json:"Origin"`
	// FormerUID is set for an object with sticky sessions that has moved here from another cluster. It is the object's UID in the old cluster.
	// The secrets that protect session cookies are derived from that UID, so that sessions survive the move.
	FormerUID string `json:"FormerUID,omitempty"`
	// UnknownFields lists the fields in the spec of a Gateway API object that the cluster's CRDs define, but that headgate does not know.
	UnknownFields FieldPaths `json:"UnknownFields,omitempty"`
	// Draft holds the readable parts of the object's latest manifest while that manifest is invalid. A draft is never served.
	//
	// Suppose that an edit adds a login to an Ingress, but has a typo. The Snapshot keeps the last good Ingress, which has no login, and
	// puts the edited version here. A build then sees that the author wants to restrict access, and makes the routes fail closed.
	// If there never was a good version, the Snapshot holds the invalid object, and Draft points to that object itself.
	Draft Object `json:"-"`
	// LastWrite is only for the log, and is zero if it is unknown.
	LastWrite Write `json:"-"`
}

// Write is an entry of metadata.managedFields. A client chooses its own Manager, so that is a hint and not an identity.
type Write struct {
	Manager string
	Unix    int64 // seconds
}

// DraftMessage is the message for access control that fails closed because its object has a Draft.
const DraftMessage = "its manifest has an error, and its last good version may admit somebody who was removed; fix the manifest"

// DescribeAsOwner completes the sentence "… belongs to" for an object that has won a conflict. usualEnd follows the name, unless the object
// is being deleted: its successor then need not change anything.
func (m *Meta) DescribeAsOwner(kind, usualEnd string) string {
	name := kind + " " + m.Key.String()
	if m.AwaitedFinalizer == "" {
		return name + usualEnd
	}
	return fmt.Sprintf("%s, which is being deleted and waits for the finalizer %.320q; if the controller of that finalizer is gone, "+
		"remove it from metadata.finalizers", name, m.AwaitedFinalizer)
}

func (m *Meta) OnlyDraft() bool { return m.Draft != nil && m.Draft.Metadata() == m }

// Ingress is a networking.k8s.io/v1 Ingress.
type Ingress struct {
	Meta
	Annotations map[string]string `json:"Annotations"`
	// PoliciesWrittenAsLabel is set if headgate.io/policies was written as a label instead of an annotation.
	PoliciesWrittenAsLabel bool                     `json:"PolicyLabel,omitempty"`
	Spec                   networkingv1.IngressSpec `json:"Spec"`
	// StatusAddresses holds the addresses in status.loadBalancer, so that headgate can tell whether the status needs an update.
	StatusAddresses []networkingv1.IngressLoadBalancerIngress `json:"Published"`
}

// IngressClass is a networking.k8s.io/v1 IngressClass.
type IngressClass struct {
	Meta
	Controller string `json:"Controller"`
	Default    bool   `json:"Default"` // ingressclass.kubernetes.io/is-default-class: "true"
}

// ServiceType is spec.type of a Service.
type ServiceType string

// These are the types of Service. A headless Service has the type ServiceClusterIP and no ClusterIPs.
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
	ExternalName string        `json:"ExternalName"`
	ClusterIPs   []netip.Addr  `json:"ClusterIPs"` // empty for a headless service
	Ports        []ServicePort `json:"Ports"`
	// Families is spec.ipFamilies, the primary one first; manifests may leave it empty.
	Families []Family `json:"Families"`
	// LocalTraffic is true for externalTrafficPolicy: Local. A NodePort then leads only to the pods of its own node.
	LocalTraffic bool `json:"LocalTraffic"`
	// HealthCheckNodePort is set only for a LoadBalancer with externalTrafficPolicy: Local.
	HealthCheckNodePort uint16 `json:"HealthCheckNodePort"`
	// NoNodePorts is true for allocateLoadBalancerNodePorts: false. A port that sets its nodePort explicitly still has that NodePort.
	NoNodePorts     bool          `json:"NoNodePorts"`
	PublishNotReady bool          `json:"PublishNotReady"`
	LoadBalancer    *LoadBalancer `json:"LoadBalancer"`
	// HasSelector is true if spec.selector is set, so that Kubernetes itself writes the Service's EndpointSlices.
	HasSelector bool `json:"HasSelector"`
	// CompanionOf is set if headgate has created this Service to provide a NodePort for another Service. It is that Service's name.
	CompanionOf string `json:"CompanionOf,omitempty"`
	// ClientIPAffinity is the timeout of spec.sessionAffinity: ClientIP; 0 for None.
	ClientIPAffinity time.Duration `json:"ClientIP"`
	// Annotations holds the annotations with the prefix "headgate.io/", which configure load balancing and health checks.
	Annotations map[string]string `json:"Annotations"`
	// ForeignAnnotations are the annotations by which other gateway products restrict access to the Service.
	ForeignAnnotations map[string]string `json:"Foreign,omitempty"`
}

func (s *Service) PortWithTarget(number uint16, name, protocol string) *ServicePort {
	for i, p := range s.Ports {
		if p.Protocol != protocol || p.Number == 0 { // 0 is an invalid port
			continue
		}
		// Either number or name is set. The unset one must not match a port whose target is unset too.
		numberMatches := number != 0 && p.TargetNumber == number
		nameMatches := name != "" && p.TargetName == name
		if numberMatches || nameMatches {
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

// EndpointSlice is a discovery.k8s.io/v1 EndpointSlice of address type IPv4 or IPv6. The source leaves out a slice of type FQDN, and
// reports it in Snapshot.Faults.
type EndpointSlice struct {
	Meta
	Service           Key            `json:"Service"` // label kubernetes.io/service-name, in the slice's namespace
	Ports             []EndpointPort `json:"Ports"`
	Endpoints         []Endpoint     `json:"Endpoints"`
	ManagedExternally bool           `json:"ByHand"` // not written by Kubernetes' EndpointSlice controller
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
	// Addresses may have several entries, but Kubernetes defines a meaning only for the first.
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
	Type string     `json:"Type"`
	Data SecretData `json:"Data"`
}

// SecretData holds the bytes of a Secret; printing it in any way gives "[redacted]".
type SecretData map[string][]byte

func (SecretData) String() string { return "[redacted]" }

func (SecretData) GoString() string { return "[redacted]" }

func (SecretData) MarshalJSON() ([]byte, error) { return []byte(`"[redacted]"`), nil }

// Resolution is the DNS result for one ExternalName. If the latest lookup has failed, Err says why, and Addresses keeps the last good
// result, if any.
type Resolution struct {
	Name      string       `json:"Name"`
	Addresses []netip.Addr `json:"Addresses"`
	Err       string       `json:"Err"`
	// Unknown is set if DNS has responded that the name has no address, as opposed to a timeout or another failure.
	Unknown bool `json:"Unknown,omitzero"`
}

// Verdict is the result of the active health check for one endpoint of an upstream.
type Verdict struct {
	Upstream string         `json:"Upstream"` // model.UpstreamID
	Address  netip.AddrPort `json:"Address"`
	Down     bool           `json:"Down"`
}

// Fault is an input that is not a valid object. It affects no other object.
type Fault struct {
	Origin  string `json:"Origin"` // "shop.yaml:12"
	Kind    string `json:"Kind"`   // as far as known
	Key     Key    `json:"Key"`    // as far as known
	Message string `json:"Message"`
	Warning bool   `json:"Warning"` // the input is used nevertheless, for example after converting an old API version
	// KeepsLastGood is set if an earlier version of the input is kept in its place.
	KeepsLastGood bool `json:"LastGood,omitempty"`
	// Consequence repeats the last part of Message, which says what is served until the input is fixed. It may be empty.
	Consequence string `json:"Consequence,omitempty"`
}
