package services_test

import (
	"fmt"
	"net/netip"
	"strings"
	"testing"

	"headgate/gateway/model"
	"headgate/gateway/snapshot"
)

func endpointsByUpstream(m *model.Model) map[model.UpstreamID][]netip.AddrPort {
	all := map[model.UpstreamID][]netip.AddrPort{}
	for u := range m.Upstreams.All() {
		for _, p := range u.Peers {
			all[u.ID] = append(all[u.ID], p.Address)
		}
	}
	return all
}

// A dual-stack Service gets one upstream for each protocol and IP family. For example, "a/x/53#udp4" is UDP port 53 of the Service a/x
// over IPv4.
func TestUpstreams(t *testing.T) {
	c := newCluster(t, pool("lan", "192.0.2.1", "2001:db8::1"))
	const spec = "ipFamilies: [IPv4, IPv6], sessionAffinity: ClientIP, ports: [{name: t, port: 53}, {name: u, port: 53, protocol: UDP}]"
	const ports = "{name: t, port: 1}, {name: u, port: 2, protocol: UDP}"
	const streams = "x .1:53, x .1:53/udp, x [2001:db8::1]:53, x [2001:db8::1]:53/udp"
	c.applyLoadBalancer("x", "headgate.io/health-check: tcp", spec)
	c.applyEndpointSlice("x4", "x", ports, "{addresses: [10.0.0.1]}, {addresses: [10.0.0.2], conditions: {ready: false}}")
	c.applyEndpointSlice("x6", "x", ports, "{addresses: ['fd00::1']}")
	before := c.expect(streams)
	// The endpoints use the target ports 1 (TCP) and 2 (UDP). 10.0.0.2 is missing because it is not ready.
	c.expectPrinted(endpointsByUpstream(before),
		"map[a/x/53#tcp4:[10.0.0.1:1] a/x/53#tcp6:[[fd00::1]:1] a/x/53#udp4:[10.0.0.1:2] a/x/53#udp6:[[fd00::1]:2]]")
	udp4 := before.Upstreams.Slice()[2]
	// The UDP upstream is health-checked on the TCP port.
	c.expectPrinted(udp4.Check.Port, "1")
	// The field ClientIP is the timeout of "sessionAffinity: ClientIP", which defaults to three hours.
	c.expectPrinted(udp4.ClientIP, "3h0m0s")

	// With publishNotReadyAddresses, 10.0.0.2 appears. The only IPv6 endpoint would create a loop, so the IPv6 upstreams disappear.
	c.applyLoadBalancer("x", "", spec+", publishNotReadyAddresses: true")
	c.applyEndpointSlice("x6", "x", ports, "{addresses: ['2001:db8::1']}") // the load balancer's own address
	after := c.expect(streams, "leads back to the gateway")
	c.expectPrinted(endpointsByUpstream(after), "map[a/x/53#tcp4:[10.0.0.1:1 10.0.0.2:1] a/x/53#udp4:[10.0.0.1:2 10.0.0.2:2]]")
	// Only the endpoints have changed, so the builder must reuse the slice of streams.
	if &before.Streams[0] != &after.Streams[0] {
		t.Error("equal streams are in a new list")
	}
	c.set("Service", "x", nil)
	c.expectPrinted(c.expect("").Upstreams.Slice(), "[]")
}

// With externalTrafficPolicy: Local, users expect their pods to see the client IP. The PROXY protocol provides that, but only for TCP.
func TestLocalTrafficPolicyGetsAWarning(t *testing.T) {
	c := newCluster(t, pool("lan", "192.0.2.1"))
	const local, proxied = "externalTrafficPolicy: Local", "headgate.io/proxy-protocol: v2"
	c.applyLoadBalancer("x", "", local)
	c.expect("x .1:25", "x: pods do not see the addresses of clients")
	c.applyLoadBalancer("x", proxied, local)
	c.expect("x .1:25")
	c.applyLoadBalancer("x", proxied, local+", ports: [{port: 25}, {port: 53, protocol: UDP}]")
	c.expect("x .1:25, x .1:53/udp", "only on TCP ports")
	c.applyLoadBalancer("x", "", "externalTrafficPolicy: Cluster")
	c.expect("x .1:25")
}

