package snapshot

import (
	"maps"
	"net/netip"
	"strings"
	"time"
	"unique"

	corev1 "k8s.io/api/core/v1"
	discoveryv1 "k8s.io/api/discovery/v1"
	networkingv1 "k8s.io/api/networking/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
)

// This file converts Kubernetes API objects into "trimmed" copies, which have only the fields that headgate reads. A copy shares no
// mutable memory with its source, except for the bytes of a Secret, which Kubernetes clients never modify. Strings that repeat across
// objects, such as namespaces and node names, are interned. With 50,000 endpoints, that saves several megabytes.

// lastAppliedAnnotation is an annotation that repeats the whole object. It is dropped to save memory.
const lastAppliedAnnotation = "kubectl.kubernetes.io/last-applied-configuration"

// ServicePrefix is the prefix of the Service annotations that are kept.
const ServicePrefix = "headgate.io/"

// defaultAffinityTimeout is the API server's default for sessionAffinityConfig.clientIP.timeoutSeconds.
const defaultAffinityTimeout = 10800 * time.Second

// FromIngress makes the trimmed copy of an Ingress.
func FromIngress(in *networkingv1.Ingress) *Ingress {
	return &Ingress{
		Meta:                   fromMeta(&in.ObjectMeta),
		Annotations:            copyAnnotations(in.Annotations),
		PoliciesWrittenAsLabel: in.Labels[PoliciesAnnotation] != "",
		Spec:                   copyIngressSpec(&in.Spec),
		StatusAddresses:        copyIngressStatus(in.Status.LoadBalancer.Ingress),
	}
}

// FromIngressClass makes the trimmed copy of an IngressClass.
func FromIngressClass(in *networkingv1.IngressClass) *IngressClass {
	return &IngressClass{
		Meta:       fromMeta(&in.ObjectMeta),
		Controller: in.Spec.Controller,
		Default:    in.Annotations[networkingv1.AnnotationIsDefaultIngressClass] == "true",
	}
}

// FromService makes the trimmed copy of a Service. Cluster addresses that do not parse, such as
// "None" of a headless service, are left out.
func FromService(in *corev1.Service) *Service {
	out := &Service{
		Meta:               fromMeta(&in.ObjectMeta),
		Type:               fromServiceType(in.Spec.Type),
		ClusterIPs:         parseAddresses(in.Spec.ClusterIPs),
		ClientIPAffinity:   fromSessionAffinity(&in.Spec),
		Annotations:        serviceAnnotations(in.Annotations),
		ForeignAnnotations: foreignAnnotations(in.Annotations),

		LoadBalancer:        fromLoadBalancer(in),
		PublishNotReady:     in.Spec.PublishNotReadyAddresses,
		CompanionOf:         companionOf(in),
		HasSelector:         len(in.Spec.Selector) > 0,
		LocalTraffic:        in.Spec.ExternalTrafficPolicy == corev1.ServiceExternalTrafficPolicyLocal,
		HealthCheckNodePort: portNumber(in.Spec.HealthCheckNodePort),
		NoNodePorts:         in.Spec.AllocateLoadBalancerNodePorts != nil && !*in.Spec.AllocateLoadBalancerNodePorts,
	}
	for _, family := range in.Spec.IPFamilies {
		out.Families = append(out.Families, Family(intern(string(family))))
	}
	if len(out.ClusterIPs) == 0 { // A manifest may have only the older field clusterIP.
		out.ClusterIPs = parseAddresses([]string{in.Spec.ClusterIP})
	}
	if out.Type == ServiceExternalName {
		out.ExternalName = in.Spec.ExternalName
	}
	for i := range in.Spec.Ports {
		out.Ports = append(out.Ports, fromServicePort(&in.Spec.Ports[i]))
	}
	return out
}

// FromEndpointSlice makes the trimmed copy of an EndpointSlice. It gives nil for a slice of address
// type FQDN, which has no addresses to send a request to. Addresses that do not parse are left out.
func FromEndpointSlice(in *discoveryv1.EndpointSlice) *EndpointSlice {
	if in.AddressType == discoveryv1.AddressTypeFQDN {
		return nil
	}
	out := &EndpointSlice{Meta: fromMeta(&in.ObjectMeta)}
	out.Service = Key{Namespace: out.Namespace, Name: intern(in.Labels[discoveryv1.LabelServiceName])}
	out.ManagedExternally = in.Labels[discoveryv1.LabelManagedBy] != "endpointslice-controller.k8s.io"
	for i := range in.Ports {
		p := &in.Ports[i]
		out.Ports = append(out.Ports, EndpointPort{
			Name:     intern(valueOrZero(p.Name)),
			Number:   portNumber(valueOrZero(p.Port)),
			Protocol: fromProtocol(valueOrZero(p.Protocol)),
		})
	}
	if len(in.Endpoints) > 0 {
		out.Endpoints = make([]Endpoint, len(in.Endpoints))
	}
	for i := range in.Endpoints {
		out.Endpoints[i] = fromEndpoint(&in.Endpoints[i])
	}
	return out
}

