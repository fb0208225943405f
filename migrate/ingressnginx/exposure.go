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
	"headgate/gateway/annotations"
	"headgate/gateway/claim"
	"headgate/gateway/snapshot"
	"headgate/gateway/translate/services"
	"headgate/migrate/netpol"
	"headgate/migrate/report"
	"headgate/migrate/settings"
)

// exposure describes how clients outside the cluster reach the ingress-nginx controller today. The migration derives headgate's listen
// ports and allowed client networks from it.
type exposure struct {
	// service is the main Service in front of the controller. It is nil if clients connect directly to the nodes' ports, or if the input
	// does not contain the Service.
	service *corev1.Service
	// otherServices are further Services that expose the controller outside the cluster.
	otherServices []*corev1.Service
	addresses     []string // the IP addresses or hostnames to which clients connect
}

func keyOf(s *corev1.Service) snapshot.Key { return snapshot.Key{Namespace: s.Namespace, Name: s.Name} }

func (e exposure) name() string {
	if e.service == nil {
		return ""
	}
	return keyOf(e.service).String()
}

func (e exposure) subject() string { return "Service " + e.name() }

func (e exposure) isLoadBalancer() bool {
	return e.service != nil && e.service.Spec.Type == corev1.ServiceTypeLoadBalancer
}

// isCloudLoadBalancer reports whether the address belongs to a cloud provider's load balancer, so that headgate cannot take it over as
// a virtual IP (VIP). The signs are a status without an IP address, or a provider's annotation.
func (e exposure) isCloudLoadBalancer() bool {
	lacksIP := func(entry corev1.LoadBalancerIngress) bool { return entry.IP == "" }
	return e.isLoadBalancer() && (slices.ContainsFunc(e.service.Status.LoadBalancer.Ingress, lacksIP) ||
		slices.ContainsFunc(slices.Collect(maps.Keys(e.service.Annotations)), isCloudProviderAnnotation))
}

func isCloudProviderAnnotation(name string) bool {
	if name == snapshot.SourceRangesAnnotation { // it has the first prefix below, but belongs to no provider
		return false
	}
	prefixes := []string{"service.beta.kubernetes.io/", "cloud.google.com/", "networking.gke.io/", "load-balancer.hetzner.cloud/"}
	return slices.ContainsFunc(prefixes, func(prefix string) bool { return strings.HasPrefix(name, prefix) })
}

func (c *controller) selectedBy(s *corev1.Service) bool {
	if s.Namespace != c.Namespace || len(s.Spec.Selector) == 0 {
		return false
	}
	return labels.SelectorFromSet(s.Spec.Selector).Matches(labels.Set(c.podTemplate.Labels))
}

func (m *migration) findExposure() exposure {
	published, _ := config.ParseKey(m.controller.flag("publish-service"))
	rank := func(s *corev1.Service) int { // lower is better
		switch {
		case keyOf(s) == published:
			return 0
		case s.Spec.Type == corev1.ServiceTypeLoadBalancer:
			return 1
		}
		return 2
	}
	var exposed []*corev1.Service
	for key, s := range m.input.services {
		isExternal := s.Spec.Type == corev1.ServiceTypeLoadBalancer || s.Spec.Type == corev1.ServiceTypeNodePort || len(s.Spec.ExternalIPs) > 0
		leadsToController := key == published || m.controller.selectedBy(s)
		if isExternal && leadsToController {
			exposed = append(exposed, s)
		}
	}
	slices.SortFunc(exposed, func(a, b *corev1.Service) int { return cmp.Or(rank(a)-rank(b), keyOf(a).Compare(keyOf(b))) })
	var e exposure
	if len(exposed) > 0 {
		e = exposure{service: exposed[0], otherServices: exposed[1:], addresses: externalAddresses(exposed[0])}
	}
	for _, ing := range m.objects.Ingresses {
		if len(e.addresses) == 0 && m.controllerServes(ing) {
			for _, entry := range ing.StatusAddresses {
				e.addresses = append(e.addresses, cmp.Or(entry.IP, entry.Hostname))
			}
		}
	}
	return e
}