func TestSourceRanges(t *testing.T) {
	c := newLAN(t)
	const annotation = snapshot.SourceRangesAnnotation + ": "
	// The spec field wins over the annotation. Its ranges are normalized, and adjacent or nested ranges are merged.
	c.applyLoadBalancer("x", annotation+"0.0.0.0/0",
		"loadBalancerSourceRanges: [' 10.0.1.7/24', 10.0.2.0/24, 10.0.3.0/24, 10.0.3.8/32, '::/0']")
	c.expectPrinted(c.expect("x .1:25").Streams[0].Sources, "[10.0.1.0/24 10.0.2.0/23 ::/0]")
	c.applyLoadBalancer("x", annotation+"'office, 10.0.0.0/8, home'", "")
	c.expectPrinted(c.expect("x .1:25", `"office" is not a CIDR`).Streams[0].Sources, "[10.0.0.0/8]")
	c.applyLoadBalancer("x", annotation+"office", "")
	// A nil list would allow every client, so the list must be empty instead.
	if sources := c.expect("x .1:25", "CIDR").Streams[0].Sources; sources == nil || len(sources) > 0 {
		t.Errorf("a list without a valid range lets in %#v", sources)
	}
}

// An invalid annotation makes the TCP port reject connections, unless there are earlier valid annotations to fall back to.
func TestStreamAnnotations(t *testing.T) {
	c := newLAN(t)
	// The annotation has never been valid, so there is nothing to fall back to. SCTP is not supported, and is reported in every step.
	const ports = "ports: [{port: 25}, {port: 25, protocol: UDP}, {port: 9, protocol: SCTP}]"
	c.applyLoadBalancer("x", "headgate.io/proxy-protocol: v3", ports)
	c.expect("x .1:25 refused, x .1:25/udp", `"v3" is not known`, "connections are refused", "SCTP")
	// Apply valid annotations, and then the invalid one again. The valid annotations must stay in effect.
	c.applyLoadBalancer("x", "headgate.io/proxy-protocol: v2, headgate.io/accept-proxy-protocol: 'true', "+
		"headgate.io/retry-connect: 'true', headgate.io/access-log: 'true'", ports)
	c.settle()
	c.applyLoadBalancer("x", "headgate.io/proxy-protocol: v3", ports)
	streams := c.expect("x .1:25, x .1:25/udp", "last good annotations hold", "SCTP").Streams
	tcp, udp := streams[0], streams[1]
	c.expectPrinted(tcp.SendProxy, "2") // the version of the PROXY protocol
	c.expectPrinted(tcp.AcceptProxy, "true")
	c.expectPrinted(tcp.Retry, "true")
	c.expectPrinted(tcp.AccessLog, "true")
	c.expectPrinted(tcp.Upstream, "a/x/25#tcp")
	c.expectPrinted(udp.KernelCanForward(), "true") // the annotations do not apply to UDP
}

