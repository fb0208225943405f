package services_test

import (
	"net/netip"
	"testing"

	"headgate/gateway/forward"
	"headgate/gateway/model"
	"headgate/gateway/snapshot"
)

const localPolicy = "externalTrafficPolicy: Local"

var smtp = forward.Key{Address: netip.MustParseAddrPort("192.0.2.1:25"), Transport: model.TCP}

func newDirectLAN(t *testing.T) *cluster {
	c := newLAN(t)
	c.options.DirectReturn = true
	c.restart()
	for _, n := range []string{"1", "2"} {
		node := &snapshot.Node{Name: "n" + n, InternalIPs: addresses("10.0.0." + n)}
		c.set("Node", "/n"+n, node)
	}
	return c
}

// DSR works only if the nodes accept packets for the load balancer's IP. They do so if the Service's status has "ipMode: VIP" for that IP.
// So DSR starts in two steps:
//  1. After a Ready verdict, the build lists the IP in DirectReturn.Addresses. That asks for the ipMode to be written into the status.
//  2. Once the status has the ipMode, the build turns DSR on.
func TestDirectReturnFollowsVerdictAndStatus(t *testing.T) {
	c := newDirectLAN(t)
	c.applyLoadBalancer("x", "", localPolicy)
	c.applyEndpointSlice("x", "x", "{port: 25}",
		"{addresses: [10.1.0.1], nodeName: n1}, {addresses: [10.1.0.2], nodeName: n2}, {addresses: [10.1.0.3], nodeName: n2}")
	expectAfterVerdict := func(verdict forward.Verdict, wantVIPModeAddresses string, wantDirect bool, problems ...string) {
		t.Helper()
		c.builder.UseDirectVerdicts(map[forward.Key]forward.Verdict{smtp: verdict})
		c.expect("x .1:25", problems...)
		directReturn := c.build().DirectReturn
		c.expectPrinted(directReturn.Addresses[keyOf("x")], wantVIPModeAddresses)
		if directReturn.Ports[smtp].On != wantDirect {
			t.Fatalf("with %+v: got %+v, want On to be %t", verdict, directReturn.Ports[smtp], wantDirect)
		}
		if unobstructed := directReturn.Obstacles[smtp] == ""; unobstructed != wantDirect {
			t.Fatalf("with %+v: the obstacle is %q, want one exactly when direct server return is off", verdict, directReturn.Obstacles[smtp])
		}
	}
	const dsrOn, dsrOff = true, false
	notKnownYet := forward.Verdict{}
	expectAfterVerdict(notKnownYet, "[]", dsrOff)
	expectAfterVerdict(forward.Verdict{Ready: true}, "[192.0.2.1]", dsrOff)
	c.writeStatus("x", statusWithVIPMode)
	expectAfterVerdict(forward.Verdict{Ready: true}, "[192.0.2.1]", dsrOn)
	// A missing verdict does not end DSR, but a verdict with an obstacle does.
	expectAfterVerdict(notKnownYet, "[192.0.2.1]", dsrOn)
	expectAfterVerdict(forward.Verdict{Obstacle: "of a subnet"}, "[]", dsrOff,
		"192.0.2.1 is served without direct server return, because of a subnet")
	// Each node is printed as {IP:0 weight}. The port is 0 because DSR leaves the packets' port unchanged. The weight is the number of ready
	// pods on the node. Terminating pods count only if no pod is ready.
	c.expectPrinted(c.build().DirectReturn.Ports[smtp].Nodes, "[{10.0.0.1:0 1} {10.0.0.2:0 2}]")

	const terminating = "conditions: {ready: false, serving: true, terminating: true}"
	c.applyEndpointSlice("x", "x", "{port: 25}",
		"{addresses: [10.1.0.1], nodeName: n1, "+terminating+"}, {addresses: [10.1.0.2], nodeName: n2}")
	c.expectPrinted(c.build().DirectReturn.Ports[smtp].Nodes, "[{10.0.0.2:0 1}]")
	c.applyEndpointSlice("x", "x", "{port: 25}", "{addresses: [10.1.0.1], nodeName: n1, "+terminating+"}")
	c.expectPrinted(c.build().DirectReturn.Ports[smtp].Nodes, "[{10.0.0.1:0 1}]")
	// The pods of a deleted Node stay in the EndpointSlice for a while. That must not end DSR for the other nodes. It is a problem only if no
	// other pod is left, or if an endpoint names no node at all.
	c.builder.UseDirectVerdicts(map[forward.Key]forward.Verdict{smtp: {Ready: true}})
	c.applyEndpointSlice("x", "x", "{port: 25}", "{addresses: [10.1.0.1], nodeName: n1}, {addresses: [10.1.0.4], nodeName: deleted}")
	c.expect("x .1:25")
	c.expectPrinted(c.build().DirectReturn.Ports[smtp].Nodes, "[{10.0.0.1:0 1}]")
	c.applyEndpointSlice("x", "x", "{port: 25}", "{addresses: [10.1.0.4], nodeName: deleted}")
	c.expect("x .1:25", "the node of the endpoint 10.1.0.4 is not known")
	c.applyEndpointSlice("x", "x", "{port: 25}", "{addresses: [10.1.0.1]}, {addresses: [10.1.0.2], nodeName: n2}")
	c.expect("x .1:25", "the node of the endpoint 10.1.0.1 is not known")
}

