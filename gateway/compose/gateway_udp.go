package compose

import (
	"cmp"
	"maps"
	"net/netip"
	"slices"

	"headgate/gateway/claim"
)

// TakenPort is another program's hold on the address of a UDP listener.
type TakenPort struct {
	// Why names the program and where it listens.
	Why string `json:"why"`
	// InPart is set if the listener asks for all addresses, and the program has only some.
	InPart bool `json:"inPart,omitempty"`
}

// ReportTakenUDP says which of Result.UDPPorts other programs of this host have. It replaces what was said before. The next Build
// reports them and closes nothing: the kernel leaves a program its packets anyway, and a client's socket may have a port for a moment.
func (b *Builder) ReportTakenUDP(taken map[netip.AddrPort]TakenPort) {
	if !maps.Equal(taken, b.memory.takenUDP) {
		b.memory.takenUDP, b.inputs.dirtyStreams = maps.Clone(taken), true
	}
}

// checkUDP notes where other programs get the packets of a UDP listener. They get none that are sent to a VIP.
func (g *gatewayBuild) checkUDP(l *placedListener, f *claim.ListenerFaults) {
	if l.Protocol != claim.ListenUDP || l.own {
		return
	}
	var whole, part string
	onVIP := false
	for _, a := range l.addresses {
		onVIP = onVIP || slices.ContainsFunc(g.options.VIPs, func(vip netip.Addr) bool { return overlapping(a.Addr(), vip) })
		if slices.Contains(g.options.VIPs, a.Addr()) || a.Addr().IsLoopback() { // the stream process serves loopback, and reports on it
			continue
		}
		g.udp = append(g.udp, a)
		if taken := g.memory.takenUDP[a]; taken.InPart {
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
		f.Port, f.Closed = whole+advice, true
	case part != "":
		f.PortInPart = part + ", so the listener is served only on its other addresses" + advice
	}
}
