package compose_test

import (
	"fmt"
	"net/netip"
	"strings"
	"testing"
	"time"

	"headgate/gateway/compose"
	"headgate/gateway/compose/composetest"
	"headgate/gateway/reach"
)

// siteOnANode is a manifest template for a site with one pod on the node n1. Its arguments are the value of the headgate.io/reach
// annotation and the rest of the Service's spec.
const siteOnANode = `
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata: {namespace: shop, name: web, annotations: {kubernetes.io/ingress.class: headgate}}
spec: {defaultBackend: {service: {name: web, port: {number: 80}}}}
---
apiVersion: v1
kind: Service
metadata: {namespace: shop, name: web, annotations: {headgate.io/reach: %s}}
spec: {clusterIP: 10.96.0.9, %s}
---
apiVersion: discovery.k8s.io/v1
kind: EndpointSlice
metadata: {namespace: shop, name: web-1, labels: {kubernetes.io/service-name: web}}
addressType: IPv4
ports: [{port: 80}]
endpoints: [{addresses: [10.244.1.2], nodeName: n1}]
`

// An edge host can reach a pod directly over an IP route, through a NodePort, or through the Service's cluster IP. The choice (a
// reach.Way) depends on the annotation, on the Service, and on whether the node's pods are reachable.
func TestEndpointAddressDependsOnReachability(t *testing.T) {
	const plain, nodePort = "ports: [{port: 80}]", "type: LoadBalancer, ports: [{port: 80, nodePort: 30080}]"
	for _, c := range []struct {
		mode, spec string      // the Service's annotation headgate.io/reach, and its spec
		pods       reach.State // whether the pod network is reachable
		// want has the way, the endpoint's address, the upstream's field Reconnect, and the port and path of its health check if it has one.
		// Reconnect is a short connect timeout, after which the proxy tries a new connection. For example, "nodeport 10.50.0.11:30080 1s" is the
		// NodePort of n1, with a timeout of 1 s. problem is a part of the expected problem message.
		want, problem string
	}{
		{"auto", nodePort, reach.Up, "route 10.244.1.2:80 1s", ""},
		{"auto", plain + ", sessionAffinity: ClientIP", reach.Up, "route 10.244.1.2:80 0s", ""},
		{"auto", nodePort, reach.Down, "nodeport 10.50.0.11:30080 1s", ""},
		{"auto", plain, reach.Down, "route 10.244.1.2:80 1s", "NetworkPolicies), or give the Service the type NodePort"},
		{
			"auto", plain + ", type: LoadBalancer, allocateLoadBalancerNodePorts: false", reach.Down, "route 10.244.1.2:80 1s",
			"allocateLoadBalancerNodePorts",
		},
		{"pod", nodePort, reach.Down, "route 10.244.1.2:80 1s", "headgate.io/reach: auto"},
		{
			"nodeport", nodePort + ", externalTrafficPolicy: Local, healthCheckNodePort: 31000", reach.Up,
			"nodeport 10.50.0.11:30080 1s 31000/healthz", "",
		},
		{"nodeport", plain, reach.Up, "route 10.244.1.2:80 1s", "port 80 has none"},
		{"service", plain, reach.Down, "service 10.96.0.9:80 1s", ""},
		{"service", plain + ", sessionAffinity: ClientIP", reach.Up, "service 10.96.0.9:80 1s", ""},
		{"NodePort", nodePort, reach.Up, "route 10.244.1.2:80 1s", `"nodeport" or "service"`}, // invalid: the value is case-sensitive
	} {
		s, err := composetest.Snapshot(fmt.Appendf(nil, siteOnANode, c.mode, c.spec))
		if err != nil {
			t.Fatal(err)
		}
		o := composetest.Defaults()
		o.ReconnectTimeout = time.Second
		b := compose.New(o)
		builtWithoutTable := b.Build(s, composetest.Now())
		table := &reach.Table{Nodes: map[string]*reach.NodeState{"n1": {
			Pods: []reach.PrefixState{{To: netip.MustParsePrefix("10.244.1.0/24"), Way: reach.WayRoute, State: c.pods}},
			// Both arrays have one element for IPv4 and one for IPv6.
			Addresses: [2]netip.Addr{netip.MustParseAddr("10.50.0.11")}, NodePortStates: [2]reach.State{reach.Up, reach.Down},
		}}}
		b.SetReachability(table, nil) // tells the builder how n1 is reached; nil means that no node has a problem
		r := b.Build(s, composetest.Now())
		u := r.Model.Upstreams.Slice()[0]
		peer := r.ServiceReports()[0].Peers[0]
		got := fmt.Sprintf("%s %s %s", peer.Way, peer.Address, u.Reconnect)
		if u.Check != nil {
			got += fmt.Sprintf(" %d%s", u.Check.Port, u.Check.Path)
		}
		if got != c.want {
			t.Errorf("%v: got %s, want %s", c, got, c.want)
		}
		if c.problem == "" && len(r.Problems) > 0 {
			t.Errorf("%v: want no problem, got %v", c, r.Problems)
		}
		if !strings.Contains(fmt.Sprint(r.Problems), c.problem) {
			t.Errorf("%v: want a problem with %q, got %v", c, c.problem, r.Problems)
		}
		// In the daemon, a planner computes the table from Result.Backends, and the next build uses that table. If the table changed the backends
		// in turn, the planner and the builder would trigger each other forever.
		planned := *r.Backends.Slice()[0]
		planned.NeedsCompanion = false                // This field may depend on the table, because the planner does not read it.
		needsRebuild := b.SetReachability(table, nil) // The same table again must not call for another build.
		if needsRebuild || !planned.Equal(builtWithoutTable.Backends.Slice()[0]) {
			t.Errorf("%v: builds and plans would never converge", c)
		}
	}
}

// Anyone can put the managed-by label of the EndpointSlice controller on a slice. The controller corrects such a slice only if its
// Service has a selector, so without a selector the endpoints count as written by hand.
func TestEndpointsOfAServiceWithoutASelectorAreWrittenByHand(t *testing.T) {
	site := strings.Replace(siteOnANode, "labels: {", "labels: {endpointslice.kubernetes.io/managed-by: endpointslice-controller.k8s.io, ", 1)
	for selector, want := range map[string]bool{"{}": true, "{app: web}": false} {
		s, err := composetest.Snapshot(fmt.Appendf(nil, site, "auto", "ports: [{port: 80}], selector: "+selector))
		if err != nil {
			t.Fatal(err)
		}
		result := compose.New(composetest.Defaults()).Build(s, composetest.Now())
		endpoint := result.Backends.Slice()[0].Endpoints[0]
		if endpoint.ManuallyWritten != want {
			t.Errorf("selector %s: ManuallyWritten is %t, want %t", selector, endpoint.ManuallyWritten, want)
		}
	}
}
