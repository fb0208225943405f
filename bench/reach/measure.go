package main

import (
	"context"
	"testing"
	"time"

	"headgate/bench/load"
	"headgate/bench/stage"
	"headgate/test/kit/cnilab"
)

const (
	clients, rate = 64, 400 // rate is in requests per second
	// allRouted is the healthy state: the gateway reaches the pods on the nodes n1 to n3 by IP routes, and not through a NodePort.
	allRouted = "n1 route, n2 route, n3 route"
)

type measurements struct {
	events []*event
}

type event struct {
	key           string
	name          string
	trigger       func()
	wantEndpoints string // how the gateway must reach the pods afterwards, in the format of allRouted

	seconds []float64    // the gateway's reaction time in each repetition
	traffic load.Segment // the results of the requests during all repetitions
}

func events(lab *cnilab.Lab, edge *cnilab.Edge) []*event {
	node := lab.Nodes[2]
	block := func() { node.Drop("ip saddr %s ip daddr %s", edge.IPv4, lab.PodNetwork()) }
	return []*event{
		{key: "nodeDies", name: "a node dies", trigger: node.Cut, wantEndpoints: "n1 route, n2 route"},
		{key: "nodeReturns", name: "it comes back", trigger: node.Heal, wantEndpoints: allRouted},
		{key: "blocked", name: "a node blocks the pod network", trigger: block, wantEndpoints: "n1 route, n2 route, n3 nodeport"},
		{key: "restored", name: "it lets it pass again", trigger: node.Accept, wantEndpoints: allRouted},
	}
}

// measure times how quickly a gateway host (the edge) adapts to each event, while clients send requests through it. The lab is a cluster of
// the three nodes n1 to n3, with one pod each. The pods are behind a NodePort Service and an Ingress host, both named "web".
func measure(ctx context.Context, _ *stage.Stage, opts options) (*measurements, error) {
	results := &measurements{}
	return results, stage.RunWithTB(ctx, func(t testing.TB) { //nolint:contextcheck // the helpers use t.Context()
		lab := cnilab.New(t, cnilab.Config{Headgate: opts.headgate, CNI: cnilab.FlannelVXLAN, Clients: clients, Rate: rate})
		const noExtraSettings = ""
		edge := lab.Local.AddEdge(noExtraSettings).Start()
		edge.AwaitPeers("web", allRouted)
		traffic := lab.StartTraffic(edge.IPv4, "web")
		results.events = events(lab, edge)
		for range opts.repeats {
			for _, e := range results.events {
				e.trigger()
				began := time.Now()
				edge.AwaitPeers("web", e.wantEndpoints)
				e.seconds = append(e.seconds, time.Since(began).Seconds())
				e.traffic.Add(traffic.Count())
				if e.wantEndpoints == allRouted {
					replacePod(lab.Nodes[2], edge, traffic)
				}
			}
		}
	})
}

// replacePod replaces the node's pod before the next failure. Passive health checks double a pod's ejection time with each failure, so
// reusing the pod would distort later measurements.
func replacePod(node *cnilab.Node, edge *cnilab.Edge, traffic *cnilab.Traffic) {
	// The pod keeps serving until the callback returns, which is when the gateway has stopped using it.
	node.Pods[0].Evict(func() { edge.AwaitPeers("web", "n1 route, n2 route") })
	traffic.AwaitPods(edge.IPv4, node.AddPod())
	traffic.Count() // Discard the requests that were sent during the replacement.
}
