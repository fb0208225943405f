package reconcile

import (
	"fmt"
	"maps"
	"net/netip"

	"headgate/gateway/compose"
)

// checkUDP finds the ports of Gateway UDP listeners that other programs occupy, and reports them to the model builder.
// It returns true if the conflicts have changed since the last call.
func (l *Loop) checkUDP() bool {
	taken := map[netip.AddrPort]compose.TakenPort{}
	if len(l.ports.udp) > 0 && !l.cfg.Layout.Private { // a private instance opens no public ports
		for wanted, socket := range l.cfg.Ports.UDPInUse(l.ports.udp) {
			// The conflict is only partial if the listener wants all addresses and the other program has just one of them.
			conflict := wanted
			if !socket.Address.Addr().IsUnspecified() {
				conflict = socket.Address
			}
			taken[wanted] = compose.TakenPort{
				// The user sees Why as a problem of the Gateway.
				Why: fmt.Sprintf("UDP port %s is taken by %s on an edge host", conflict, socket.Holder), InPart: conflict != wanted,
			}
		}
	}
	changed := !maps.Equal(taken, l.ports.takenUDP)
	l.ports.takenUDP = taken
	l.cfg.Builder.ReportTakenUDP(taken)
	return changed
}
