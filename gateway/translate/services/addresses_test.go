package services_test

import (
	"fmt"
	"net/netip"
	"reflect"
	"slices"
	"strings"
	"testing"
	"time"

	"pgregory.net/rapid"

	"headgate/gateway/compose"
	"headgate/gateway/ipam"
	"headgate/gateway/snapshot"
	"headgate/gateway/translate/ingress"
	"headgate/gateway/translate/services"
)

func TestAnAddressIsServedOnceItIsInTheStatus(t *testing.T) {
	c := newLAN(t)
	c.applyLoadBalancer("x", "", "")
	r := c.build()
	// The address is assigned from the pool lan, but nothing is served yet.
	c.expectPrinted(r.Leases[0].Assigned, "[{192.0.2.1 lan }]")
	c.expectPrinted(r.Model.Streams, "[]")
	c.expectPrinted(r.Model.ServiceAddresses, "[]")
	c.applyLoadBalancer("late", "", "loadBalancerIP: 192.0.2.1") // asks for the address before the status of x is written
	served := c.expect("x .1:25", "late: 192.0.2.1 belongs to Service a/x")
	c.expectPrinted(served.ServiceAddresses, "[{192.0.2.1 lan }]")
}

// A Service keeps its address when it requests an impossible one, when its pool is removed, and when a new edge host starts.
func TestAssignedAddressesAreStable(t *testing.T) {
	c := newLAN(t)
	for _, name := range []string{"p", "q", "r"} {
		c.applyLoadBalancer(name, "", "loadBalancerClass: us")
	}
	c.applyLoadBalancer("s", "", "loadBalancerIP: 192.0.2.1") // a requested address takes priority, although s is the newest Service
	c.expect("s .1:25, p .2:25, q .3:25", "r: no IPv4 address is free in pool lan")
	c.apply("Service", "s", "", "spec: {type: ClusterIP}") // frees 192.0.2.1 for r
	const allThreeServed = "r .1:25, p .2:25, q .3:25"
	c.expect(allThreeServed)
	// p requests something impossible. It keeps its address, and gets a problem.
	for annotation, problem := range map[string]string{
		"metallb.io/loadBalancerIPs: 192.0.2.3":     "belongs to Service a/q",
		"headgate.io/loadBalancerIPs: 192.0.2.9":    "is in no pool",
		"metallb.io/loadBalancerIPs: '2001:db8::1'": "has only IPv4",
		"metallb.io/loadBalancerIPs: nonsense":      "is not an IP address",
		"metallb.universe.tf/address-pool: gone":    "there is no pool gone",
	} {
		c.applyLoadBalancer("p", annotation, "ipFamilies: [IPv4]")
		c.expect(allThreeServed, problem)
	}
	// Replace the pool. All three Services keep their addresses, and each gets a problem, until p asks for the new pool.
	c.applyLoadBalancer("p", "", "")
	c.options.Addresses.Pools = []ipam.Pool{pool("new", "192.0.2.64/30")}
	c.restart()
	c.expect(allThreeServed, "in no pool any more", "in no pool any more", "in no pool any more")
	c.applyLoadBalancer("p", "headgate.io/address-pool: new", "")
	c.settle()
	c.builder = compose.New(c.options)                   // a new edge host, without saved state
	c.expect("r .1:25, q .3:25, p .64:25", "q: ", "r: ") // q and r are still in no pool
}