// A Service in a manifest file has no status, so the addresses that it requests are used.
func externalAddresses(s *corev1.Service) []string {
	var all []string
	for _, entry := range s.Status.LoadBalancer.Ingress {
		all = append(all, cmp.Or(entry.IP, entry.Hostname))
	}
	if len(all) == 0 {
		all = requestedAddresses(s)
	}
	return append(all, s.Spec.ExternalIPs...)
}

func requestedAddresses(s *corev1.Service) []string {
	all := settings.SplitList(cmp.Or(addressAnnotation(s, "loadBalancerIPs"), s.Spec.LoadBalancerIP))
	// kube-vip takes the unspecified address as a request for DHCP.
	return slices.DeleteFunc(all, func(address string) bool { return address == "0.0.0.0" || address == "::" })
}

func addressAnnotation(s *corev1.Service, shortName string) (value string) {
	for _, name := range snapshot.AddressAnnotations(shortName) {
		value = cmp.Or(value, s.Annotations[name])
	}
	return value
}

func (c *controller) targetPort(p corev1.ServicePort) string {
	for _, declared := range c.container().Ports {
		if p.TargetPort.StrVal != "" && declared.Name == p.TargetPort.StrVal {
			return itoa(declared.ContainerPort)
		}
	}
	return itoa(cmp.Or(p.TargetPort.IntVal, p.Port))
}

func itoa(n int32) string { return strconv.Itoa(int(n)) }

func (m *migration) isExposureKnown() bool {
	hasHostPort := slices.ContainsFunc(m.controller.container().Ports, func(p corev1.ContainerPort) bool { return p.HostPort != 0 })
	return m.exposure.service != nil || hasHostPort || m.controller.podTemplate.Spec.HostNetwork
}

// externalPorts returns the ports through which clients reach a container port of the controller. known is false if the input does not
// show how the controller is exposed. If known is true, an empty list means that clients cannot reach the port.
func (m *migration) externalPorts(protocol corev1.Protocol, containerPort string) (ports []string, known bool) {
	if m.exposure.service != nil {
		for _, p := range m.exposure.service.Spec.Ports {
			if cmp.Or(p.Protocol, corev1.ProtocolTCP) == protocol && m.controller.targetPort(p) == containerPort {
				ports = append(ports, itoa(p.Port))
			}
		}
	}
	if len(ports) > 0 {
		return ports, true
	}
	for _, p := range m.controller.container().Ports {
		if p.HostPort != 0 && cmp.Or(p.Protocol, corev1.ProtocolTCP) == protocol && itoa(p.ContainerPort) == containerPort {
			return []string{itoa(p.HostPort)}, true
		}
	}
	if m.controller.podTemplate.Spec.HostNetwork {
		return []string{containerPort}, true
	}
	return nil, m.isExposureKnown()
}

// setListeners makes headgate listen on the ports that clients use today. These can differ from --http-port and --https-port, which
// are the ports inside the pod.
func (m *migration) setListeners() {
	for _, listener := range []struct{ scheme, defaultPort string }{{"http", "80"}, {"https", "443"}} {
		scheme, defaultPort := listener.scheme, listener.defaultPort
		ports, known := m.externalPorts(corev1.ProtocolTCP, m.controller.flag(scheme+"-port"))
		origin := "the ports at which clients reach --" + scheme + "-port"
		switch {
		case scheme == "http" && slices.Contains(ports, "443"):
			m.addFinding(Different, m.exposure.subject(), "its port 443 leads to the controller's HTTP port, so a load balancer terminates TLS; "+
				"keep that load balancer and point it at port 80 of the edge hosts, or add certificates to the Ingresses")
			return
		case len(ports) == 0 && known:
			m.addFinding(Different, m.controller.String(),
				fmt.Sprintf("clients cannot reach its %s port today, but headgate listens on port %s; "+
					"if that port must stay unreachable, close it in the firewall",
					scheme, defaultPort))
		case len(ports) > 0 && !slices.Equal(ports, []string{defaultPort}):
			var addresses []string
			for _, port := range ports {
				addresses = append(addresses, "0.0.0.0:"+port)
				if m.exposure.service != nil && slices.Contains(m.exposure.service.Spec.IPFamilies, corev1.IPv6Protocol) {
					addresses = append(addresses, "[::]:"+port)
				}
			}
			m.setKey("listeners."+scheme, origin, addresses...)
		}
	}
}

