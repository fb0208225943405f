package snapshot

import (
	"bytes"
	"fmt"
	"maps"
	"net/netip"
	"slices"
	"strings"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
)

// FieldManager is headgate's name in managedFields.
const FieldManager = "headgate"

// SourceRangesAnnotation is the older form of spec.loadBalancerSourceRanges.
const SourceRangesAnnotation = corev1.AnnotationLoadBalancerSourceRangesKey

// KubeVIPAddresses is only a preference, unlike the other annotations that request addresses. A Service may already have another address
// than the one that it names, and enforcing it would move or unassign that Service.
const KubeVIPAddresses = kubeVIPPrefix + "loadbalancerIPs"

const (
	metalLBPrefix    = "metallb.io/"
	oldMetalLBPrefix = "metallb.universe.tf/"
	ciliumPrefix     = "lbipam.cilium.io/"
	oldCiliumPrefix  = "io.cilium/lb-ipam-"
	kubeVIPPrefix    = "kube-vip.io/"
)

// AddressAnnotations returns the full names of "address-pool", "allow-shared-ip" or "loadBalancerIPs", in order of precedence.
func AddressAnnotations(name string) []string {
	ciliumName := map[string]string{"address-pool": "pool", "allow-shared-ip": "sharing-key", "loadBalancerIPs": "ips"}[name]
	names := []string{
		ServicePrefix + name, metalLBPrefix + name, oldMetalLBPrefix + name, ciliumPrefix + ciliumName, oldCiliumPrefix + ciliumName,
	}
	if name == "loadBalancerIPs" {
		names = append(names, KubeVIPAddresses)
	}
	return names
}

// BelongsToOtherLoadBalancer reports whether an annotation or label is one of MetalLB, Cilium or kube-vip.
func BelongsToOtherLoadBalancer(name string) bool {
	prefixes := []string{metalLBPrefix, oldMetalLBPrefix, ciliumPrefix, oldCiliumPrefix, kubeVIPPrefix}
	return slices.ContainsFunc(prefixes, func(prefix string) bool { return strings.HasPrefix(name, prefix) })
}

// LoadBalancer holds the fields that only a Service of type LoadBalancer has. Its strings are not validated.
type LoadBalancer struct {
	Class        string   `json:"Class"`
	IP           string   `json:"IP"`
	SourceRanges []string `json:"SourceRanges"`
	// DualStack is true if ipFamilyPolicy is "PreferDualStack" or "RequireDualStack". The next field is true only for "RequireDualStack".
	DualStack        bool              `json:"DualStack"`
	RequireDualStack bool              `json:"RequireDualStack"`
	Labels           map[string]string `json:"Labels"`
	Annotations      map[string]string `json:"Annotations"`
	Status           AddressStatus     `json:"Status"`
	// Restriction names an annotation by which another load balancer may keep the Service private, or is "".
	Restriction string `json:"Restriction,omitempty"`
	// HasExternalIPs only causes a warning. It stays out of the digest, which hosts of different releases compare.
	HasExternalIPs bool `json:"-"`
}

// AddressStatus holds the addresses in the status of a Service or Gateway.
type AddressStatus struct {
	Addresses []netip.Addr `json:"Addresses"`
	// VIPModeAddresses lists the addresses that kube-proxy intercepts inside the cluster, because their ipMode is not Proxy.
	VIPModeAddresses []netip.Addr `json:"Direct,omitempty"`
	// LacksIPMode is set if an address in the status has no ipMode. That reveals an API server before Kubernetes 1.30, which drops the field.
	// Later versions always fill it in.
	LacksIPMode bool `json:"-"`
	// HasHostname is set if there is an entry without an address, such as the host name of a cloud's load balancer.
	HasHostname bool `json:"Named"`
	// WrittenByHeadgate is set if headgate wrote the addresses.
	WrittenByHeadgate bool `json:"Ours"`
	// PortsOnHosts is the result of ListStatusPorts, if headgate wrote the status. It lists ports only with the hosts' own addresses, so
	// this field tells them from the addresses of a pool.
	PortsOnHosts string `json:"PortsOnHosts,omitempty"`
	// Carried is set after the object has moved here from another cluster. Addresses then holds its addresses from the old cluster, which have
	// not been written to its status in this cluster yet.
	Carried bool `json:"Carried,omitempty"`
	// OtherWriter is the last field manager other than headgate that wrote to the Service's status, such as "cilium-operator-lb-ipam".
	OtherWriter string `json:"-"`
}

