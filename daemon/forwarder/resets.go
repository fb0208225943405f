package forwarder

import (
	"cmp"
	"net/netip"

	"golang.org/x/sys/unix"

	"headgate/internal/realtime"
	"headgate/vip/conntrack"
	"headgate/vip/pathprobe"
)

// ResetConnections ends the forwarded TCP connections to abandoned endpoints, which are removed pods on a dead node. Such a node cannot
// Close the connections, so the clients would hang. The function deletes each connection's tracking entry, and then prompts the client to
// send a packet. That packet belongs to no known connection, so the client gets a reset.
func (s *Services) ResetConnections(abandoned map[netip.AddrPort]bool) {
	if s.appliedState.Load().countInKernel() == 0 {
		return
	}
	table, err := conntrack.Open()
	if err != nil {
		s.log.Warn("connections to a dead node stay open", "err", err)
		return
	}
	defer table.Close()
	hangs := func(f conntrack.Flow) bool {
		isOpenTCP := f.Protocol == unix.IPPROTO_TCP && f.IsOpen()
		return isOpenTCP && abandoned[f.Backend] && s.forwardsHere(f)
	}
	var deleted []conntrack.Key
	err = table.UpdateFunc(conntrack.Mark, hangs, func(f conntrack.Flow) error {
		deleted = append(deleted, f.Key)
		return table.Delete(f.Key)
	})
	for _, flow := range deleted {
		realtime.Yield()
		wakeErr := pathprobe.WakeClient(flow.Service, flow.Client)
		err = cmp.Or(err, wakeErr)
	}
	if err != nil {
		s.log.Warn("some connections to a dead node stay open", "err", err)
	} else if len(deleted) > 0 {
		s.log.Info("reset connections to removed endpoints on a dead node", "count", len(deleted))
	}
}

// A replicated connection is left to its own host, which decides from its own probes whether the node is dead.
func (s *Services) forwardsHere(f conntrack.Flow) bool {
	_, ownsAddress := s.Owner(f.Service.Addr())
	// An address that is not in vipOf belongs to this host alone.
	return ownsAddress || s.appliedState.Load().vipOf[f.Service.Addr()] == ""
}
