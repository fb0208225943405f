package reconcile

import (
	"fmt"
	"maps"
	"net/netip"

	"headgate/gateway/compose"
)

// updateUDPConflicts finds the ports of Gateway UDP listeners that other programs occupy, and reports them to the model builder.
// It returns true if the conflicts have changed since the last call.
func (l *Loop) updateUDPConflicts() bool {
	taken := map[netip.AddrPort]compose.TakenPort{}
	// l.ports.udp has the addresses of the UDP listeners in the last build. A private nginx, as in `headgate explain`, does not open them.
	if len(l.ports.udp) > 0 && !l.cfg.Layout.Private {
		for wanted, socket := range l.cfg.Ports.UDPInUse(l.ports.udp) {
			// The conflict is only partial if the listener wants all addresses and the other program has just one of them.
			// For example, the listener wants 0.0.0.0:53, and systemd-resolved has 127.0.0.53:53.
			conflict := wanted
			if !socket.Address.Addr().IsUnspecified() {
				conflict = socket.Address
			}
			taken[wanted] = compose.TakenPort{
				// The user sees Why as a problem of the Gateway.
				Why:             fmt.Sprintf("UDP port %s is taken by %s on an edge host", conflict, socket.Holder),
				OnSomeAddresses: conflict != wanted,
			}
		}
	}
	changed := !maps.Equal(taken, l.ports.takenUDP)
	l.ports.takenUDP = taken
	l.cfg.Builder.ReportTakenUDP(taken)
	return changed
}
