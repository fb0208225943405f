package main

import (
	"context"
	"testing"
	"time"

	"headgate/bench/load"
	"headgate/bench/planning"
	"headgate/bench/stage"
	"headgate/test/kit/cnilab"
)

const (
	clients, rate = 64, 400 // rate is in requests per second
	// allRouted is the healthy state: the gateway reaches the pods on the nodes n1 to n3 by IP routes, and not through a NodePort.
	allRouted = "n1 route, n2 route, n3 route"
)

type figures struct {
	events   []*event
	planning planning.Figures
}

// event is a failure or recovery in the cluster, together with its measurements.
type event struct {
	key, name string
	play      func()
	peers     string // how the gateway must reach the pods afterwards, in the format of allRouted

	seconds []float64 // the gateway's reaction time in each repetition
	traffic load.Segment
}

func events(l *cnilab.Lab, edge *cnilab.Edge) []*event {
	node := l.Nodes[2]
	block := func() { node.Drop("ip saddr %s ip daddr %s", edge.IPv4, l.PodNetwork()) }
	return []*event{
		{key: "nodeDies", name: "a node dies", play: node.Cut, peers: "n1 route, n2 route"},
		{key: "nodeReturns", name: "it comes back", play: node.Heal, peers: allRouted},
		{key: "blocked", name: "a node blocks the pod network", play: block, peers: "n1 route, n2 route, n3 nodeport"},
		{key: "restored", name: "it lets it pass again", play: node.Accept, peers: allRouted},
	}
}

func measure(ctx context.Context, _ *stage.Stage, p plan) (*figures, error) {
	f := &figures{planning: planning.Measure(p.repeats)}
	return f, stage.Within(ctx, func(t testing.TB) { //nolint:contextcheck // the helpers use t.Context()
		l := cnilab.New(t, cnilab.Config{Headgate: p.headgate, CNI: cnilab.FlannelVXLAN, Clients: clients, Rate: rate})
		edge := l.Local.AddEdge("").Start()
		edge.AwaitPeers("web", allRouted)
		traffic := l.StartTraffic(edge.IPv4, "web")
		f.events = events(l, edge)
		for range p.repeats {
			for _, e := range f.events {
				e.play()
				began := time.Now()
				edge.AwaitPeers("web", e.peers)
				e.seconds = append(e.seconds, time.Since(began).Seconds())
				e.traffic.Add(traffic.Count())
				if e.peers == allRouted {
					replacePod(l.Nodes[2], edge, traffic)
				}
			}
		}
	})
}

// replacePod replaces the node's pod before the next failure. Passive health checks double a pod's ejection time with each failure, so
// reusing the pod would distort later measurements.
func replacePod(node *cnilab.Node, edge *cnilab.Edge, traffic *cnilab.Traffic) {
	node.Pods[0].Evict(func() { edge.AwaitPeers("web", "n1 route, n2 route") })
	traffic.AwaitPods(edge.IPv4, node.AddPod())
	traffic.Count() // Discard the requests that were sent during the replacement.
}
