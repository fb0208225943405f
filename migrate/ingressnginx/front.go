package ingressnginx

import (
	"cmp"
	"fmt"
	"maps"
	"net/netip"
	"slices"
	"strconv"
	"strings"

	corev1 "k8s.io/api/core/v1"
	"k8s.io/apimachinery/pkg/labels"

	"headgate/config"
	"headgate/gateway/claim"
	"headgate/gateway/snapshot"
	"headgate/gateway/translate/services"
	"headgate/migrate/netpol"
	"headgate/migrate/report"
	"headgate/migrate/settings"
)

// exposure describes how clients outside the cluster reach the ingress-nginx controller today. The migration derives headgate's listen
// ports and allowed client networks from it.
type front struct {
	// service is the main Service in front of the controller. It is nil if clients connect directly to the nodes' ports, or if the input
	// does not contain the Service.
	service *corev1.Service
	// otherServices are further Services that expose the controller outside the cluster.
	others    []*corev1.Service
	addresses []string
}

func keyOf(s *corev1.Service) snapshot.Key { return snapshot.Key{Namespace: s.Namespace, Name: s.Name} }

func (f front) name() string {
	if f.service == nil {
		return ""
	}
	return keyOf(f.service).String()
}

// subject names the Service as the subject of a finding in the report.
func (f front) subject() string { return "Service " + f.name() }

func (f front) isLoadBalancer() bool {
	return f.service != nil && f.service.Spec.Type == corev1.ServiceTypeLoadBalancer
}

// isCloudLoadBalancer reports whether the address belongs to a cloud provider's load balancer, so that headgate cannot take it over as
// a virtual IP (VIP). The signs are a status without an IP address, or a provider's annotation.
func (f front) inCloud() bool {
	return f.isLoadBalancer() && (slices.ContainsFunc(f.service.Status.LoadBalancer.Ingress, func(i corev1.LoadBalancerIngress) bool { return i.IP == "" }) ||
		slices.ContainsFunc(slices.Collect(maps.Keys(f.service.Annotations)), func(name string) bool {
			return strings.HasPrefix(name, "service.beta.kubernetes.io/") && name != snapshot.SourceRangesAnnotation ||
				strings.HasPrefix(name, "cloud.google.com/") || strings.HasPrefix(name, "networking.gke.io/") || strings.HasPrefix(name, "load-balancer.hetzner.cloud/")
		}))
}

func (c *controller) selectedBy(s *corev1.Service) bool {
	return s.Namespace == c.Namespace && len(s.Spec.Selector) > 0 && labels.SelectorFromSet(s.Spec.Selector).Matches(labels.Set(c.pod.Labels))
}

// findExposure finds the Services that expose the controller. As the main Service, it prefers the one in --publish-service, and then a
// LoadBalancer. If that yields no address, the addresses come from the status of an Ingress.
func (m *migration) findFront() front {
	published, _ := config.ParseKey(m.old.flag("publish-service"))
	// The rank is the index of the first true condition, so the preferred Service sorts first.
	rank := func(s *corev1.Service) int {
		return slices.Index([]bool{keyOf(s) == published, s.Spec.Type == corev1.ServiceTypeLoadBalancer, true}, true)
	}
	var exposed []*corev1.Service
	for key, s := range m.in.services {
		outside := s.Spec.Type == corev1.ServiceTypeLoadBalancer || s.Spec.Type == corev1.ServiceTypeNodePort || len(s.Spec.ExternalIPs) > 0
		if outside && (key == published || m.old.selectedBy(s)) {
			exposed = append(exposed, s)
		}
	}
	slices.SortFunc(exposed, func(a, b *corev1.Service) int { return cmp.Or(rank(a)-rank(b), keyOf(a).Compare(keyOf(b))) })
	var f front
	if len(exposed) > 0 {
		f = front{service: exposed[0], others: exposed[1:], addresses: addressesOf(exposed[0])}
	}
	for _, ing := range m.all.Ingresses {
		if len(f.addresses) == 0 && m.served(ing) {
			for _, entry := range ing.Published {
				f.addresses = append(f.addresses, cmp.Or(entry.IP, entry.Hostname))
			}
		}
	}
	return f
}

