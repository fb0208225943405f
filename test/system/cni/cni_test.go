// Package cni proves that edge hosts reach the pods of clusters as they come, without a route made by hand. Every case
// runs under load and counts failed requests: none where nothing died that served, otherwise at most those in flight.
// How long things take is measured by bench/reach.
package cni

import (
	"flag"
	"net/netip"
	"runtime"
	"strconv"
	"strings"
	"testing"

	"headgate/test/kit/cnilab"
	"headgate/test/kit/needs"
	"headgate/test/kit/product"
)

var binary string

func TestMain(m *testing.M) {
	needs.OrSkipPackage(needs.Root(), needs.Programs("nft", "iptables"))
	// A case waits for probes and time-outs more than half of its time, so two cores have room for three. -parallel overrides this.
	_ = flag.Set("test.parallel", strconv.Itoa(max(3, runtime.GOMAXPROCS(0))))
	product.Main(m, &binary)
}

const (
	// brisk shortens the waits of a test.
	brisk = "reach: {probeInterval: 1s, drain: 2s}\n"

	allRouted    = "n1 route, n2 route, n3 route"
	allNodePorts = "n1 nodeport, n2 nodeport, n3 nodeport"
	twoRouted    = "n1 route, n2 route"

	port = "ports: [{port: 80, targetPort: 8080}]"
)

// anySource is for requests that a node masquerades.
var anySource netip.Addr

func newLab(t *testing.T, c cnilab.Config) *cnilab.Lab {
	t.Helper()
	product.LookAt(t, "vip", "test/programs/testcluster", "test/programs/testflannel")
	t.Parallel()
	c.Headgate = binary
	return cnilab.New(t, c)
}

// serve starts an edge host, and puts it under load once it has these peers for "web".
func serve(t *testing.T, l *cnilab.Lab, edge *cnilab.Edge, peers string) *cnilab.Traffic {
	t.Helper()
	edge.Start().AwaitPeers("web", peers)
	return l.StartTraffic(edge.IPv4, "web")
}

// With the default settings, pods are reached directly, or behind a router through NodePorts. A node that dies leaves the upstream
// although the API still calls it and its pods ready.
func TestStockClustersAndTheDeathOfANode(t *testing.T) {
	t.Parallel()
	for _, c := range []cnilab.Config{
		{CNI: cnilab.FlannelHostGW}, {CNI: cnilab.FlannelVXLAN, IPTables: true},
		{CNI: cnilab.CalicoV3, IPTables: true}, {CNI: cnilab.Cilium, IPTables: true}, {CNI: cnilab.KubeRouter, IPTables: true},
	} {
		t.Run(string(c.CNI), func(t *testing.T) {
			l := newLab(t, c)
			if source := l.Pods()[0].SourceOutside(); source != l.Nodes[0].IPv4 {
				t.Fatalf("the cluster does not masquerade: a pod connects from %s", source)
			}
			l.Expose("plain", "", port)
			remote := l.Remote.AddEdge("reach: {vxlan: false}").Start()
			edge := l.Local.AddEdge("").Start()
			traffic := l.StartTraffic(edge.IPv4, "plain")
			edge.AwaitPeers("plain", allRouted)
			edge.AwaitRoutes(l.BlockRoutes()...)
			if text, err := edge.Headgate("reach", "-o", "json"); err != nil || !strings.Contains(text, `"way": "route"`) {
				t.Fatalf("headgate reach: %v\n%s", err, text)
			}
			traffic.AwaitPods(edge.IPv4, l.Pods()...)
			traffic.Expect("from the first answer on", 0)

			remote.AwaitPeers("web", allNodePorts)
			throughNodePorts := l.StartTraffic(remote.IPv4, "web")
			throughNodePorts.AwaitPods(anySource, l.Pods()...)
			throughNodePorts.Expect("behind a router", 0)
			throughNodePorts.Stop()

			l.Nodes[2].Cut()
			edge.AwaitPeers("plain", twoRouted)
			traffic.Expect("a node dies", cnilab.InFlight)

			l.Nodes[2].Heal()
			edge.AwaitPeers("plain", allRouted)
			traffic.AwaitPods(edge.IPv4, l.Pods()...)
			traffic.Expect("it comes back", 0)
		})
	}
}
