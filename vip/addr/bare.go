package addr

import (
	"log/slog"
	"maps"
	"net/netip"
	"slices"

	"headgate/internal/statefile"
)

// An interface is "bare" if it has had an address of the host's own, and has none now, for example after a lost link or DHCP lease. It then
// gets no address from this package. NetworkManager would take that address for a manual configuration, and stop configuring the interface.

// interfaceHistory lists the interfaces of VIPs that have had an address of the host's own. A nil history lists none.
type interfaceHistory struct {
	path  string
	names []string
	vips  []netip.Addr
	saver statefile.Saver
}

func loadInterfaceHistory(path string, vips []netip.Addr, log *slog.Logger) *interfaceHistory {
	if path == "" {
		return nil
	}
	names, err := statefile.Load(path, statefile.JSON[[]string])
	if err != nil {
		log.Warn("the list of interfaces with an address of their own cannot be read, and starts empty", "err", err)
	}
	h := &interfaceHistory{path: path, names: names, vips: vips}
	h.saver.OnFailure = func(err error) {
		log.Warn("the list of interfaces with an address of their own cannot be stored", "err", err)
	}
	return h
}

func (h *interfaceHistory) add(name string) {
	if slices.Contains(h.names, name) {
		return
	}
	h.names = append(h.names, name)
	names := slices.Clone(h.names)
	h.saver.Request(func() error { return statefile.Save(h.path, names, 0o640) })
}

// IsBare reports whether the interface has had an address of the host's own, and has none now. Apply adds no address to such an interface,
// and Changes signals when it has one again. The error wraps [ErrNoLink] if there is no such interface.
func (s *Set) IsBare(iface string) (bool, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	link, err := s.lookUpAndWatchLink(iface)
	if err != nil {
		return false, err
	}
	existing, err := listAddresses(s.kernel)
	if err != nil {
		return false, err
	}
	s.findBareInterfaces(existing)
	return s.bare[link.Index], nil
}

// The caller holds s.mu.
func (s *Set) findBareInterfaces(existing kernelListing) {
	if s.history == nil || existing.partial {
		return
	}
	clear(s.hostAddresses)
	isConfigured := map[int]bool{}
	for _, a := range existing.list {
		// A VIP is foreign while keepalived has it, but it is not the host's own.
		if a.ip.IsGlobalUnicast() && !a.autoconfigured && !s.owned.owns(a) && !slices.Contains(s.history.vips, a.ip) {
			s.hostAddresses[addressKey{a.linkIndex, a.ip}] = true
			isConfigured[a.linkIndex] = true
		}
	}
	bare := map[int]bool{}
	for name, link := range s.links {
		switch {
		case link.Index == 0 || name == loopback:
		case isConfigured[link.Index]:
			s.history.add(name)
		case slices.Contains(s.history.names, name):
			bare[link.Index] = true
		}
	}
	if maps.Equal(bare, s.bare) {
		return
	}
	s.bare = bare
	if err := s.events.SetBPF(newAddressFilter(slices.Collect(maps.Keys(bare)))); err != nil {
		s.log.Warn("a new address of the host may be noticed late", "err", err)
	}
	s.notify() // An address may have arrived between the listing and the new filter.
}

// withoutAdditionsToBare keeps the addresses that a bare interface still has, because the host's own address is often back within moments.
func (s *Set) withoutAdditionsToBare(wanted []resolvedAddress, existing kernelListing) []resolvedAddress {
	return slices.DeleteFunc(wanted, func(target resolvedAddress) bool {
		_, exists := existing.find(target)
		return s.bare[target.linkIndex] && !exists
	})
}