// FreedAddressesAnnotation is an annotation on the leader-election Lease. It records which object last had each released address, for hosts
// that join later.
const FreedAddressesAnnotation = "headgate.io/freed-addresses"

// FamilyOf returns the family of an address.
func FamilyOf(a netip.Addr) Family {
	if a.Unmap().Is4() {
		return IPv4
	}
	return IPv6
}

func fromLoadBalancer(in *corev1.Service) *LoadBalancer {
	if in.Spec.Type != corev1.ServiceTypeLoadBalancer {
		return nil
	}
	policy := valueOrZero(in.Spec.IPFamilyPolicy)
	out := &LoadBalancer{
		Class: intern(valueOrZero(in.Spec.LoadBalancerClass)), IP: in.Spec.LoadBalancerIP,
		SourceRanges:     slices.Clone(in.Spec.LoadBalancerSourceRanges),
		DualStack:        policy != "" && policy != corev1.IPFamilyPolicySingleStack,
		RequireDualStack: policy == corev1.IPFamilyPolicyRequireDualStack,
		Restriction:      firstRestriction(in.Annotations),
		HasExternalIPs:   len(in.Spec.ExternalIPs) > 0,
		Labels:           maps.Clone(in.Labels), Annotations: maps.Clone(in.Annotations),
	}
	maps.DeleteFunc(out.Annotations, func(name, value string) bool { return !concernsLoadBalancer(name, value) })
	for _, entry := range in.Status.LoadBalancer.Ingress {
		address, err := netip.ParseAddr(entry.IP)
		if err != nil {
			out.Status.HasHostname = true
			continue
		}
		address = address.Unmap().WithZone("")
		out.Status.Addresses = append(out.Status.Addresses, address)
		if entry.IPMode == nil {
			out.Status.LacksIPMode = true
		}
		if valueOrZero(entry.IPMode) != corev1.LoadBalancerIPModeProxy {
			out.Status.VIPModeAddresses = append(out.Status.VIPModeAddresses, address)
		}
	}
	out.Status.WrittenByHeadgate = headgateWroteStatus(in.ManagedFields, "ingress") // the list status.loadBalancer.ingress
	out.Status.OtherWriter = otherStatusWriter(in.ManagedFields)
	if out.Status.WrittenByHeadgate {
		out.Status.PortsOnHosts = ListStatusPorts(in.Status.LoadBalancer.Ingress)
	}
	return out
}

// ListStatusPorts returns the ports of a Service's status as comparable text, such as "192.0.2.10/53/UDP 192.0.2.10/53/TCP ".
func ListStatusPorts(entries []corev1.LoadBalancerIngress) string {
	var text strings.Builder
	for _, entry := range entries {
		for _, port := range entry.Ports {
			fmt.Fprintf(&text, "%s/%d/%s ", entry.IP, port.Port, port.Protocol)
		}
	}
	return text.String()
}

// otherStatusWriter looks at the whole status, and not only at the addresses. A controller that has only removed addresses owns no address
// field in managedFields. But it usually owns a condition that it has written, and is found that way.
func otherStatusWriter(managers []metav1.ManagedFieldsEntry) string {
	var last metav1.ManagedFieldsEntry
	for _, m := range managers {
		isOtherStatusWriter := m.Manager != FieldManager && m.Subresource == "status"
		if isOtherStatusWriter && !m.Time.Before(last.Time) { // Before returns false if a time is nil, as last.Time is at first.
			last = m
		}
	}
	return intern(last.Manager)
}

// Kubernetes treats a list in the status as one value, so managedFields names only whoever changed it last.
func headgateWroteStatus(managers []metav1.ManagedFieldsEntry, listName string) bool {
	return slices.ContainsFunc(managers, func(m metav1.ManagedFieldsEntry) bool {
		if m.Manager != FieldManager || m.Subresource != "status" || m.FieldsV1 == nil {
			return false
		}
		fields, err := m.FieldsV1.MarshalJSON()
		// managedFields lists each field that a manager owns as "f:<name>".
		return err == nil && bytes.Contains(fields, []byte(`"f:`+listName+`"`))
	})
}

// Namespace is a core/v1 Namespace.
type Namespace struct {
	Meta
	Labels map[string]string `json:"Labels"`
}

func fromNamespace(in *corev1.Namespace) *Namespace {
	out := &Namespace{Meta: unversioned(fromMeta(&in.ObjectMeta)), Labels: map[string]string{}}
	maps.Copy(out.Labels, in.Labels)
	out.Labels[corev1.LabelMetadataName] = in.Name // as the API server does
	return out
}
