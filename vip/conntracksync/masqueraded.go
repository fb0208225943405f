package conntracksync

import (
	"slices"

	"golang.org/x/sys/unix"

	"headgate/vip/conntrack"
)

// A masqueraded connection has its host's own address as the NAT source. No other host can take it over, so it has no copies. On an
// address of BGP, the other hosts pass its packets on. But a host whose kernel remembers a closed connection from the same client port
// would translate them with that entry. So the hosts tell each other of these connections with opInUse, and delete such entries.

func (s *sender) dependsOnTheRing(f conntrack.Flow) bool {
	return f.Protocol == unix.IPPROTO_TCP && !f.Movable() && s.IsRouted(f.Service.Addr())
}

// sendInUse tells new links of the connections that began while their hosts were away.
func (s *sender) sendInUse(newLinks []*link) error {
	if len(newLinks) == 0 || !slices.ContainsFunc(s.Edge.Addresses(), s.IsRouted) {
		return nil
	}
	var records []byte
	err := s.table.List(conntrack.Mark, func(f conntrack.Flow) {
		if f.IsOpen() && s.dependsOnTheRing(f) {
			records = appendRecord(records, opInUse, f)
		}
	})
	if err != nil || len(records) == 0 {
		return err
	}
	for _, l := range newLinks {
		l.send(records)
	}
	return nil
}

// deleteClosedEntry spares an open connection, so a late or outdated record does no harm, whichever host has sent it.
func deleteClosedEntry(table *conntrack.Table, key conntrack.Key) error {
	local, found := table.Find(key)
	if !found || !local.HasHeadgateMark || !local.IsClosed() {
		return nil
	}
	return table.Delete(key)
}