func (m *migration) trustsProxy() bool {
	return isTrue(m.configMapValue("use-proxy-protocol")) || isTrue(m.configMapValue("use-forwarded-headers")) ||
		isTrue(m.configMapValue("enable-real-ip"))
}

// hidesClientIPs reports whether the controller sees node IPs instead of client IPs, because kube-proxy rewrites the source address.
func (m *migration) hidesClientIPs() bool {
	service := m.exposure.service
	if service == nil || service.Spec.ExternalTrafficPolicy == corev1.ServiceExternalTrafficPolicyLocal {
		return false
	}
	return !m.controller.podTemplate.Spec.HostNetwork && !m.trustsProxy()
}

func parseNetworks(texts []string) (all []netip.Prefix) {
	for _, text := range texts {
		if network, err := annotations.ParseNetwork(text); err == nil {
			all = append(all, network)
		}
	}
	return all
}

// subtractNetworks returns the largest prefixes within whole that overlap none of the given networks.
func subtractNetworks(whole netip.Prefix, networks []netip.Prefix) []netip.Prefix {
	if !slices.ContainsFunc(networks, whole.Overlaps) {
		return []netip.Prefix{whole}
	}
	containsWhole := func(n netip.Prefix) bool { return n.Bits() <= whole.Bits() && n.Overlaps(whole) }
	if slices.ContainsFunc(networks, containsWhole) {
		return nil
	}
	// Setting the first bit after the prefix gives the upper half.
	addressBytes := whole.Addr().AsSlice()
	byteIndex, bitsFromLeft := whole.Bits()/8, whole.Bits()%8
	addressBytes[byteIndex] |= 0b1000_0000 >> bitsFromLeft
	upper, _ := netip.AddrFromSlice(addressBytes) // cannot fail, because addressBytes came from an address
	lowerHalf := netip.PrefixFrom(whole.Addr(), whole.Bits()+1)
	upperHalf := netip.PrefixFrom(upper, whole.Bits()+1)
	return append(subtractNetworks(lowerHalf, networks), subtractNetworks(upperHalf, networks)...)
}

