package vipd

import (
	"cmp"
	"net/netip"

	"golang.org/x/sys/unix"

	"headgate/vip/conntrack"
	"headgate/vip/pathprobe"
)

// resetConnections ends the TCP connections that the kernel forwards to endpoints which are gone, and whose node is dead.
func (s *services) resetConnections(abandoned map[netip.AddrPort]bool) {
	if s.served.Load().inKernel() == 0 {
		return
	}
	table, err := conntrack.Open(s.p.throttle.yield)
	if err != nil {
		s.log.Warn("connections to a dead node stay open", "err", err)
		return
	}
	defer table.Close()
	var deleted []conntrack.Key
	err = table.DeleteFunc(conntrack.Mark, func(f conntrack.Flow) bool {
		hangs := f.Protocol == unix.IPPROTO_TCP && f.Open() && abandoned[f.Peer] && s.forwardsHere(f)
		if hangs {
			deleted = append(deleted, f.Key)
		}
		return hangs
	})
	for _, flow := range deleted {
		s.p.throttle.yield()
		err = cmp.Or(err, pathprobe.WakeClient(flow.Service, flow.Client))
	}
	if err != nil {
		s.log.Warn("some connections to a dead node stay open", "err", err)
	} else if len(deleted) > 0 {
		s.log.Info("reset connections to removed endpoints on a dead node", "count", len(deleted))
	}
}

// forwardsHere is false for the copy of another host's connection. Only that host's own probes may end it.
func (s *services) forwardsHere(f conntrack.Flow) bool {
	_, carried := s.Owner(f.Service.Addr())
	return carried || s.served.Load().vipOf[f.Service.Addr()] == ""
}