// externalAddresses returns a Service's load balancer addresses and external IPs. If the Service has no status, as in a manifest file,
// it uses the load balancer addresses that the Service requests.
func addressesOf(s *corev1.Service) []string {
	var all []string
	for _, entry := range s.Status.LoadBalancer.Ingress {
		all = append(all, cmp.Or(entry.IP, entry.Hostname))
	}
	if len(all) == 0 {
		all = settings.SplitList(cmp.Or(s.Spec.LoadBalancerIP, pinnedAddresses(s)))
	}
	return append(all, s.Spec.ExternalIPs...)
}

// pinnedAddresses returns the addresses that a Service requests from MetalLB, Cilium or kube-vip by annotation.
func pinnedAddresses(s *corev1.Service) string {
	return cmp.Or(s.Annotations[snapshot.MetalLBPrefix+"loadBalancerIPs"], s.Annotations[snapshot.OldMetalLBPrefix+"loadBalancerIPs"],
		s.Annotations["lbipam.cilium.io/ips"], s.Annotations["kube-vip.io/loadbalancerIPs"])
}

// targetPort returns the number of the container port to which a Service port forwards.
func (c *controller) target(p corev1.ServicePort) string {
	for _, own := range c.container().Ports {
		if p.TargetPort.StrVal != "" && own.Name == p.TargetPort.StrVal {
			return itoa(own.ContainerPort)
		}
	}
	return itoa(cmp.Or(p.TargetPort.IntVal, p.Port))
}

func itoa(n int32) string { return strconv.Itoa(int(n)) }

// externalPorts returns the ports through which clients reach a container port of the controller. known is false if the input does not
// show how the controller is exposed.
func (m *migration) outerPorts(protocol corev1.Protocol, inner string) (ports []string, known bool) {
	if m.front.service != nil {
		known = true
		for _, p := range m.front.service.Spec.Ports {
			if cmp.Or(p.Protocol, corev1.ProtocolTCP) == protocol && m.old.target(p) == inner {
				ports = append(ports, itoa(p.Port))
			}
		}
	}
	for _, p := range m.old.container().Ports {
		known = known || p.HostPort != 0
		if len(ports) == 0 && p.HostPort != 0 && cmp.Or(p.Protocol, corev1.ProtocolTCP) == protocol && itoa(p.ContainerPort) == inner {
			ports = append(ports, itoa(p.HostPort))
		}
	}
	if len(ports) == 0 && m.old.pod.Spec.HostNetwork {
		return []string{inner}, true
	}
	return ports, known
}

// setListeners makes headgate listen on the ports that clients use today. These can differ from --http-port and --https-port, which
// are the ports inside the pod.
func (m *migration) setListeners() {
	for _, l := range [][2]string{{"http", "80"}, {"https", "443"}} {
		scheme := l[0]
		usual := l[1]
		ports, known := m.outerPorts(corev1.ProtocolTCP, m.old.flag(scheme+"-port"))
		origin := "the ports at which clients reach --" + scheme + "-port"
		switch {
		case scheme == "http" && slices.Contains(ports, "443"):
			m.say(Different, m.front.subject(), "its port 443 leads to the http port of the controller, so TLS ends in a load balancer; "+
				"keep that one and point it at port 80 of the edge hosts, or give the Ingresses certificates")
			return
		case len(ports) == 0 && known:
			m.say(Different, m.old.String(), fmt.Sprintf("clients cannot reach its %s port, but headgate listens on port %s; close that in the firewall if it must stay so", scheme, usual))
		case len(ports) > 0 && !slices.Equal(ports, []string{usual}):
			var addresses []string
			for _, port := range ports {
				addresses = append(addresses, "0.0.0.0:"+port)
				if m.front.service != nil && slices.Contains(m.front.service.Spec.IPFamilies, corev1.IPv6Protocol) {
					addresses = append(addresses, "[::]:"+port)
				}
			}
			m.derive("listeners."+scheme, origin, addresses...)
		}
	}
}

// trustsProxy reports whether the controller's ConfigMap trusts a proxy in front of it to supply the client IP.
func (m *migration) trustsProxy() bool {
	return isTrue(m.setting("use-proxy-protocol")) || isTrue(m.setting("use-forwarded-headers")) || isTrue(m.setting("enable-real-ip"))
}

