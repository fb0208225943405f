package addr

import (
	"errors"
	"fmt"
	"net/netip"
	"slices"

	"github.com/vishvananda/netlink"
	"github.com/vishvananda/netlink/nl"
	"golang.org/x/sys/unix"

	"headgate/internal/statefile"
)

// Cleanup removes all addresses that the state file lists, and then the file. It is meant for systemd's ExecStopPost, and needs no
// Set. A missing state file is not an error. If an address cannot be removed, the file stays.
func Cleanup(stateFile string) error {
	owned, err := loadState(stateFile)
	if err != nil {
		return err
	}
	kernel, err := netlink.NewHandle(unix.NETLINK_ROUTE)
	if err != nil {
		return fmt.Errorf("open a netlink socket: %w", err)
	}
	defer kernel.Close()
	existing, err := listAddresses(kernel)
	if err != nil {
		return err
	}
	var toRemove []kernelAddress
	for _, actual := range existing.list {
		if owned.owns(actual) {
			toRemove = append(toRemove, actual)
		}
	}
	// An incomplete listing may have missed owned addresses, so then try to remove every recorded address.
	if existing.partial {
		for _, e := range owned.list() {
			toRemove = append(toRemove, e.toKernelAddress())
		}
	}
	batch, err := openBatchSocket()
	if err != nil {
		return err
	}
	defer batch.close()
	errs := removeFromKernel(batch, toRemove)
	if err := errors.Join(errs...); err != nil {
		return err
	}
	return statefile.Remove(stateFile)
}

// Remove removes the given addresses if they are owned. All others stay, with their remaining lifetimes.
func (s *Set) Remove(ips []netip.Addr) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	existing, err := listAddresses(s.kernel)
	if err != nil {
		return err
	}
	staying := map[stateEntry]bool{}
	for _, e := range s.owned.list() {
		if !slices.Contains(ips, e.IP) {
			staying[e] = true
		}
	}
	var changed changeLog
	err = s.removeAllBut(staying, existing, &changed)
	changed.logTo(s.log)
	return err
}

func (s *Set) removeUnwanted(wanted []resolvedAddress, existing kernelListing, changed *changeLog) error {
	wantedEntries := map[stateEntry]bool{}
	for _, target := range wanted {
		wantedEntries[target.entry()] = true
	}
	return s.removeAllBut(wantedEntries, existing, changed)
}

func (s *Set) removeAllBut(wantedEntries map[stateEntry]bool, existing kernelListing, changed *changeLog) error {
	if !s.owned.hasEntriesOutside(wantedEntries) {
		return nil
	}
	var stale []stateEntry
	remaining := ownedAddresses{}
	for _, e := range s.owned.list() {
		if wantedEntries[e] {
			remaining.add(e)
		} else {
			stale = append(stale, e)
		}
	}
	var errs []error
	for i, err := range s.removeEntries(stale, wantedEntries, existing, changed) {
		if err != nil {
			remaining.add(stale[i]) // stay its owner, so that the next call tries again
			errs = append(errs, err)
			continue
		}
		delete(s.lastRefresh, stale[i])
	}
	s.owned = remaining
	// If this write fails, the stale entries in the file are harmless, because entries are always checked against the kernel.
	errs = append(errs, saveState(s.statePath, remaining))
	return errors.Join(errs...)
}

// removeEntries returns one error per entry, which is nil on success.
func (s *Set) removeEntries(stale []stateEntry, wantedEntries map[stateEntry]bool, existing kernelListing, changed *changeLog) []error {
	var found []kernelAddress
	var justInCase []kernelAddress // stale addresses that may exist although the listing does not show them
	var foundIndexes, justInCaseIndexes []int
	for i, e := range stale {
		for _, actual := range existing.byIP[e.IP] {
			// Keep an address that is wanted under another entry. Suppose that eth0 was renamed to lan0. The entry for eth0 is stale, but it matches
			// the address that is now wanted on lan0.
			if e.matches(actual) && !wantedEntries[actual.entry()] {
				found = append(found, actual)
				foundIndexes = append(foundIndexes, i)
			}
		}
		// A listing is partial if addresses changed while it was read, and may then lack this address. So remove the address in any case, which
		// is harmless if it does not exist.
		if existing.partial && !isWantedUnderOtherLinkName(wantedEntries, e) {
			justInCase = append(justInCase, e.toKernelAddress())
			justInCaseIndexes = append(justInCaseIndexes, i)
		}
	}
	errs := make([]error, len(stale))
	addErrors := func(entryIndexes []int, results []error) {
		for k, entryIndex := range entryIndexes {
			errs[entryIndex] = errors.Join(errs[entryIndex], results[k])
		}
	}
	addErrors(foundIndexes, s.removeAndLog(found, changed))
	addErrors(justInCaseIndexes, removeFromKernel(s.batch, justInCase)) // not logged, because they may not have existed
	return errs
}

func isWantedUnderOtherLinkName(wantedEntries map[stateEntry]bool, e stateEntry) bool {
	for wanted := range wantedEntries {
		if wanted.Index == e.Index && wanted.IP == e.IP && wanted.Bits == e.Bits {
			return true
		}
	}
	return false
}

// The kernel allows an IPv6 address only once per interface, whatever its prefix length.
func (s *Set) removeOtherPrefix(target resolvedAddress, existing kernelListing, changed *changeLog) error {
	if target.IP.Is4() {
		return nil
	}
	var errs []error
	for _, actual := range existing.byIP[target.IP] {
		if actual.linkIndex == target.linkIndex && actual.bits != target.Bits {
			errs = append(errs, s.removeAndLog([]kernelAddress{actual}, changed)...)
		}
	}
	return errors.Join(errs...)
}

func (s *Set) removeAndLog(addresses []kernelAddress, changed *changeLog) []error {
	errs := removeFromKernel(s.batch, addresses)
	for i, err := range errs {
		if err == nil {
			changed.removed = append(changed.removed, addresses[i].String())
		}
	}
	return errs
}

// removeFromKernel returns one error per address, which is nil if the address is gone.
func removeFromKernel(b *batchSocket, addresses []kernelAddress) []error {
	requests := make([]*nl.NetlinkRequest, len(addresses))
	for i, actual := range addresses {
		requests[i] = addressRequest(unix.RTM_DELADDR, 0, &netlink.Addr{IPNet: actual.ipNet(), LinkIndex: actual.linkIndex})
	}
	errs := make([]error, len(addresses))
	for i, reply := range b.sendAll(requests) {
		alreadyGone := errors.Is(reply.err, unix.EADDRNOTAVAIL) || errors.Is(reply.err, unix.ENODEV) // the address, or its whole interface
		if reply.err != nil && !alreadyGone {
			errs[i] = fmt.Errorf("remove %s: %w", addresses[i], reply.err)
		}
	}
	return errs
}