// A Service without a class may belong to another controller. headgate leaves it alone if its status shows a host name, a node's address or
// an address outside the pools. If the status has an address from a pool, headgate adopts the Service with that address. It never allocates
// an address that is in use.
func TestOtherControllers(t *testing.T) {
	c := newCluster(t, pool("lan", "192.0.2.1-192.0.2.9"))
	c.apply("Node", "/n1", "", "status: {addresses: [{type: InternalIP, address: 192.0.2.2}]}")
	c.applyLoadBalancer("theirs", "", "loadBalancerClass: them")
	c.writeStatus("theirs", snapshot.AddressStatus{Addresses: addresses("192.0.2.1")})
	for name, status := range map[string]snapshot.AddressStatus{
		"cloud":   {HasHostname: true},                 // a cloud's load balancer
		"k3s":     {Addresses: addresses("192.0.2.2")}, // the address of the node, as k3s assigns it
		"adopted": {Addresses: addresses("192.0.2.7")}, // a free address of the pool
		// Another installation of headgate has written this status.
		"twin": {Addresses: addresses("198.51.100.1"), WrittenByHeadgate: true},
	} {
		c.applyLoadBalancer(name, "", "")
		c.writeStatus(name, status)
	}
	c.applyLoadBalancer("ours", "", "loadBalancerClass: us")
	// 192.0.2.1 is in the status of "theirs", and 192.0.2.2 belongs to the node, so "ours" gets 192.0.2.3.
	c.expect("ours .3:25, adopted .7:25", "cloud: another controller", "k3s: another controller", "twin: another controller")
	// From now on, headgate serves only Services that name its class.
	c.options.Sources[0] = services.LoadBalancers{Class: "us"}
	c.restart()
	c.expect("ours .3:25")
}

// A dual-stack Service already has an IPv4 address from another controller. Adding an IPv6 address would overwrite that controller's
// status, so headgate does it only if the Service requires IPv6 or names an IPv6 address.
func TestAnAdoptedStatusIsWrittenOnlyOnRequest(t *testing.T) {
	const both = "ipFamilies: [IPv4, IPv6], ipFamilyPolicy: "
	for _, tc := range []struct{ annotation, policy, want string }{
		{"", "PreferDualStack", "p .7:25"},
		{"metallb.io/address-pool: lan", "PreferDualStack", "p .7:25"},
		{"metallb.io/loadBalancerIPs: 192.0.2.7", "PreferDualStack", "p .7:25"},
		{"metallb.io/loadBalancerIPs: '2001:db8::1'", "PreferDualStack", "p .7:25, p [2001:db8::1]:25"},
		{"", "RequireDualStack", "p .7:25, p [2001:db8::1]:25"},
	} {
		c := newCluster(t, pool("lan", "192.0.2.1-192.0.2.9", "2001:db8::1"))
		c.applyLoadBalancer("p", tc.annotation, both+tc.policy)
		c.writeStatus("p", snapshot.AddressStatus{Addresses: addresses("192.0.2.7")})
		c.expect(tc.want)
	}
}

func TestServicesWithTheSameKeyShareAnAddress(t *testing.T) {
	c := newLAN(t)
	const key = "metallb.universe.tf/allow-shared-ip: dns"
	c.applyLoadBalancer("t", key, "ports: [{port: 53}]")
	c.applyLoadBalancer("u", "headgate.io/allow-shared-ip: dns", "ports: [{port: 53, protocol: UDP}]")
	c.expect("t .1:53, u .1:53/udp")
	c.applyLoadBalancer("v", key, "loadBalancerIP: 192.0.2.1, ports: [{port: 53}]")
	c.expect("t .1:53, u .1:53/udp", "v: port 53/tcp of 192.0.2.1 belongs to Service a/t")
	// v stops asking for the shared address, and gets its own. u drops its sharing key, and asks for TCP port 53, which t has. u keeps the
	// address, but only its port 54 is served. It gets one problem for the address, and one for port 53.
	c.applyLoadBalancer("v", key, "ports: [{port: 53}]")
	c.applyLoadBalancer("u", "", "ports: [{port: 53}, {port: 54}]")
	c.expect("t .1:53, u .1:54, v .2:53", "u: 192.0.2.1 belongs to Service a/t", "u: tcp://192.0.2.1:53 belongs to Service a/t")
}

