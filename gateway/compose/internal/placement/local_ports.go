package placement

import (
	"cmp"
	"fmt"
	"maps"
	"net/netip"
	"slices"

	"headgate/gateway/claim"
	"headgate/gateway/snapshot"
)

// refusedHere says why this host cannot serve a listener at one of its addresses, whatever the other hosts can.
func (g *gatewayBuild) refusedHere(l *Listener, a netip.AddrPort) string {
	ofProxy := schemeOf(l.Protocol) != ""
	if !ofProxy && (l.pooled || l.Protocol != claim.ListenTCP) {
		return ""
	}
	// Such a program may be down just now, and could then not start again.
	if program := kubernetesProgram(l.Port); program != "" && g.configuredAt(a) < 0 && g.runsKubernetes() {
		return fmt.Sprintf("an edge host is a node of the cluster, and keeps port %d for %s; write another port", l.Port, program)
	}
	if !ofProxy {
		if slices.Contains(g.Options.VIPs, a.Addr()) {
			return ""
		}
		g.Forwarded = append(g.Forwarded, a)
	}
	why := g.refusedPorts[a]
	if why != "" {
		g.Refused[a] = why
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
func (st *Stage) runsKubernetes() bool {
	own := func(a netip.Addr) bool {
		return a.IsLoopback() ||
			slices.Contains(st.Options.OwnAddresses, a) && !slices.Contains(st.Options.VIPs, a) && a != st.Options.ControlPlane.VIP
	}
	return slices.ContainsFunc(st.Options.APIServers, own) ||
		slices.ContainsFunc(st.Inputs.Last.Nodes, func(n *snapshot.Node) bool { return slices.ContainsFunc(n.InternalIPs, own) })
}

// TakenPort is another program's hold on the address of a UDP listener.
type TakenPort struct {
	// Why names the program and where it listens.
	Why string `json:"why"`
	// InPart is set if the listener asks for all addresses, and the program has only some.
	InPart bool `json:"inPart,omitempty"`
}

// ReportTakenUDP says which of Result.UDPPorts other programs of this host have. It replaces what was said before. The next Build
// reports them and closes nothing: the kernel leaves a program its packets anyway, and a client's socket may have a port for a moment.
func (st *Stage) ReportTakenUDP(taken map[netip.AddrPort]TakenPort) {
	if !maps.Equal(taken, st.TakenUDP) {
		st.TakenUDP = maps.Clone(taken)
		st.Inputs.DirtyStreams = true
	}
}

// checkUDP notes where other programs get the packets of a UDP listener. They get none that are sent to a VIP.
func (g *gatewayBuild) checkUDP(l *Listener, f *claim.ListenerFaults) {
	if l.Protocol != claim.ListenUDP || l.pooled {
		return
	}
	var whole, part string
	onVIP := false
	for _, a := range l.Addresses {
		onVIP = onVIP || slices.ContainsFunc(g.Options.VIPs, func(vip netip.Addr) bool { return Overlapping(a.Addr(), vip) })
		if slices.Contains(g.Options.VIPs, a.Addr()) || a.Addr().IsLoopback() { // the stream process serves loopback, and reports on it
			continue
		}
		g.UDP = append(g.UDP, a)
		if taken := g.TakenUDP[a]; taken.InPart {
			part = cmp.Or(part, taken.Why)
		} else {
			whole = cmp.Or(whole, taken.Why)
		}
	}
	const advice = "; write another port, or give this Gateway an address of its own"
	switch {
	case whole != "" && onVIP:
		f.PortInPart = whole + ", so the listener is served only on the VIPs there" + advice
	case whole != "":
		f.Port = whole + advice
		f.Closed = true
	case part != "":
		f.PortInPart = part + ", so the listener is served only on its other addresses" + advice
	}
}
