package conntracksync

import (
	"errors"

	"golang.org/x/sys/unix"

	"headgate/vip/conntrack"
)

// findConnection returns the local entry that has all addresses of f.
func findConnection(table flowTable, f conntrack.Flow) (local conntrack.Flow, found bool) {
	local, found = table.Find(f.Key)
	return local, found && local.HasHeadgateMark && idOf(local) == idOf(f)
}

// storeCopy adds a copy of a flow, or renews the timeout of its entry. Other entries can be in its way, on the client's side and on the
// backend's. It changes nothing unless mayReplace accepts each entry that it would renew or replace.
//
// It never replaces an entry that tracks the flow's packets on their way through this host, without NAT. That happens if the client or the
// backend is on this host, or is routed through it. With a copy, two hosts would translate the packets.
func storeCopy(table flowTable, f conntrack.Flow, mayReplace func(local conntrack.Flow) bool) (isStored bool, err error) {
	clientSide, isTaken := table.Find(f.Key)
	isInUse := clientSide.State == 0 || clientSide.State == conntrack.Established
	if clientSide.HasHeadgateMark && idOf(clientSide) == idOf(f) && isInUse {
		// A renewal that fails leaves the entry to be added again.
		if !mayReplace(clientSide) || table.Renew(f) == nil {
			return true, nil
		}
	}
	if !isTaken {
		if err := table.Add(f); !errors.Is(err, unix.EEXIST) {
			return err == nil, err
		}
	}
	toBackend := conntrack.Key{Protocol: f.Protocol, Client: f.Source, Service: f.Backend}
	fromBackend := conntrack.Key{Protocol: f.Protocol, Client: f.Backend, Service: f.Source}
	for _, key := range []conntrack.Key{f.Key, toBackend, fromBackend} {
		local, found := table.Find(key) // also finds an entry by its replies
		isTransit := local.Key == key && key != fromBackend && !local.HasHeadgateMark
		if found && (isTransit || !mayReplace(local)) {
			return false, nil
		}
	}
	err = errors.Join(table.Delete(f.Key), table.Delete(fromBackend), table.Add(f))
	return err == nil, err
}