// FromSecret makes the trimmed copy of a Secret. stringData, which only manifests have, wins over data
// as it does in the API server.
func FromSecret(in *corev1.Secret) *Secret {
	out := &Secret{Meta: fromMeta(&in.ObjectMeta), Type: intern(string(in.Type)), Data: SecretData(in.Data)}
	if len(in.StringData) > 0 {
		out.Data = maps.Clone(out.Data)
		if out.Data == nil {
			out.Data = SecretData{}
		}
		for k, v := range in.StringData {
			out.Data[k] = []byte(v)
		}
	}
	return out
}

func fromMeta(in *metav1.ObjectMeta) Meta {
	meta := Meta{
		Key:             Key{Namespace: intern(in.Namespace), Name: intern(in.Name)},
		UID:             string(in.UID),
		ResourceVersion: in.ResourceVersion,
		Generation:      in.Generation,
		Created:         in.CreationTimestamp.Time,
	}
	if in.DeletionTimestamp != nil && len(in.Finalizers) > 0 {
		meta.AwaitedFinalizer = in.Finalizers[0]
	}
	return meta
}

func copyAnnotations(in map[string]string) map[string]string {
	if len(in) == 0 {
		return nil
	}
	out := make(map[string]string, len(in))
	for k, v := range in {
		if k != lastAppliedAnnotation {
			out[intern(k)] = v
		}
	}
	return out
}

func copyIngressSpec(in *networkingv1.IngressSpec) networkingv1.IngressSpec {
	out := networkingv1.IngressSpec{DefaultBackend: copyBackend(in.DefaultBackend)}
	if in.IngressClassName != nil {
		name := intern(*in.IngressClassName)
		out.IngressClassName = &name
	}
	for i := range in.TLS {
		section := in.TLS[i].DeepCopy()
		out.TLS = append(out.TLS, *section)
	}
	if len(in.Rules) > 0 {
		out.Rules = make([]networkingv1.IngressRule, len(in.Rules))
	}
	sharedPathTypes := map[networkingv1.PathType]*networkingv1.PathType{}
	for i := range in.Rules {
		out.Rules[i].Host = in.Rules[i].Host
		if http := in.Rules[i].HTTP; http != nil {
			out.Rules[i].HTTP = copyPaths(http, sharedPathTypes)
		}
	}
	return out
}

// copyPaths copies the paths of a rule, and saves memory in two ways:
//   - Consecutive paths with the same Service share one backend.
//   - The field PathType is a pointer. All "Prefix" paths of an Ingress, for example, get the same pointer from sharedPathTypes.
func copyPaths(
	in *networkingv1.HTTPIngressRuleValue, sharedPathTypes map[networkingv1.PathType]*networkingv1.PathType,
) *networkingv1.HTTPIngressRuleValue {
	out := &networkingv1.HTTPIngressRuleValue{Paths: make([]networkingv1.HTTPIngressPath, len(in.Paths))}
	for i := range in.Paths {
		p := &in.Paths[i]
		out.Paths[i].Path = p.Path
		if i > 0 && sameService(&p.Backend, &in.Paths[i-1].Backend) {
			out.Paths[i].Backend = out.Paths[i-1].Backend
		} else {
			out.Paths[i].Backend = *copyBackend(&p.Backend)
		}
		if p.PathType == nil {
			continue
		}
		if sharedPathTypes[*p.PathType] == nil {
			shared := networkingv1.PathType(intern(string(*p.PathType)))
			sharedPathTypes[shared] = &shared
		}
		out.Paths[i].PathType = sharedPathTypes[*p.PathType]
	}
	return out
}

func sameService(a, b *networkingv1.IngressBackend) bool {
	if a.Resource != nil || b.Resource != nil {
		return false
	}
	return a.Service != nil && b.Service != nil && *a.Service == *b.Service
}

