package cni

import (
	"fmt"
	"syscall"
	"testing"

	"headgate/test/kit/cnilab"
)

// The pods see the service address as source, and their replies must find it by each way, past kube-proxy's rules for that address.
func TestLoadBalancerByEachWay(t *testing.T) {
	l := newLab(t, cnilab.Config{CNI: cnilab.FlannelVXLAN})
	var edge *cnilab.Edge
	for i, network := range []*cnilab.Network{l.Local, l.Remote} {
		way, address := []string{"route", "vxlan"}[i], network.IPv4(150)
		edge = network.AddEdge(fmt.Sprintf("%s\nloadBalancer: {class: example.com/%s, pools: [{name: lan, addresses: [%s/32]}]}", brisk, way, address))
		l.Expose(way, "", "type: LoadBalancer, ports: [{port: 80, targetPort: 8080}], loadBalancerClass: example.com/"+way)
		edge.Start().AwaitPeers("web", fmt.Sprintf("n1 %s, n2 %[1]s, n3 %[1]s", way))
		traffic := l.StartTraffic(address, "unknown-to-the-proxy")
		traffic.AwaitPods(address, l.Pods()...)
		edge.Daemon.Stop(syscall.SIGTERM)
		traffic.Expect(way+", while the daemon stops", 0)
		traffic.Stop()
	}
	l.Router.Drop("udp dport 8472")
	edge.StartDaemon()
	edge.AwaitPeers("web", allNodePorts)
	l.StartTraffic(l.Remote.IPv4(150), "unknown-to-the-proxy").AwaitPods(anySource, l.Pods()...)
}
