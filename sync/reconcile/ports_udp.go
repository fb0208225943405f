package reconcile

import (
	"fmt"
	"maps"
	"net/netip"

	"headgate/gateway/compose"
)

// checkUDP tells the Builder which ports of UDP listeners other programs have, and reports whether that has changed.
func (l *Loop) checkUDP() bool {
	taken := map[netip.AddrPort]compose.TakenPort{}
	if len(l.ports.udp) > 0 && !l.cfg.Layout.Private {
		for a, s := range l.cfg.Ports.UDPInUse(l.ports.udp) {
			at := a
			if !s.Address.Addr().IsUnspecified() {
				at = s.Address
			}
			taken[a] = compose.TakenPort{Why: fmt.Sprintf("UDP port %s is taken by %s on an edge host", at, s.Holder), InPart: at != a}
		}
	}
	changed := !maps.Equal(taken, l.ports.takenUDP)
	l.ports.takenUDP = taken
	l.cfg.Builder.ReportTakenUDP(taken)
	return changed
}