// hidesClientIPs reports whether the controller sees node IPs instead of client IPs, because kube-proxy rewrites the source address.
func (m *migration) hidesClients() bool {
	return m.front.service != nil && m.front.service.Spec.ExternalTrafficPolicy != corev1.ServiceExternalTrafficPolicyLocal &&
		!m.old.pod.Spec.HostNetwork && !m.trustsProxy()
}

// setSourceRanges carries over the Service's loadBalancerSourceRanges by blocking all networks outside them. An allow-list in
// ingressDefaults would not be enough, because an Ingress could override it with an annotation.
func (m *migration) setSourceRanges() {
	if !m.front.isLoadBalancer() {
		return
	}
	texts := m.front.service.Spec.LoadBalancerSourceRanges
	if len(texts) == 0 {
		texts = settings.SplitList(m.front.service.Annotations[snapshot.SourceRangesAnnotation])
	}
	allowed := parseNetworks(texts)
	if len(texts) == 0 || slices.Contains(allowed, netip.PrefixFrom(netip.IPv4Unspecified(), 0)) {
		return
	}
	only := "it admits only " + strings.Join(texts, ", ") + " (loadBalancerSourceRanges); "
	if m.trustsProxy() {
		m.say(Different, m.front.subject(), only+"these are proxies that name other clients, so headgate.yaml cannot say it: "+
			"restrict the edge hosts to these networks in their firewall before you start headgate")
		return
	}
	if m.class != nil {
		m.restrictClass(allowed, only)
		return
	}
	blocked := slices.Concat(outside(netip.PrefixFrom(netip.IPv4Unspecified(), 0), allowed), outside(netip.PrefixFrom(netip.IPv6Unspecified(), 0), allowed),
		parseNetworks(settings.SplitList(m.setting("block-cidrs"))))
	var list []string
	for _, network := range blocked {
		if !slices.Contains(list, network.String()) {
			list = append(list, network.String())
		}
	}
	if m.derive("block.cidrs", "all networks outside of loadBalancerSourceRanges of "+m.front.subject()+", and block-cidrs of the ConfigMap", list...) {
		m.say(Different, m.front.subject(), only+"block.cidrs gives all other HTTP clients 403 and overrides later changes of block-cidrs; "+
			"restrict TCP and UDP ports and TLS passthrough in the firewall of the edge hosts")
	}
}

// parseNetworks parses CIDRs and single IP addresses, and skips invalid entries.
func parseNetworks(texts []string) []netip.Prefix {
	var all []netip.Prefix
	for _, text := range texts {
		if network, err := netip.ParsePrefix(strings.TrimSpace(text)); err == nil {
			all = append(all, network.Masked())
		} else if address, err := netip.ParseAddr(text); err == nil {
			all = append(all, netip.PrefixFrom(address, address.BitLen()))
		}
	}
	return all
}

// subtractNetworks returns the largest prefixes within whole that overlap none of the given networks. For example, 10.0.0.0/8 minus
// 10.0.0.0/9 is 10.128.0.0/9.
func outside(whole netip.Prefix, networks []netip.Prefix) []netip.Prefix {
	if !slices.ContainsFunc(networks, whole.Overlaps) {
		return []netip.Prefix{whole}
	}
	if slices.ContainsFunc(networks, func(n netip.Prefix) bool { return n.Bits() <= whole.Bits() && n.Overlaps(whole) }) {
		return nil
	}
	// whole is partly covered, so recurse into its two halves. Setting the first bit after the prefix gives the upper half.
	bytes := whole.Addr().AsSlice()
	bytes[whole.Bits()/8] |= 0x80 >> (whole.Bits() % 8)
	upper, _ := netip.AddrFromSlice(bytes) // cannot fail, because bytes came from an address
	return append(outside(netip.PrefixFrom(whole.Addr(), whole.Bits()+1), networks), outside(netip.PrefixFrom(upper, whole.Bits()+1), networks)...)
}