func TestPoolsOfMetalLB(t *testing.T) {
	c := newCluster(t)
	for _, p := range []struct{ name, spec string }{
		{"all", "addresses: [192.0.2.0/28], avoidBuggyIPs: true"},
		{"manual", "addresses: [192.0.2.20/32], autoAssign: false"},
		{"team", "addresses: [192.0.2.30 - 192.0.2.39], serviceAllocation: {namespaceSelectors: [{matchLabels: {team: x}}]}"},
		{
			"first",
			"addresses: [192.0.2.40/30], serviceAllocation: {priority: 1, serviceSelectors: [{matchExpressions: [{key: tier, operator: Exists}]}]}",
		},
		{"twice", "addresses: [192.0.2.8/29]"}, // overlaps the pool "all"
	} {
		c.apply("IPAddressPool", "metallb/"+p.name, "labels: {mode: l2}", "spec: {"+p.spec+"}")
	}
	// These pools must not be used: bgp is not advertised, and tenant is outside MetalLB's namespace.
	c.apply("IPAddressPool", "metallb/bgp", "", "spec: {addresses: [192.0.2.50/32]}")
	c.apply("IPAddressPool", "a/tenant", "labels: {mode: l2}", "spec: {addresses: [192.0.2.60/32], serviceAllocation: {priority: 1}}")
	c.apply("L2Advertisement", "a/tenant", "", "")
	c.apply("L2Advertisement", "metallb/l2", "", "spec: {ipAddressPoolSelectors: [{matchLabels: {mode: l2}}]}")
	c.apply("Namespace", "/a", "", "")
	c.apply("Namespace", "/b", "labels: {team: x}", "")
	c.applyLoadBalancer("plain", "", "")
	c.applyLoadBalancer("named", "metallb.io/address-pool: manual", "")
	c.applyLoadBalancer("b/team", "", "")
	c.applyLoadBalancer("stranger", "", "loadBalancerIP: 192.0.2.35")
	c.apply("Service", "b/tier", "labels: {tier: x}", "spec: {type: LoadBalancer, ports: [{port: 25}]}")
	// The Services get their addresses from these pools:
	//   - "plain" from the pool "all", where avoidBuggyIPs skips 192.0.2.0.
	//   - "named" from the pool "manual", which it names.
	//   - "team" from the pool "team", which selects the label of the namespace b.
	//   - "tier" from the pool "first", which selects the Service's label, and has a priority.
	c.expect("plain .1:25, named .20:25, team .30:25, tier .40:25",
		"no L2Advertisement", // the pool "bgp"
		"overlaps pool all",  // the pool "twice"
		"stranger: pool team is not for namespace a")
}

func TestDualStack(t *testing.T) {
	c := newCluster(t, pool("lan", "192.0.2.1-192.0.2.9"), pool("six", "2001:db8::1"))
	const both = "ipFamilies: [IPv4, IPv6], ipFamilyPolicy: "
	c.applyLoadBalancer("p", "", "")
	c.expect("p .1:25")
	c.applyLoadBalancer("p", "", both+"RequireDualStack")
	c.applyLoadBalancer("q", "", both+"RequireDualStack")
	c.applyLoadBalancer("r", "", both+"PreferDualStack")
	// p takes the only IPv6 address. q requires one, so it gets no address at all. r only prefers one, so it gets just IPv4.
	c.expect("p .1:25, r .2:25, p [2001:db8::1]:25", "q: no IPv6 address is free")
}

func TestRequestedPoolLacksAFamily(t *testing.T) {
	c := newLAN(t)
	c.applyLoadBalancer("p", "headgate.io/address-pool: lan", "ipFamilies: [IPv4, IPv6], ipFamilyPolicy: RequireDualStack")
	c.expect("", "pool lan has no IPv6 addresses")
}

