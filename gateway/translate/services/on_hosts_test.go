package services_test

import (
	"net/netip"
	"slices"
	"strings"
	"testing"

	"headgate/gateway/compose"
	"headgate/gateway/ipam"
	"headgate/gateway/problem"
	"headgate/gateway/snapshot"
)

// newRentedServers returns a cluster whose hosts have the public addresses .200, which is local, and .201.
func newRentedServers(t *testing.T, pools ...ipam.Pool) *cluster {
	c := newCluster(t, pools...)
	c.options.PublicAddresses = addresses("192.0.2.200", "192.0.2.201")
	c.options.OnHosts.Published, c.options.OnHosts.Local = c.options.PublicAddresses, addresses("192.0.2.200")
	c.restart()
	return c
}

func (c *cluster) applyOnPort(name, port string) {
	c.apply("Service", name, "", "spec: {type: LoadBalancer, ports: [{"+port+"}]}")
}

func TestAServiceOnTheHostsKeepsItsSourceRanges(t *testing.T) {
	c := newRentedServers(t, pool("lan", "192.0.2.1"))
	c.applyLoadBalancer("mail", "external-dns.alpha.kubernetes.io/hostname: mail.test", "loadBalancerSourceRanges: [203.0.113.0/24]")
	served := c.expect("mail .200:25")
	c.expectPrinted(served.Streams[0].Sources, "[203.0.113.0/24]")
	c.expectPrinted(served.ServiceAddresses, "[]")
	c.expectPrinted(c.build().ServicesOnHosts, "[{a/mail [192.0.2.200 192.0.2.201] [{25 tcp}] []}]")
}

func TestNothingPrivateGoesOntoTheHosts(t *testing.T) {
	for _, c := range []struct{ annotation, spec, why string }{
		{"service.beta.kubernetes.io/azure-load-balancer-internal: 'true'", "", "may keep it private"},
		{"networking.gke.io/load-balancer-type: Internal", "", "may keep it private"},
		{"service.kubernetes.io/ibm-load-balancer-cloud-provider-ip-type: private", "", "may keep it private"},
		{"service.beta.kubernetes.io/do-loadbalancer-allow-rules: 'cidr:10.0.0.0/8'", "", "may keep it private"},
		{"metallb.io/address-pool: lan", "", "asks for a pool or an address"},
		{"kube-vip.io/loadbalancerIPs: 10.0.0.5", "", "asks for a pool or an address"},
		{"", "loadBalancerIP: 10.0.0.5", "asks for a pool or an address"},
	} {
		servers := newRentedServers(t)
		servers.applyLoadBalancer("db", c.annotation, c.spec)
		result := servers.settle()
		if len(result.Model.Streams)+len(result.ServicesOnHosts) > 0 || !hasMessage(result, c.why) {
			t.Errorf("%s%s: served as %v, with %q", c.annotation, c.spec, result.Model.Streams, result.Problems)
		}
	}
}

func TestAServiceKeepsItsPool(t *testing.T) {
	private := pool("private", "192.0.2.9")
	private.Namespaces = []string{"internal"}
	c := newCluster(t, pool("lan", "192.0.2.1"), private)
	c.applyLoadBalancer("old", "", "loadBalancerClass: us")
	c.expect("old .1:25")
	c.options.OnHosts = newRentedServers(t).options.OnHosts
	c.restart()
	c.applyLoadBalancer("internal/selected", "", "")
	c.applyLoadBalancer("new", "", "")
	c.expect("old .1:25, selected .9:25, new .200:25")
	c.options.Addresses.Pools = []ipam.Pool{private}
	c.builder = compose.New(c.options) // a new host, which has only the status
	c.expect("old .1:25, selected .9:25, new .200:25", "in no pool any more")
}

// The allocator would keep the addresses in the status, and so make a VIP of another host's address.
func TestTheAddressesOfHostsNeverBecomeVIPs(t *testing.T) {
	c := newRentedServers(t, pool("lan", "192.0.2.1"))
	c.applyLoadBalancer("mail", "", "loadBalancerClass: us")
	formerServer := snapshot.AddressStatus{Addresses: addresses("192.0.2.77"), WrittenByHeadgate: true, PortsOnHosts: "192.0.2.77/25/TCP "}
	c.writeStatus("mail", formerServer)
	c.expect("mail .200:25")
	c.options.OnHosts.Published = nil
	c.restart()
	c.expectPrinted(c.build().Model.ServiceAddresses, "[]")
	c.expect("mail .1:25")
}

func TestWhoGetsAPortOfTheHosts(t *testing.T) {
	c := newRentedServers(t)
	c.applyOnPort("first", "port: 25")
	c.applyOnPort("second", "port: 25")
	c.applyOnPort("ssh", "port: 22")
	c.applyOnPort("web", "port: 80")
	c.applyOnPort("udp", "port: 25, protocol: UDP")
	refused := []string{"second: tcp://192.0.2.200:25 belongs to Service a/first", "need port 22 themselves", "serves http on port 80"}
	c.expect("first .200:25, udp .200:25/udp", refused...)

	// A program on any address of the host keeps its port, and the next Service does not get it either.
	wildcard := netip.MustParseAddrPort("0.0.0.0:25")
	c.expectPrinted(c.build().ServiceTCPPorts, "[0.0.0.0:25]")
	c.builder.RefusePorts(map[netip.AddrPort]string{wildcard: "taken by exim"})
	c.builder.ReportTakenUDP(map[netip.AddrPort]compose.TakenPort{wildcard: {Why: "taken by wg", OnSomeAddresses: true}})
	c.expect("", "first: taken by exim", refused[0], refused[1], "udp: taken by wg", refused[2])
	c.expectPrinted(c.build().ServicesOnHosts[0].Taken, "[{25 tcp}]")
	c.expectPrinted(c.build().RefusedPorts, "map[0.0.0.0:25:taken by exim]")
}

func TestServicesOnTheHostsAndPortMapsCompeteByAge(t *testing.T) {
	c := newRentedServers(t)
	c.applyOnPort("older", "port: 25")
	c.set("ConfigMap", "n/tcp", nil)
	c.apply("ConfigMap", "n/tcp", "", "data: {'25': 'a/older:25', '26': 'a/older:25'}")
	c.applyOnPort("younger", "port: 26")
	c.expect("tcp 0.0.0.0:26, older .200:25", "belongs to Service a/older", "belongs to ConfigMap n/tcp")
}

func hasMessage(result *compose.Result, fragment string) bool {
	return slices.ContainsFunc(result.Problems, func(p problem.Problem) bool { return strings.Contains(p.Message, fragment) })
}