// This tests the tcp-services and udp-services ConfigMaps, which map a port of the gateway to "namespace/service:port". They are named
// n/tcp and n/udp here, so "tcp 0.0.0.0:1" means that the ConfigMap tcp serves port 1 on all IPv4 addresses.
func TestPortMaps(t *testing.T) {
	c := newCluster(t)
	c.apply("Service", "db", "", "spec: {ports: [{name: sql, port: 5}, {name: dns, port: 6, protocol: UDP}]}")
	applyTCPServices := func(data string) { c.apply("ConfigMap", "n/tcp", "", "data: {"+data+"}") }
	applyTCPServices("'1': 'a/db:5:PROXY'")
	c.expect("") // The port stays closed while the Service has no endpoints.
	c.applyEndpointSlice("db", "db", "{name: sql, port: 50}", "{addresses: [10.0.0.1]}")
	// In "service:port:PROXY:PROXY", the first flag accepts the PROXY protocol, and the second sends it. Version 0 means "not sent".
	for _, entry := range []struct{ data, wantAccepted, wantSentVersion string }{
		{data: "'1': 'a/db:sql:PROXY'", wantAccepted: "true", wantSentVersion: "0"},
		{data: "'1': 'a/db:sql::PROXY'", wantAccepted: "false", wantSentVersion: "1"},
		{data: "'1': 'a/db:sql:proxy:PROXY'", wantAccepted: "true", wantSentVersion: "1"},
	} {
		applyTCPServices(entry.data)
		s := c.expect("tcp 0.0.0.0:1, tcp [::]:1").Streams[0]
		c.expectPrinted(s.AcceptProxy, entry.wantAccepted)
		c.expectPrinted(s.SendProxy, entry.wantSentVersion)
	}
	// Only the entry for port 1 is valid:
	//   - Port 2 leads to a UDP port of the Service, so it refuses connections.
	//   - The edge host needs port 22 itself, and nginx uses port 80.
	//   - "x" is not a number.
	//
	// Without the PROXY protocol, the kernel forwards the ports. The kernel cannot forward IPv6 to this IPv4 Service, so [::] is not served.
	applyTCPServices("'1': 'a/db:5', '2': 'a/db:6', '22': 'a/db:5', '80': 'a/db:5', x: 'a/db:5'")
	c.expect("tcp 0.0.0.0:1, tcp 0.0.0.0:2 refused", "need port 22 themselves", "has no TCP port 6; write one of sql (5)",
		"serves http on port 80", `"x" is not a port`)

	// Add the virtual IP address 192.0.2.10, and change the entries:
	//   - The entry for port 1 lacks a namespace, so its last good value applies.
	//   - Port 22 can be served on the virtual IP address, because the edge host needs that port only on its own addresses.
	//   - UDP port 80 does not conflict with nginx.
	applyTCPServices("'1': 'db:5', '22': 'a/db:5'")
	c.apply("ConfigMap", "n/udp", "", "data: {'80': 'a/db:dns'}")
	c.options.VIPs = addresses("192.0.2.10")
	c.restart()
	const served = "tcp 0.0.0.0:1, udp 0.0.0.0:80/udp, tcp .10:22"
	c.expect(served, "its last good value holds")
	// An unreadable ConfigMap keeps its ports, even with a new builder. A deleted ConfigMap loses them.
	c.set("ConfigMap", "n/tcp", &snapshot.ConfigMap{Key: keyOf("n/tcp"), Unreadable: "forbidden"})
	c.builder = c.builder.WithOptions(c.options)
	c.expect(served, "forbidden")
	c.set("ConfigMap", "n/tcp", nil)
	c.expect("udp 0.0.0.0:80/udp", "does not exist")
}

// This test limits each namespace to one load balancer. A namespace may also have at most 256 ports with an access log. Namespace a exceeds
// both limits with its Services p and q. The Service r in namespace b must not be affected.
func TestPerNamespaceLimits(t *testing.T) {
	c := newLAN(t)
	c.options.Addresses.MaxObjectsPerNamespace = 1
	c.restart()
	const logged = "headgate.io/access-log: 'true'"
	for _, name := range []string{"p", "q", "b/r"} {
		c.applyLoadBalancer(name, logged, "")
	}
	c.expect("p .1:25, r .2:25", "q: namespace a has 1 load balancers")
	var ports strings.Builder
	for i := range 300 {
		fmt.Fprintf(&ports, "{port: %d},", 1000+i)
	}
	c.applyLoadBalancer("p", logged, "ports: ["+ports.String()+"]")
	r := c.settle()
	c.expectPrinted(len(r.Model.Streams), "257") // 256 of p's 300 ports, and the port of b/r
	c.expectPrinted(r.Model.Streams[256].Name, "r")
	c.expectPrinted(len(r.Problems), "2") // one for p, and one for q
	c.expectPrinted(r.Problems[0].Reason, "TooManyPorts")
}

func BenchmarkBuild(b *testing.B) {
	c := newCluster(b, pool("lan", "10.1.0.0/16"))
	applyTenPods := func(service, firstPodOctet int) {
		var list strings.Builder
		for i := range 10 {
			fmt.Fprintf(&list, "{addresses: [10.%d.%d.%d]},", 2+service/256, service%256, firstPodOctet+i)
		}
		c.applyEndpointSlice(fmt.Sprint("s", service), fmt.Sprint("s", service), "{port: 25}", list.String())
	}
	for i := range 1000 {
		c.applyLoadBalancer(fmt.Sprint("s", i), "", "")
		applyTenPods(i, 1)
	}
	c.settle()
	b.Run("pod", func(b *testing.B) {
		for i := 0; b.Loop(); i++ {
			applyTenPods(7, i%2)
			c.build()
		}
	})
	b.Run("service", func(b *testing.B) {
		for i := 0; b.Loop(); i++ {
			c.applyLoadBalancer("s7", "", fmt.Sprintf("ports: [{port: %d}]", 25+i%2))
			c.build()
		}
	})
}