func newDirectService(t *testing.T) *cluster {
	c := newDirectLAN(t)
	c.applyLoadBalancer("x", "", localPolicy)
	c.applyEndpointSlice("x", "x", "{port: 25}", "{addresses: [10.1.0.1], nodeName: n1}, {addresses: [10.1.0.2], nodeName: n2}")
	c.expect("x .1:25")
	c.writeStatus("x", statusWithVIPMode)
	return c
}

var statusWithVIPMode = snapshot.AddressStatus{
	Addresses: addresses("192.0.2.1"), VIPModeAddresses: addresses("192.0.2.1"), WrittenByHeadgate: true,
}

func TestAPortIsNotShownAsDirectWhileItWaitsForTheNodes(t *testing.T) {
	c := newDirectService(t)
	c.builder.UseDirectVerdicts(map[forward.Key]forward.Verdict{smtp: {Ready: true, Starting: true}})
	c.expect("x .1:25")
	if d := c.build().DirectReturn; d.Serves(smtp) || !d.Ports[smtp].On || d.Obstacles[smtp] == "" {
		t.Errorf("got %+v, want a port that is turned on, with the reason why it still uses NAT", d)
	}
}

func TestARolloutKeepsTheUDPFlowsOfAPodThatStillServes(t *testing.T) {
	c := newDirectLAN(t)
	c.applyLoadBalancer("x", "", "ports: [{port: 7777, protocol: UDP}]")
	game := forward.Key{Address: netip.MustParseAddrPort("192.0.2.1:7777"), Transport: model.UDP}
	oldPod := netip.MustParseAddrPort("10.1.0.1:8080")
	for conditions, wantKept := range map[string]bool{
		"{ready: false, serving: true, terminating: true}":   true,
		"{ready: false, serving: false, terminating: true}":  false,
		"{ready: false, serving: false, terminating: false}": false,
	} {
		c.applyEndpointSlice("x", "x", "{port: 8080, protocol: UDP}",
			"{addresses: [10.1.0.1], nodeName: n1, conditions: "+conditions+"}, {addresses: [10.1.0.2], nodeName: n2}")
		if s := forward.Plan(c.expect("x .1:7777/udp")).Services[game]; s.KeepsFlowsTo(oldPod) != wantKept || s.HasPeer(oldPod) {
			t.Errorf("%s: got %+v", conditions, s)
		}
	}
}

// First one node fails its probes and is left out. Then the whole port falls back from DSR to NAT (masquerading).
func TestFailingNodesAreReported(t *testing.T) {
	c := newDirectService(t)
	// Controls maps each node to one of its pods, such as 10.0.0.1 to 10.1.0.1:25. If the node fails a DSR probe, a normal connection to
	// that pod shows whether DSR is the cause.
	c.expectPrinted(c.build().DirectReturn.Ports[smtp].Controls, "map[10.0.0.1:10.1.0.1:25 10.0.0.2:10.1.0.2:25]")

	c.builder.UseDirectVerdicts(map[forward.Key]forward.Verdict{
		smtp: {Ready: true, FailingNodes: addresses("10.0.0.2"), Fault: "it is silent"},
	})
	c.expect("x .1:25", "1 node gets no new connections to 192.0.2.1, because it is silent")
	c.expectPrinted(c.build().DirectReturn.Serves(smtp), "true")
	c.expectPrinted(c.build().DirectReturn.Nodes(smtp), "[{10.0.0.1:0 1}]")

	c.builder.UseDirectVerdicts(map[forward.Key]forward.Verdict{smtp: {Ready: true, FallsBackToNAT: true, Fault: "of a filter"}})
	c.expect("x .1:25", "192.0.2.1 is served without direct server return, because of a filter")
	directReturn := c.build().DirectReturn
	if directReturn.Serves(smtp) || !directReturn.Masquerades(smtp) || directReturn.Obstacles[smtp] != "of a filter" {
		t.Errorf("the fallback is not shown: %+v", directReturn)
	}
	// Probes can detect a recovery only while the nodes accept the address. So the port stays On, and the address keeps ipMode VIP.
	if !directReturn.Ports[smtp].On || len(directReturn.Addresses[keyOf("x")]) != 1 {
		t.Errorf("the ipMode must stay VIP, or no probe could end the fallback: %+v", directReturn)
	}
}