// The pool includes 192.0.2.1, which is a virtual IP address of the gateway, and 192.0.2.2, which is an edge host's own address. A Service
// may use the free ports of the virtual IP address, but never the host's own address.
func TestAddressesOfTheEdge(t *testing.T) {
	c := newLAN(t)
	c.options.VIPs = addresses("192.0.2.1")
	c.options.OwnAddresses = addresses("192.0.2.2")
	c.restart()
	c.applyLoadBalancer("any", "", "ports: [{port: 80}]")
	c.applyLoadBalancer("host", "", "loadBalancerIP: 192.0.2.2")
	c.apply("ConfigMap", "n/tcp", "", "data: {'90': 'a/any:80'}")
	c.applyLoadBalancer("vip", "", "loadBalancerIP: 192.0.2.1, ports: [{port: 22}, {port: 80}, {port: 90}]")
	// The expected result:
	//   - The Service "host" gets no address.
	//   - The Service "vip" gets port 22, which is reserved for SSH only on the host's own addresses. It gets neither port 80, which is the
	//     gateway's HTTP port, nor port 90, which the ConfigMap has taken.
	//   - "tcp 0.0.0.0:90" is the entry of the ConfigMap n/tcp.
	problems := []string{"belongs to an edge host", "vip: the gateway serves http on port 80", "belongs to ConfigMap n/tcp"}
	served := c.expect("tcp 0.0.0.0:90, vip .1:22, any .3:80", problems...)
	c.expectPrinted(served.ServiceAddresses, "[{192.0.2.3 lan }]")

	// This host now has 192.0.2.3 on an interface, because it serves the Service "any" there. The builder must not mistake that for one of the
	// host's own addresses, which no Service may get. To check that, delete the Service, and let it ask for 192.0.2.3 again.
	localAddresses := addresses("192.0.2.1", "192.0.2.2", "192.0.2.3")
	c.builder.ForbidBackendAddresses(localAddresses, nil, nil)
	c.set("Service", "any", nil)
	c.settle()
	c.applyLoadBalancer("any", "", "loadBalancerIP: 192.0.2.3, ports: [{port: 80}]")
	c.expect("tcp 0.0.0.0:90, vip .1:22, any .3:80", problems...)
}

// Hosts that share no Kubernetes status cannot agree on addresses through it, so they choose each address by a hash of the Service's name.
// The addresses must not depend on the order of creation, or change when the pool grows.
func TestAllocationByHashIsStable(t *testing.T) {
	clusterWith := func(prefixLength string, names ...string) *cluster {
		c := newCluster(t, pool("lan", "192.0.2.0/"+prefixLength))
		c.options.Addresses.WaitsForStatus, c.options.Addresses.ByHash = false, true
		for _, name := range names {
			c.restart()
			c.applyLoadBalancer(name, "", "")
			c.build()
		}
		return c
	}
	inOrder := clusterWith("24", "p", "q", "r").build()
	reversed := clusterWith("24", "r", "q", "p").build()
	if len(inOrder.Model.Streams) != 3 || !reflect.DeepEqual(inOrder.Model, reversed.Model) {
		t.Errorf("the order of arrival decides: %v and %v", inOrder.Leases, reversed.Leases)
	}
	c := clusterWith("30", "p", "q", "r", "s")
	before := c.build().Leases
	c.options.Addresses.Pools = []ipam.Pool{pool("lan", "192.0.2.0/24")}
	c.restart()
	c.expectPrinted(c.build().Leases, fmt.Sprint(before))
}

// In a pool of four, the names p and r lead to the same address.
func TestHostsDoNotSwapAddressesSilently(t *testing.T) {
	newHost := func() *cluster {
		c := newCluster(t, pool("lan", "192.0.2.0/30"))
		c.options.Addresses.WaitsForStatus, c.options.Addresses.ByHash, c.options.Addresses.InGroup = false, true, true
		c.restart()
		return c
	}
	expect := func(c *cluster, wantServed int, wantProblem string) {
		t.Helper()
		for range 2 { // A restart changes nothing.
			r := c.build()
			problems := fmt.Sprint(r.Problems)
			if len(r.Model.Streams) != wantServed || !strings.Contains(problems, wantProblem) || len(r.Problems) != min(len(wantProblem), 1) {
				t.Fatalf("got %v with %s, want %d addresses with %q", r.Leases, problems, wantServed, wantProblem)
			}
			c.restart()
		}
	}
	running := newHost()
	running.applyLoadBalancer("p", "", "")
	held := running.build().Leases[0].Served[0].Address.String()
	running.applyLoadBalancer("r", "", "")
	expect(running, 1, "its name leads to "+held+", which Service a/p has, so the edge hosts could disagree")

	reinstalled := newHost()
	reinstalled.applyLoadBalancer("p", "", "")
	reinstalled.applyLoadBalancer("r", "", "")
	expect(reinstalled, 2, "its name leads to "+held+", which Service a/p has, so another edge host may swap the two")

	// Once the holder requests its address, all hosts pass over it.
	for _, c := range []*cluster{running, reinstalled} {
		c.applyLoadBalancer("p", "headgate.io/loadBalancerIPs: "+held, "")
		expect(c, 2, "")
	}
	running.expectPrinted(running.build().Leases, fmt.Sprint(reinstalled.build().Leases))

	single := newHost()
	single.options.Addresses.InGroup = false
	single.restart()
	for i, name := range []string{"p", "r"} {
		single.applyLoadBalancer(name, "", "")
		expect(single, i+1, "")
	}
}