func (m *migration) reviewExposure() {
	e := m.exposure
	published, _ := config.ParseKey(m.controller.flag("publish-service"))
	lacksPublishedService := published.Name != "" && m.input.services[published] == nil
	hasOnlyNodePorts := e.service != nil && e.service.Spec.Type == corev1.ServiceTypeNodePort && len(e.service.Spec.ExternalIPs) == 0
	switch {
	case lacksPublishedService && !m.isExposureKnown():
		ref := Ref{"Service", published}
		m.addFinding(Different, ref.String(), "it "+m.input.describeMissing(ref)+", so its ports and source ranges are not carried over")
	case e.isCloudLoadBalancer():
		m.addFinding(Different, e.subject(),
			"its address belongs to a cloud provider's load balancer, so a VIP cannot take it over; "+
				"move the clients by DNS, or point a load balancer at the edge hosts")
	case hasOnlyNodePorts:
		m.addFinding(Alike, e.subject(),
			"the edge hosts listen on this Service's ports, not on its NodePorts; "+
				"change the target port in the router or load balancer that forwards to the nodes")
	}
	for _, s := range e.otherServices {
		m.addFinding(Different, "Service "+keyOf(s).String(),
			"this Service also leads to the controller, but its addresses and ports are not carried over; give its clients a VIP too")
	}
	if m.hidesClientIPs() {
		level := Alike
		if len(m.effective.IngressDefaults.AllowlistSourceRange)+len(m.effective.IngressDefaults.DenylistSourceRange) > 0 {
			level = Different
		}
		m.addFinding(level, e.subject(), "with externalTrafficPolicy: Cluster, ingress-nginx usually sees node IPs; "+
			"headgate sees the real client IPs, which affects source ranges, rate limits and X-Forwarded-For")
	}
	if m.effective.Listeners.ProxyProtocol && !slices.Contains(m.file.Written, "listeners.proxyProtocol") {
		m.askForKey("listeners.proxyProtocol", Different, "use-proxy-protocol",
			"headgate also expects the PROXY protocol, and rejects clients that connect directly; "+
				"pass --set listeners.proxyProtocol=true if you keep the load balancer in front, or false if you remove it")
	}
	m.reviewPorts("tcp-services-configmap", corev1.ProtocolTCP)
	m.reviewPorts("udp-services-configmap", corev1.ProtocolUDP)
}

// reviewPorts checks the ConfigMap tcp-services or udp-services, whose keys are the ports inside the controller's pod. headgate listens
// on exactly these ports. That changes something for clients if, for example, the Service maps its port 22 to the key 2222.
func (m *migration) reviewPorts(flag string, protocol corev1.Protocol) {
	configMapKey, _ := config.ParseKey(m.controller.flag(flag))
	configMap := m.objects.ConfigMap(configMapKey)
	if configMap == nil {
		return
	}
	// Parse the entries with the daemon's own reader, to find their Services. The field TCP is used even for udp-services, because both
	// ConfigMaps have the same format.
	reader := services.PortMaps{TCP: configMapKey}.NewReader()
	reader.Read(m.objects, func(_ claim.Key, entries *claim.Claim) {
		for _, stream := range entries.Streams {
			m.reviewPortBackend(protocol, stream)
		}
	})
	for _, port := range slices.Sorted(maps.Keys(configMap.Data)) {
		clientPorts, exposureKnown := m.externalPorts(protocol, port)
		if _, err := strconv.ParseUint(port, 10, 16); err != nil {
			continue
		}
		clientsUseSamePort := slices.Contains(clientPorts, port)
		if !exposureKnown || clientsUseSamePort {
			continue
		}
		message := fmt.Sprintf("clients cannot reach %s port %s today, but headgate opens it; remove the entry unless everybody may connect",
			protocol, port)
		if len(clientPorts) > 0 {
			message = fmt.Sprintf("clients reach %s port %s through port %s, but headgate listens on the port in the entry's key; "+
				"add the same entry under the key %[3]s, and remove this one after the move", protocol, port, clientPorts[0])
		}
		editCommand := report.Kubectl(configMapKey.Namespace, "edit", "configmap", configMapKey.Name)
		m.addFinding(Different, "ConfigMap "+configMapKey.String(), message, editCommand)
	}
}

func (m *migration) reviewPortBackend(protocol corev1.Protocol, stream claim.Stream) {
	service := snapshot.Key{Namespace: stream.Namespace, Name: stream.Backend.Service}
	target := netpol.Port{Number: int32(stream.Backend.PortNumber), Name: stream.Backend.PortName, UDP: protocol == corev1.ProtocolUDP}
	for _, f := range m.input.networkPolicies.Review(service, target) {
		subject := fmt.Sprintf("%s port %d", protocol, stream.Port)
		if f.Subject != "" {
			subject += ", " + f.Subject
		}
		m.addFinding(f.Level, subject, f.Message, f.Lines...)
	}
}
