package services_test

import (
	"fmt"
	"net/netip"
	"strings"
	"testing"

	"headgate/gateway/model"
)

const (
	ciliumPolicy = "service.cilium.io/src-ranges-policy: "
	tcpAndUDP    = "ports: [{name: t, port: 25}, {name: u, port: 25, protocol: UDP}]"
	bothStreams  = "x .1:25, x .1:25/udp"
)

// expectAdmitted checks which of three clients each stream admits.
func expectAdmitted(t *testing.T, m *model.Model, want string) {
	t.Helper()
	for _, s := range m.Streams {
		var admitted []string
		for _, client := range []string{"198.51.100.7", "198.51.100.8", "2001:db8::7"} {
			if model.NewIPAllowList(s.Sources, nil).Contains(netip.MustParseAddr(client)) {
				admitted = append(admitted, client)
			}
		}
		if got := strings.Join(admitted, " "); got != want {
			t.Errorf("%s admits %q, want %q", s.Transport, got, want)
		}
	}
}

func scatteredRanges(count int) string {
	var ranges []string
	for i := range count {
		ranges = append(ranges, fmt.Sprintf("%d.%d.7.7/32", 1+i%190, i/190))
	}
	return strings.Join(ranges, ", ")
}

func TestRestrictionsOfOtherLoadBalancers(t *testing.T) {
	const everybody, one = "198.51.100.7 198.51.100.8 2001:db8::7", "198.51.100.7/32"
	for name, test := range map[string]struct{ annotations, ranges, admitted, problem string }{
		"deny":                {annotations: ciliumPolicy + "deny", ranges: one, admitted: "198.51.100.8 2001:db8::7"},
		"deny with a capital": {annotations: ciliumPolicy + "Deny", ranges: one + ", '2001:db8::/32'", admitted: "198.51.100.8"},
		"deny, ranges in the annotation": {
			annotations: ciliumPolicy + "deny, service.beta.kubernetes.io/load-balancer-source-ranges: " + one,
			admitted:    "198.51.100.8 2001:db8::7",
		},
		"deny nobody":    {annotations: ciliumPolicy + "deny", admitted: everybody},
		"deny everybody": {annotations: ciliumPolicy + "deny", ranges: "0.0.0.0/0, '::/0'"},
		"deny many":      {annotations: ciliumPolicy + "deny", ranges: scatteredRanges(150), admitted: everybody},
		"deny too many":  {annotations: ciliumPolicy + "deny", ranges: scatteredRanges(200), problem: "write fewer or larger ranges"},
		"deny an invalid range": {
			annotations: ciliumPolicy + "deny, service.beta.kubernetes.io/load-balancer-source-ranges: 'office, " + one + "'",
			problem:     `"office" is not a CIDR; write one such as 192.0.2.0/24; until then no client may connect`,
		},
		"allow":          {annotations: ciliumPolicy + "allow", ranges: one, admitted: "198.51.100.7"},
		"unknown policy": {annotations: ciliumPolicy + "block", ranges: one, problem: `"block" is not known; write allow or deny`},
		"client certificates": {
			annotations: "loxilb.io/mtls-frontend-mode: required, loxilb.io/mtls-frontend-secret: ca", ranges: one,
			problem: "does not check LoxiLB's client certificates",
		},
		"only a CA":             {annotations: "loxilb.io/mtls-frontend-secret: ca", problem: "until then no client may connect"},
		"disabled certificates": {annotations: "loxilb.io/mtls-frontend-mode: disabled", admitted: everybody},
	} {
		t.Run(name, func(t *testing.T) {
			c := newLAN(t)
			c.applyLoadBalancer("x", test.annotations, tcpAndUDP+", loadBalancerSourceRanges: ["+test.ranges+"]")
			var problems []string
			if test.problem != "" {
				problems = []string{test.problem}
			}
			expectAdmitted(t, c.expect(bothStreams, problems...), test.admitted)
		})
	}
}

func TestIgnoredExposureGetsAWarning(t *testing.T) {
	c := newLAN(t)
	for _, annotation := range []string{
		"kube-vip.io/serviceInterface: eth1", "service.cilium.io/node: edge", "service.cilium.io/node-selector: a=b",
		"service.cilium.io/type: ClusterIP", "purelb.io/service-group: private", "loxilb.io/poolSelect: private",
		"service.beta.kubernetes.io/azure-load-balancer-internal: 'true'", "networking.gke.io/load-balancer-type: Internal",
		"load-balancer.hetzner.cloud/disable-public-network: 'true'", "service.beta.kubernetes.io/do-loadbalancer-network: INTERNAL",
	} {
		c.applyLoadBalancer("x", annotation, "")
		expectAdmitted(t, c.expect("x .1:25", "reachable wherever its pool is"), "198.51.100.7 198.51.100.8 2001:db8::7")
	}
	c.applyLoadBalancer("x", "", "externalIPs: [203.0.113.9]")
	c.expect("x .1:25", "neither announces these addresses")

	const harmless = "service.cilium.io/type: LoadBalancer, service.beta.kubernetes.io/azure-load-balancer-internal: 'false', " +
		"kube-vip.io/vipHost: node1"
	const filledInByAPIServer = "clusterIP: 10.96.0.9, clusterIPs: [10.96.0.9], ipFamilies: [IPv4], ipFamilyPolicy: SingleStack, " +
		"allocateLoadBalancerNodePorts: true, externalTrafficPolicy: Cluster, internalTrafficPolicy: Cluster, sessionAffinity: None, " +
		"ports: [{port: 25, protocol: TCP, targetPort: 25, nodePort: 30025}]"
	c.applyLoadBalancer("x", harmless, filledInByAPIServer)
	c.expect("x .1:25")
}