// This property test makes random edits, and drops some status writes. Three things must always hold:
//   - A new edge host without saved state serves the same as the running host.
//   - A Service loses its address only if it requests a different one.
//   - Only Services with the same sharing key have the same address.
func TestHostsAgree(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		c := newCluster(t, pool("lan", "192.0.2.1-192.0.2.3"))
		pick := func(from ...string) string { return rapid.SampledFrom(from).Draw(t, "") }
		requestedIPs := map[string]string{}
		sharingKeys := map[string]string{"p": "k", "q": "k", "r": "r", "s": "s", "t": "t"} // only p and q may share
		for range 25 {
			name := pick("p", "q", "r", "s", "t")
			switch pick("apply", "apply", "delete", "pods", "map") {
			case "apply":
				requestedIPs[name] = pick("", "", "192.0.2.1", "192.0.2.2", "bad")
				c.applyLoadBalancer(name, "metallb.io/allow-shared-ip: "+sharingKeys[name]+pick("", ", headgate.io/proxy-protocol: v2"),
					fmt.Sprintf("loadBalancerIP: %q, ports: [{port: %s}]", requestedIPs[name], pick("25", "80", "25, protocol: UDP")))
			case "delete":
				c.set("Service", name, nil)
			case "pods": // Give the Service no endpoint, an ordinary one, or one that has an address of the pool.
				c.applyEndpointSlice(name, name, "{port: 2525}", pick("", "{addresses: [10.0.0.1]}", "{addresses: [192.0.2.1]}"))
			case "map": // Let the ConfigMap forward the gateway's port 25 to the Service.
				c.apply("ConfigMap", "n/tcp", "", "data: {'25': 'a/"+name+":25"+pick("", ":PROXY")+"'}")
			}
			r := c.build()
			got := r.Model
			newHost := compose.New(c.options)
			want := newHost.Build(new(c.objects), time.Time{}).Model
			if !reflect.DeepEqual([]any{got.Streams, got.ServiceAddresses, got.Upstreams},
				[]any{want.Streams, want.ServiceAddresses, want.Upstreams}) {
				t.Fatalf("one host serves %+v, another %+v", got, want)
			}
			sharingKeyByAddress := map[netip.Addr]string{}
			for _, lease := range r.Leases {
				// Assigned differs from Served while a new address has not reached the status yet. It must then be the requested address.
				addressChanges := len(lease.Served) > 0 && !slices.Equal(lease.Served, lease.Assigned)
				if addressChanges && lease.Assigned[0].Address.String() != requestedIPs[lease.Owner.Name] {
					t.Fatalf("an address is taken away: %v", lease)
				}
				for _, a := range slices.Concat(lease.Assigned, lease.Served) {
					if key, taken := sharingKeyByAddress[a.Address]; taken && key != sharingKeys[lease.Owner.Name] {
						t.Fatalf("%s is given twice: %v", a.Address, r.Leases)
					}
					sharingKeyByAddress[a.Address] = sharingKeys[lease.Owner.Name]
				}
				if rapid.Bool().Draw(t, "written") {
					c.writeAssignedAddresses(lease)
				}
			}
		}
		c.settle()
	})
}

// An Ingress's auth-url points at an address that is later allocated to a Service. The Ingress must then report the loop.
func TestIngressIsRecheckedWhenAnAddressIsAllocated(t *testing.T) {
	c := newLAN(t)
	c.options.Sources = append(c.options.Sources, ingress.Source{WatchWithoutClass: true})
	c.restart()
	c.apply("Service", "web", "", "spec: {ports: [{port: 80}]}")
	c.apply("Ingress", "web", "annotations: {nginx.ingress.kubernetes.io/auth-url: 'http://192.0.2.1:25/'}",
		"spec: {defaultBackend: {service: {name: web, port: {number: 80}}}}")
	c.expect("")
	c.applyLoadBalancer("x", "", "")
	c.expect("x .1:25", "leads back to the gateway")
}