func copyBackend(in *networkingv1.IngressBackend) *networkingv1.IngressBackend {
	if in == nil {
		return nil
	}
	out := &networkingv1.IngressBackend{Resource: in.Resource.DeepCopy()}
	if s := in.Service; s != nil {
		out.Service = &networkingv1.IngressServiceBackend{
			Name: intern(s.Name),
			Port: networkingv1.ServiceBackendPort{Name: intern(s.Port.Name), Number: s.Port.Number},
		}
	}
	return out
}

func copyIngressStatus(in []networkingv1.IngressLoadBalancerIngress) []networkingv1.IngressLoadBalancerIngress {
	if len(in) == 0 {
		return nil
	}
	out := make([]networkingv1.IngressLoadBalancerIngress, len(in))
	for i := range in {
		in[i].DeepCopyInto(&out[i])
	}
	return out
}

func fromServiceType(t corev1.ServiceType) ServiceType {
	switch t {
	case corev1.ServiceTypeNodePort:
		return ServiceNodePort
	case corev1.ServiceTypeLoadBalancer:
		return ServiceLoadBalancer
	case corev1.ServiceTypeExternalName:
		return ServiceExternalName
	case corev1.ServiceTypeClusterIP:
		return ServiceClusterIP
	default: // "" in manifests; the API server writes ClusterIP
		return ServiceClusterIP
	}
}

func fromSessionAffinity(in *corev1.ServiceSpec) time.Duration {
	if in.SessionAffinity != corev1.ServiceAffinityClientIP {
		return 0
	}
	const maxTimeoutSeconds = 86400
	if config := in.SessionAffinityConfig; config != nil && config.ClientIP != nil {
		if seconds := valueOrZero(config.ClientIP.TimeoutSeconds); seconds > 0 && seconds <= maxTimeoutSeconds {
			return time.Duration(seconds) * time.Second
		}
	}
	return defaultAffinityTimeout
}

func serviceAnnotations(in map[string]string) map[string]string {
	var out map[string]string
	for k, v := range in {
		if strings.HasPrefix(k, ServicePrefix) {
			if out == nil {
				out = map[string]string{}
			}
			out[intern(k)] = v
		}
	}
	return out
}

func fromServicePort(in *corev1.ServicePort) ServicePort {
	return ServicePort{
		Name:         intern(in.Name),
		Number:       portNumber(in.Port),
		TargetNumber: portNumber(in.TargetPort.IntVal),
		TargetName:   intern(in.TargetPort.StrVal),
		Protocol:     fromProtocol(in.Protocol),
		NodePort:     portNumber(in.NodePort),
		AppProtocol:  intern(valueOrZero(in.AppProtocol)),
	}
}

func fromEndpoint(in *discoveryv1.Endpoint) Endpoint {
	// The EndpointSlice API defines a missing Ready or Serving condition as true.
	return Endpoint{
		Addresses:   endpointAddresses(in.Addresses),
		Ready:       in.Conditions.Ready == nil || *in.Conditions.Ready,
		Serving:     in.Conditions.Serving == nil || *in.Conditions.Serving,
		Terminating: valueOrZero(in.Conditions.Terminating),
		Node:        intern(valueOrZero(in.NodeName)),
		Zone:        intern(valueOrZero(in.Zone)),
		Pod:         podName(in.TargetRef),
	}
}

func podName(target *corev1.ObjectReference) string {
	if target == nil || target.Kind != "Pod" {
		return ""
	}
	return target.Name
}

// Only the first address is used, so a later one must not move into the place of an invalid first one.
func endpointAddresses(in []string) []netip.Addr {
	if len(in) == 0 {
		return nil
	}
	if _, err := netip.ParseAddr(in[0]); err != nil {
		return nil
	}
	return parseAddresses(in)
}

func fromProtocol(p corev1.Protocol) string {
	switch p {
	case "", corev1.ProtocolTCP:
		return "TCP"
	case corev1.ProtocolUDP:
		return "UDP"
	case corev1.ProtocolSCTP:
		return "SCTP"
	}
	return intern(string(p))
}

func parseAddresses(in []string) []netip.Addr {
	var out []netip.Addr
	for _, s := range in {
		if a, err := netip.ParseAddr(s); err == nil {
			out = append(out, a)
		}
	}
	return out
}

func portNumber(n int32) uint16 {
	if n < 0 || n > 65535 {
		return 0
	}
	return uint16(n)
}

func valueOrZero[T any](p *T) T {
	if p == nil {
		var zero T
		return zero
	}
	return *p
}

func intern(s string) string {
	if s == "" {
		return ""
	}
	return unique.Make(s).Value()
}
