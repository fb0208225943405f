package cni

import (
	"fmt"
	"net/netip"
	"regexp"
	"testing"

	"headgate/test/kit/cnilab"
)

// With Cilium's annotation, the source ranges are a deny list. The Service "relayed" needs the stream process for TCP, to log it.
func TestSourceRangesAsADenyList(t *testing.T) {
	lab := newLab(t, cnilab.Config{CNI: cnilab.FlannelHostGW, DualStack: true})
	pods := lab.Pods()
	for _, p := range pods {
		p.ServeUDP(5353)
	}
	banned, admitted := lab.Client, lab.Local.AddWorkstation()
	ranges := fmt.Sprintf("%s/32, '%s/128'", banned.IPv4, banned.IPv6)
	for i := range 100 {
		ranges += fmt.Sprintf(", %d.7.7.7/32", 20+i)
	}
	services := []struct{ name, method, annotations, ipv4, ipv6 string }{
		{"forwarded", "kernel", "", "10.50.0.150", "fd00:50::300"},
		{"relayed", "process", ", headgate.io/access-log: 'true'", "10.50.0.151", "fd00:50::301"},
	}
	for _, s := range services {
		lab.API.Apply(t, fmt.Sprintf(`
apiVersion: v1
kind: Service
metadata: {name: %s, annotations: {service.cilium.io/src-ranges-policy: deny, lbipam.cilium.io/ips: '%s,%s'%s}}
spec: {type: LoadBalancer, loadBalancerClass: headgate.io/load-balancer, selector: {app: web}, ipFamilyPolicy: RequireDualStack,
  ports: [{name: t, port: 8000, targetPort: 8080}, {name: u, port: 53, targetPort: 5353, protocol: UDP}],
  loadBalancerSourceRanges: [%s]}`, s.name, s.ipv4, s.ipv6, s.annotations, ranges))
	}
	edge := lab.Local.AddEdge(fastProbes + `
loadBalancer: {pools: [{name: lan, addresses: [10.50.0.150-10.50.0.151, "fd00:50::300/124"]}]}`).Start()

	for _, s := range services {
		t.Run(s.name, func(t *testing.T) {
			for _, ip := range []string{s.ipv4, s.ipv6} {
				for network, port := range map[string]uint16{"tcp": 8000, "udp": 53} {
					address := netip.AddrPortFrom(netip.MustParseAddr(ip), port).String()
					admitted.AwaitResponsesFrom(network, address, pods...)
					if response, err := banned.RequestPod(network, address); err == nil {
						t.Errorf("the banned client has reached %s at %s://%s", response.Pod, network, address)
					}
				}
			}
			output, err := edge.Headgate("services", "default/"+s.name)
			for _, pattern := range []string{`8000/tcp +3/3 +` + s.method, `53/udp +3/3 +kernel`} {
				if !regexp.MustCompile(pattern).MatchString(output) {
					t.Errorf("no %q in %s (%v)", pattern, output, err)
				}
			}
		})
	}
	// No field that the API server has filled in causes a warning.
	if output, err := edge.Headgate("status"); regexp.MustCompile(`Service default/(forwarded|relayed)`).MatchString(output) {
		t.Errorf("status reports a problem: %s (%v)", output, err)
	}
}