func TestNoMoreAddressesThanTheHostsCanShare(t *testing.T) {
	c := newCluster(t, pool("lan", "2001:db8::/64"))
	c.options.Addresses.WaitsForStatus, c.options.Addresses.ByHash = false, true
	c.restart()
	for i := range ipam.MaxAddresses + 1 {
		c.applyLoadBalancer(fmt.Sprint("s", i), "", "ipFamilies: [IPv6]")
	}
	r := c.build()
	if got := len(r.Model.ServiceAddresses); got != ipam.MaxAddresses {
		t.Errorf("%d addresses are served, want %d", got, ipam.MaxAddresses)
	}
	if len(r.Problems) != 1 {
		t.Errorf("%d problems, want one for the Service above the limit", len(r.Problems))
	}
}

// headgate also reads the annotations of Cilium's LB IPAM, in their current and their old form. Its own annotation takes priority.
func TestAnAddressThatIsPinnedForCilium(t *testing.T) {
	c := newLAN(t)
	c.applyLoadBalancer("new", "lbipam.cilium.io/ips: 192.0.2.3, lbipam.cilium.io/sharing-key: mail", "")
	c.applyLoadBalancer("shares", "lbipam.cilium.io/ips: 192.0.2.3, lbipam.cilium.io/sharing-key: mail", "ports: [{port: 587}]")
	c.applyLoadBalancer("old", "io.cilium/lb-ipam-ips: 192.0.2.2", "")
	c.applyLoadBalancer("outside", "lbipam.cilium.io/ips: 198.51.100.1", "")
	c.applyLoadBalancer("ours", "lbipam.cilium.io/ips: 198.51.100.1, headgate.io/loadBalancerIPs: 192.0.2.1", "")
	c.expect("ours .1:25, old .2:25, new .3:25, shares .3:587", "outside: 198.51.100.1 is in no pool")
}

func TestKubeVIPAnnotationChoosesOnlyTheFirstAddress(t *testing.T) {
	c := newLAN(t)
	c.applyLoadBalancer("older", "", "")
	c.applyLoadBalancer("dns", "kube-vip.io/loadbalancerIPs: 192.0.2.1", "")
	c.expect("dns .1:25, older .2:25")
	c.applyLoadBalancer("older", "kube-vip.io/loadbalancerIPs: 192.0.2.3", "")
	c.expect("dns .1:25, older .2:25", "older: the annotation is ignored: it never moves a Service")
	c.builder = compose.New(c.options)
	c.expect("dns .1:25, older .2:25", "it never moves a Service")
	c.applyLoadBalancer("older", "kube-vip.io/loadbalancerIPs: 192.0.2.3, headgate.io/loadBalancerIPs: 192.0.2.3", "")
	c.expect("dns .1:25, older .3:25")
}

func TestUnusableKubeVIPAnnotationOnlyWarns(t *testing.T) {
	for _, test := range []struct{ value, spec, want string }{
		{"0.0.0.0", "", "asks for DHCP"},
		{"198.51.100.1", "", "198.51.100.1 is in no pool"},
		{"192.0.2.1", "", "belongs to Service a/first"},
		{"dns.example.com", "", "is not an IP address"},
		{"192.0.2.3", "loadBalancerIP: 192.0.2.2", "spec.loadBalancerIP takes precedence"},
	} {
		c := newLAN(t)
		c.applyLoadBalancer("first", "", "loadBalancerIP: 192.0.2.1")
		c.applyLoadBalancer("dns", "kube-vip.io/loadbalancerIPs: "+test.value, test.spec)
		c.expect("first .1:25, dns .2:25", test.want)
		if p := c.build().Problems[0]; !p.Warning {
			t.Errorf("%s is an error: %s", test.value, p.Message)
		}
	}
}
