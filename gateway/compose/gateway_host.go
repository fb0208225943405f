package compose

import (
	"fmt"
	"net/netip"
	"slices"

	"headgate/gateway/claim"
	"headgate/gateway/snapshot"
)

// refusedHere says why this host cannot serve a listener at one of its addresses, whatever the other hosts can.
func (g *gatewayBuild) refusedHere(l *placedListener, a netip.AddrPort) string {
	ofProxy := schemeOf(l.Protocol) != ""
	if !ofProxy && (l.own || l.Protocol != claim.ListenTCP) {
		return ""
	}
	// Such a program may be down just now, and could then not start again.
	if program := kubernetesProgram(l.Port); program != "" && g.configuredAt(a) < 0 && g.runsKubernetes() {
		return fmt.Sprintf("an edge host is a node of the cluster, and keeps port %d for %s; write another port", l.Port, program)
	}
	if !ofProxy {
		if slices.Contains(g.options.VIPs, a.Addr()) {
			return ""
		}
		g.forwarded = append(g.forwarded, a)
	}
	why := g.memory.refusedPorts[a]
	if why != "" {
		g.refused[a] = why
	}
	return why
}

// kubernetesProgram names what listens on a TCP port of a node by default, or is "".
func kubernetesProgram(port uint16) string {
	switch port {
	case 2379, 2380, 2381:
		return "etcd"
	case 6443:
		return "kube-apiserver"
	case 10248, 10250:
		return "the kubelet"
	case 10249, 10256:
		return "kube-proxy"
	case 10257:
		return "kube-controller-manager"
	case 10259:
		return "kube-scheduler"
	}
	return ""
}

// runsKubernetes reports whether this host has the address of a node or of the API server. VIPs come and go, and do not count.
func (b *Builder) runsKubernetes() bool {
	own := func(a netip.Addr) bool {
		return a.IsLoopback() || slices.Contains(b.options.OwnAddresses, a) && !slices.Contains(b.options.VIPs, a)
	}
	return slices.ContainsFunc(b.options.APIServers, own) ||
		slices.ContainsFunc(b.inputs.last.Nodes, func(n *snapshot.Node) bool { return slices.ContainsFunc(n.InternalIPs, own) })
}
