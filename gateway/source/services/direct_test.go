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
		node := &snapshot.Node{Meta: snapshot.Meta{Key: snapshot.Key{Name: "n" + n}}, InternalIPs: addresses("10.0.0." + n)}
		c.set("Node", "/n"+n, node)
	}
	return c
}

func TestDirectReturnFollowsVerdictAndStatus(t *testing.T) {
	c := newDirectLAN(t)
	c.balancer("x", "", localPolicy)
	c.endpoints("x", "x", "{port: 25}", "{addresses: [10.1.0.1], nodeName: n1}, {addresses: [10.1.0.2], nodeName: n2}, {addresses: [10.1.0.3], nodeName: n2}")
	step := func(verdict forward.Verdict, modes string, on bool, problems ...string) {
		t.Helper()
		c.builder.UseDirectVerdicts(map[forward.Key]forward.Verdict{smtp: verdict})
		c.expect("x .1:25", problems...)
		d := c.build().Direct
		if c.equal(d.Addresses[keyOf("x")], modes); d.Ports[smtp].On != on || (d.Obstacles[smtp] == "") != on {
			t.Fatalf("with %+v: %+v, %q", verdict, d.Ports[smtp], d.Obstacles[smtp])
		}
	}
	step(forward.Verdict{}, "[]", false)
	step(forward.Verdict{Ready: true}, "[192.0.2.1]", false)
	c.writeStatus("x", snapshot.AddressStatus{Addresses: addresses("192.0.2.1"), Direct: addresses("192.0.2.1"), Ours: true})
	step(forward.Verdict{Ready: true}, "[192.0.2.1]", true)
	step(forward.Verdict{}, "[192.0.2.1]", true)
	step(forward.Verdict{Obstacle: "of a subnet"}, "[]", false, "192.0.2.1 is served without direct return, because of a subnet")
	c.equal(c.build().Direct.Ports[smtp].Nodes, "[{10.0.0.1:0 1} {10.0.0.2:0 2}]")

	const terminating = "conditions: {ready: false, serving: true, terminating: true}"
	c.endpoints("x", "x", "{port: 25}", "{addresses: [10.1.0.1], nodeName: n1, "+terminating+"}, {addresses: [10.1.0.2], nodeName: n2}")
	c.equal(c.build().Direct.Ports[smtp].Nodes, "[{10.0.0.2:0 1}]")
	c.endpoints("x", "x", "{port: 25}", "{addresses: [10.1.0.1], nodeName: n1, "+terminating+"}")
	c.equal(c.build().Direct.Ports[smtp].Nodes, "[{10.0.0.1:0 1}]")
	// The pods of a deleted Node stay in the EndpointSlice for a while. That must not end direct return for the other nodes.
	c.builder.UseDirectVerdicts(map[forward.Key]forward.Verdict{smtp: {Ready: true}})
	c.endpoints("x", "x", "{port: 25}", "{addresses: [10.1.0.1], nodeName: n1}, {addresses: [10.1.0.4], nodeName: deleted}")
	c.expect("x .1:25")
	c.equal(c.build().Direct.Ports[smtp].Nodes, "[{10.0.0.1:0 1}]")
	c.endpoints("x", "x", "{port: 25}", "{addresses: [10.1.0.4], nodeName: deleted}")
	c.expect("x .1:25", "the node of the endpoint 10.1.0.4 is not known")
	c.endpoints("x", "x", "{port: 25}", "{addresses: [10.1.0.1]}, {addresses: [10.1.0.2], nodeName: n2}")
	c.expect("x .1:25", "the node of the endpoint 10.1.0.1 is not known")
}

func TestDirectReturnOnASharedAddress(t *testing.T) {
	c := newDirectLAN(t)
	const shared, other = "headgate.io/allow-shared-ip: k", ", ports: [{port: 26}]"
	c.balancer("x", shared, localPolicy)
	c.balancer("z", shared, localPolicy+other)
	c.expect("x .1:25, z .1:26")
	c.balancer("z", shared, "externalTrafficPolicy: Cluster"+other)
	c.expect("x .1:25, z .1:26", "shares the address with Service a/z")
	c.balancer("x", shared+", headgate.io/direct-return: 'true'", localPolicy)
	c.expect("x .1:25, z .1:26")
}

func TestDirectReturnIsRefused(t *testing.T) {
	c := newDirectLAN(t)
	for _, try := range [][3]string{
		{"headgate.io/direct-return: 'false'", localPolicy, "pods do not see the addresses of clients"},
		{"headgate.io/direct-return: 'true'", "", "direct return needs spec.externalTrafficPolicy: Local"},
		{"headgate.io/access-log: 'true'", localPolicy, "cannot be combined"},
	} {
		c.balancer("x", try[0], try[1])
		c.expect("x .1:25", try[2])
		c.equal(len(c.build().Direct.Ports), "0")
	}
}