// reviewExposure reports what changes for clients, and for load balancers in front of the controller.
func (m *migration) reviewFront() {
	f := m.front
	_, known := m.outerPorts(corev1.ProtocolTCP, "")
	published, _ := config.ParseKey(m.old.flag("publish-service"))
	switch {
	case !known && published.Name != "" && m.in.services[published] == nil:
		ref := Ref{"Service", published}
		m.say(Different, ref.String(), "it "+m.in.lacks(ref)+", so its ports and source ranges are not carried over")
	case f.inCloud():
		m.say(Different, f.subject(), "a provider's load balancer has its address, and no VIP can take that over; move by DNS, or point a load balancer at the edge hosts")
	case f.service != nil && f.service.Spec.Type == corev1.ServiceTypeNodePort && len(f.service.Spec.ExternalIPs) == 0:
		m.say(Alike, f.subject(), "the edge hosts listen on its ports, not on its NodePorts; change the port in whatever forwards to the nodes")
	}
	for _, s := range f.others {
		m.say(Different, "Service "+keyOf(s).String(), "it also leads to the controller; its addresses, ports and source ranges are not carried over, so give its clients a VIP, too")
	}
	if m.hidesClients() {
		level := Alike
		if len(m.effective.IngressDefaults.AllowlistSourceRange)+len(m.effective.IngressDefaults.DenylistSourceRange) > 0 {
			level = Different
		}
		m.say(level, f.subject(), "with externalTrafficPolicy: Cluster, ingress-nginx usually sees the addresses of nodes; headgate sees those of the clients, in source ranges, limits and X-Forwarded-For")
	}
	if m.effective.Listeners.ProxyProtocol && !slices.Contains(m.file.Written, "listeners.proxyProtocol") {
		m.askFor("listeners.proxyProtocol", Different, "use-proxy-protocol",
			"headgate expects the PROXY protocol, too, and refuses clients that connect directly; "+
				"give --set listeners.proxyProtocol=true if the load balancer in front stays, and false if it goes")
	}
	m.reviewPorts("tcp-services-configmap", corev1.ProtocolTCP)
	m.reviewPorts("udp-services-configmap", corev1.ProtocolUDP)
}

// reviewPorts checks the ConfigMap tcp-services or udp-services, whose keys are port numbers. headgate listens on exactly these ports,
// so each key that clients cannot reach under the same number today is reported.
func (m *migration) reviewPorts(flag string, protocol corev1.Protocol) {
	key, _ := config.ParseKey(m.old.flag(flag))
	found := m.all.ConfigMap(key)
	if found == nil {
		return
	}
	// Both ConfigMaps have the same format, so the reader of tcp-services finds the backends of either.
	services.PortMaps{TCP: key}.NewReader().Read(m.all, func(_ claim.Key, entries *claim.Claim) {
		for _, stream := range entries.Streams {
			m.reviewPortBackend(protocol, stream)
		}
	})
	for _, port := range slices.Sorted(maps.Keys(found.Data)) {
		outer, known := m.outerPorts(protocol, port)
		if _, err := strconv.ParseUint(port, 10, 16); err != nil || !known || slices.Contains(outer, port) {
			continue
		}
		message := fmt.Sprintf("clients cannot reach %s port %s today, but headgate opens it; remove the entry unless everybody may connect", protocol, port)
		if len(outer) > 0 {
			message = fmt.Sprintf("clients reach %s port %s as port %s, but headgate listens on the key itself; add the same entry under %[3]s, and remove this one after the move", protocol, port, outer[0])
		}
		m.say(Different, "ConfigMap "+key.String(), message, report.Kubectl(key.Namespace, "edit", "configmap", key.Name))
	}
}

// reviewPortBackend reports the network policies that would lock the edge hosts out of the Service behind a TCP or UDP port.
func (m *migration) reviewPortBackend(protocol corev1.Protocol, stream claim.Stream) {
	service := snapshot.Key{Namespace: stream.Namespace, Name: stream.Backend.Service}
	target := netpol.Port{Number: int32(stream.Backend.PortNumber), Name: stream.Backend.PortName, UDP: protocol == corev1.ProtocolUDP}
	for _, f := range m.in.policies.Review(service, target) {
		subject := fmt.Sprintf("%s port %d", protocol, stream.Port)
		if f.Subject != "" {
			subject += ", " + f.Subject
		}
		m.say(f.Level, subject, f.Message, f.Lines...)
	}
}