// Each case ends DSR for a different reason. While the open DSR connections drain, the ipMode stays VIP, and new connections use NAT
// (masquerading).
func TestTheIPModeStaysVIPWhileConnectionsDrain(t *testing.T) {
	for _, test := range []struct {
		name, annotations, spec, obstacle string
		drains                            bool
	}{
		{name: "annotation", annotations: "headgate.io/direct-return: 'false'", spec: localPolicy, drains: true},
		{name: "policy", spec: "externalTrafficPolicy: Cluster", drains: true},
		{name: "obstacle", spec: localPolicy, obstacle: "of a subnet", drains: true},
		// The ipMode VIP must end at once here. With it, clients in the cluster would reach the pods without the PROXY header that they expect.
		{name: "PROXY protocol", annotations: "headgate.io/proxy-protocol: v2", spec: localPolicy, drains: false},
	} {
		t.Run(test.name, func(t *testing.T) {
			c := newDirectService(t)
			c.applyLoadBalancer("x", test.annotations, test.spec)
			c.writeStatus("x", statusWithVIPMode)
			expectDraining := func(when string, drains bool) {
				t.Helper()
				directReturn := c.build().DirectReturn
				keepsVIPMode := len(directReturn.Addresses[keyOf("x")]) == 1
				if keepsVIPMode != drains || directReturn.Masquerades(smtp) != drains {
					t.Errorf("%s: want draining to be %t, got %+v", when, drains, directReturn)
				}
				if directReturn.Serves(smtp) {
					t.Errorf("%s: want no direct server return for new connections, got %+v", when, directReturn)
				}
			}
			// A change of the Service ends DSR even before there is a verdict. The case "obstacle" changes nothing until its verdict arrives.
			if test.obstacle == "" {
				expectDraining("before the VIP process has answered", test.drains)
			}
			c.builder.UseDirectVerdicts(map[forward.Key]forward.Verdict{smtp: {InUse: true, Obstacle: test.obstacle}})
			expectDraining("with open connections", test.drains)
			c.builder.UseDirectVerdicts(map[forward.Key]forward.Verdict{smtp: {Obstacle: test.obstacle}})
			expectDraining("without connections", false)
		})
	}
}

// The Services x and z share an address. When z stops qualifying for DSR, x loses DSR too, and gets a problem. That does not happen if x
// requests DSR explicitly.
func TestDirectReturnOnASharedAddress(t *testing.T) {
	c := newDirectLAN(t)
	const shared = "headgate.io/allow-shared-ip: k"
	const otherPort = ", ports: [{port: 26}]"
	c.applyLoadBalancer("x", shared, localPolicy)
	c.applyLoadBalancer("z", shared, localPolicy+otherPort)
	c.expect("x .1:25, z .1:26")
	c.applyLoadBalancer("z", shared, "externalTrafficPolicy: Cluster"+otherPort)
	c.expect("x .1:25, z .1:26", "shares the address with Service a/z")
	c.applyLoadBalancer("x", shared+", headgate.io/direct-return: 'true'", localPolicy)
	c.expect("x .1:25, z .1:26")
}

func TestDirectReturnIsRefused(t *testing.T) {
	c := newDirectLAN(t)
	for _, test := range []struct{ annotations, spec, wantProblem string }{
		{"headgate.io/direct-return: 'false'", localPolicy, "pods do not see the addresses of clients"},
		{"headgate.io/direct-return: 'true'", "", "direct server return needs spec.externalTrafficPolicy: Local"},
		{"headgate.io/access-log: 'true'", localPolicy, "cannot be combined"},
	} {
		c.applyLoadBalancer("x", test.annotations, test.spec)
		c.expect("x .1:25", test.wantProblem)
		c.expectPrinted(len(c.build().DirectReturn.Ports), "0")
	}
}

// A node may run an API server, but that must not exempt it from upstreams.deny.
func TestDirectReturnSkipsADeniedNodeWithAnAPIServer(t *testing.T) {
	c := newDirectLAN(t)
	c.options.APIServers = addresses("10.0.0.1")
	c.options.Deny = []netip.Prefix{netip.MustParsePrefix("10.0.0.1/32")}
	c.restart()
	c.applyLoadBalancer("x", "", localPolicy)
	c.applyEndpointSlice("x", "x", "{port: 25}", "{addresses: [10.1.0.1], nodeName: n1}")
	c.expect("x .1:25", "node n1 has no IPv4 address that packets may be sent to")
}
