package addr

import (
	"encoding/json"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"net/netip"
	"slices"

	"headgate/internal/realtime"
	"headgate/internal/statefile"
)

// schemaVersion is the format version of the state file. The file lists the addresses that this package has added to interfaces, so
// that a later process can tell them from the addresses of other programs.
const schemaVersion = 1

// stateFileMode is world-readable, because the file contains no secrets.
const stateFileMode = 0o644

type stateEntry struct {
	Interface string     `json:"interface"`
	Index     int        `json:"index"`
	IP        netip.Addr `json:"ip"`
	Bits      int        `json:"bits"`
}

// Either the index or the name of the interface must match, because a renamed interface keeps its index, and a recreated interface keeps
// its name.
func (e stateEntry) matches(actual kernelAddress) bool {
	sameInterface := e.Index == actual.linkIndex || e.Interface == actual.iface
	return sameInterface && e.IP == actual.ip && e.Bits == actual.bits
}

func (e stateEntry) toKernelAddress() kernelAddress {
	return kernelAddress{linkIndex: e.Index, iface: e.Interface, ip: e.IP, bits: e.Bits}
}

func (e stateEntry) valid() bool {
	validInterface := e.Interface != "" && e.Index > 0
	validPrefix := e.IP.IsValid() && e.Bits > 0 && e.Bits <= e.IP.BitLen()
	return validInterface && validPrefix
}

type ownedAddresses map[netip.Addr][]stateEntry

func (owned ownedAddresses) add(e stateEntry) {
	if !owned.has(e) {
		owned[e.IP] = append(owned[e.IP], e)
	}
}

func (owned ownedAddresses) has(e stateEntry) bool { return slices.Contains(owned[e.IP], e) }

func (owned ownedAddresses) owns(actual kernelAddress) bool {
	return slices.ContainsFunc(owned[actual.ip], func(e stateEntry) bool { return e.matches(actual) })
}

func (owned ownedAddresses) checkNotForeign(target resolvedAddress, existing kernelListing) error {
	for _, actual := range existing.byIP[target.IP] {
		if actual.linkIndex == target.linkIndex && !owned.owns(actual) {
			advice := RemovalAdvice(netip.PrefixFrom(actual.ip, actual.bits), actual.iface, owned.interfacesOfForeign(existing))
			return fmt.Errorf("%s: %w: %s", actual, ErrForeign, advice)
		}
	}
	return nil
}

// interfacesOfForeign leaves out headgate's own VIPs, because they can move away and so do not keep an interface reachable.
func (owned ownedAddresses) interfacesOfForeign(existing kernelListing) map[netip.Addr]string {
	interfaceByAddress := map[netip.Addr]string{}
	for _, actual := range existing.list {
		if !owned.owns(actual) {
			interfaceByAddress[actual.ip] = actual.iface
		}
	}
	return interfaceByAddress
}

func (owned ownedAddresses) remove(e stateEntry) {
	owned[e.IP] = slices.DeleteFunc(owned[e.IP], func(other stateEntry) bool { return other == e })
	if len(owned[e.IP]) == 0 {
		delete(owned, e.IP)
	}
}

func (owned ownedAddresses) hasEntriesOutside(keep map[stateEntry]bool) bool {
	for _, entries := range owned {
		if slices.ContainsFunc(entries, func(e stateEntry) bool { return !keep[e] }) {
			return true
		}
	}
	return false
}

func (owned ownedAddresses) clone() ownedAddresses {
	other := make(ownedAddresses, len(owned))
	for ip, entries := range owned {
		other[ip] = slices.Clone(entries)
	}
	return other
}

// list returns the entries sorted by IP, so that the same entries always produce the same file.
func (owned ownedAddresses) list() []stateEntry {
	all := []stateEntry{}
	for _, ip := range slices.SortedFunc(maps.Keys(owned), netip.Addr.Compare) {
		all = append(all, owned[ip]...)
	}
	return all
}

type stateFile struct {
	Schema    int          `json:"schema"`
	Addresses []stateEntry `json:"addresses"`
}

var errInvalidState = errors.New("not a state file of VIP addresses")

// If the file is missing or unusable, the returned map is empty, but not nil.
func loadState(path string) (ownedAddresses, error) {
	owned, err := statefile.Read(path, parseState)
	if owned == nil {
		owned = ownedAddresses{}
	}
	return owned, err
}

func parseState(text []byte) (ownedAddresses, error) {
	var f stateFile
	if err := json.Unmarshal(text, &f); err != nil {
		return nil, fmt.Errorf("%w: %w", errInvalidState, err)
	}
	if f.Schema != schemaVersion {
		return nil, fmt.Errorf("%w: schema %d, want %d", errInvalidState, f.Schema, schemaVersion)
	}
	owned := ownedAddresses{}
	for _, e := range f.Addresses {
		if !e.valid() {
			return nil, fmt.Errorf("%w: address %s/%d on %q", errInvalidState, e.IP, e.Bits, e.Interface)
		}
		owned.add(e)
	}
	return owned, nil
}

func loadOrSetAside(path string, log *slog.Logger) (ownedAddresses, error) {
	owned, err := loadState(path)
	if errors.Is(err, errInvalidState) {
		err = statefile.SetAside(path, err)
		log.Warn("the state file cannot be used", "file", path, "to", statefile.AsidePath(path), "err", err)
		return owned, nil
	}
	return owned, err
}

// saveState replaces the state file atomically (fsync, then rename), so that a crash leaves either the old or the new file.
func saveState(path string, owned ownedAddresses) error {
	text, err := json.Marshal(stateFile{Schema: schemaVersion, Addresses: owned.list()})
	if err != nil {
		return err
	}
	return statefile.Write(path, append(text, '\n'), stateFileMode)
}

// recordOwnership writes new addresses to the state file, and returns the addresses that may now be sent to the kernel. If the write
// fails, it returns only the addresses that were already owned.
func (s *Set) recordOwnership(wanted []resolvedAddress) ([]resolvedAddress, error) {
	var alreadyOwned, newAddresses []resolvedAddress
	for _, target := range wanted {
		if s.owned.has(target.entry()) {
			alreadyOwned = append(alreadyOwned, target)
		} else {
			newAddresses = append(newAddresses, target)
		}
	}
	if len(newAddresses) == 0 {
		return wanted, nil
	}
	updated := s.owned.clone()
	for _, target := range newAddresses {
		updated.add(target.entry())
	}
	realtime.Yield()
	if err := saveState(s.statePath, updated); err != nil {
		return alreadyOwned, fmt.Errorf("nothing is added while the state file cannot be written: %w", err)
	}
	s.owned = updated
	return wanted, nil
}

func (s *Set) releaseOwnership(e stateEntry) error {
	remaining := s.owned.clone()
	remaining.remove(e)
	if err := saveState(s.statePath, remaining); err != nil {
		return err
	}
	s.owned = remaining
	return nil
}
