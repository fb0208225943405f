package vipd

import (
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"net/netip"
	"os"
	"time"

	"headgate/api/vipclient"
	"headgate/config"
	"headgate/internal/statefile"
	"headgate/vip/addr"
	"headgate/vip/arp"
	"headgate/vip/speaker"
)

// kernel implements speaker.Kernel: it adds virtual IPs (VIPs) to the host's network interfaces, and removes them. While no other host
// could take over, it also maintains a marker file. If this process then crashes, the file tells the function Cleanup to leave the
// addresses in place.
//
// Each address has a lifetime in the kernel, and expires unless it is refreshed. The lifetime is normally short, so that a failed host
// soon stops responding for a VIP that another host takes over. A host without a possible successor uses longLifetime instead.
type kernel struct {
	addresses          *addr.Set
	keepVIPsMarkerFile string
	longLifetime       time.Duration // the address lifetime that means that no other host could take over
	log                *slog.Logger
	markerExists       bool

	interfacesFile string
	applySysctls   func(interfaces []string) []string

	// The maps are keyed by interface name.
	hasIPv4VIPs map[string]bool
	linkIndexes map[string]int
	// A /32 VIP brings no route to its subnet. It is "unreachable" unless the host has such a route for another reason, for example from an
	// address of its own. All VIPs of a bare interface are unreachable.
	slash32VIPs        map[string]netip.Addr       // for each interface with /32 VIPs, one of these VIPs
	unreachableReasons map[string]string           // the most recently logged reason why the interface's VIPs are unreachable
	unreachableStates  map[string]unreachableState // tracks the grace period before an interface counts as unreachable
	recheckTimer       *time.Timer                 // makes the speaker check the unreachable interfaces again
}

func openKernel(paths vipclient.Paths, vips []config.VIPGroup, applySysctls func([]string) []string, log *slog.Logger) (*kernel, error) {
	k := &kernel{
		keepVIPsMarkerFile: paths.KeepVIPsMarker, longLifetime: longLifetime, log: log,
		interfacesFile: paths.Interfaces, applySysctls: applySysctls,
		hasIPv4VIPs: map[string]bool{}, linkIndexes: map[string]int{}, slash32VIPs: map[string]netip.Addr{},
		unreachableReasons: map[string]string{}, unreachableStates: map[string]unreachableState{},
	}
	var all []netip.Addr
	for _, g := range vips {
		for _, text := range g.Addresses {
			p, _ := config.ParseVIP(text) // The configuration has been validated.
			all = append(all, p.Addr())
			if !p.Addr().Is4() {
				continue
			}
			k.hasIPv4VIPs[g.Interface] = true
			if p.IsSingleIP() {
				k.slash32VIPs[g.Interface] = p.Addr()
			}
		}
	}
	var err error
	k.addresses, err = addr.New(addr.Config{
		StateFile: paths.Addresses, InterfacesFile: paths.Interfaces, VIPs: all, Log: log.With("component", "addr"),
	})
	if err != nil {
		return nil, err
	}
	k.recheckTimer = time.AfterFunc(unreachableRecheckInterval, k.addresses.Recheck)
	k.recheckTimer.Stop()
	return k, nil
}

// prepareInterfaces makes sure that the interfaces with IPv4 VIPs keep their routes when those VIPs are removed.
// The kernel would drop the routes of an interface that loses its last IPv4 address.
func (k *kernel) prepareInterfaces() {
	for name := range k.hasIPv4VIPs {
		if err := k.addresses.PrepareInterface(name); err != nil {
			k.log.Debug("interface not prepared for VIPs", "iface", name, "err", err)
		}
	}
}

func (k *kernel) Apply(desired []speaker.Address, lifetime time.Duration) error {
	list := make([]addr.Address, len(desired))
	for i, a := range desired {
		list[i] = addr.Address{IP: a.IP, Bits: a.Bits, Interface: a.Interface, Lifetime: lifetime}
	}
	k.updateMarker(lifetime)
	if err := k.addresses.Apply(list); err != nil {
		return fmt.Errorf("apply addresses: %w", err)
	}
	return nil
}

func (k *kernel) Remove(ips []netip.Addr) error {
	if err := k.addresses.Remove(ips); err != nil {
		return fmt.Errorf("remove addresses: %w", err)
	}
	return nil
}

// updateMarker only logs a failure, because the addresses must be added regardless.
func (k *kernel) updateMarker(lifetime time.Duration) {
	wantMarker := lifetime >= k.longLifetime
	if wantMarker == k.markerExists {
		return
	}
	var err error
	if wantMarker {
		err = os.WriteFile(k.keepVIPsMarkerFile, nil, 0o640)
	} else {
		err = statefile.Remove(k.keepVIPsMarkerFile)
	}
	if err != nil {
		k.log.Warn("a cleanup after a crash may do the wrong thing", "file", k.keepVIPsMarkerFile, "err", err)
		return
	}
	k.markerExists = wantMarker
}

func (k *kernel) Held() ([]speaker.Address, error) {
	held, err := k.addresses.Held()
	if err != nil {
		return nil, fmt.Errorf("read addresses: %w", err)
	}
	list := make([]speaker.Address, len(held))
	for i, a := range held {
		list[i] = speaker.Address{IP: a.IP, Bits: a.Bits, Interface: a.Interface}
	}
	return list, nil
}

func (k *kernel) Link(name string) (speaker.Link, error) {
	l, err := k.addresses.Link(name)
	if err != nil {
		return speaker.Link{}, fmt.Errorf("read interface: %w", err)
	}
	// A bridge, a bond or a VLAN may appear after this process has started, and its manager may create it anew.
	if k.linkIndexes[name] != l.Index {
		k.linkIndexes[name] = l.Index
		k.applySysctls([]string{name})
	}
	link := speaker.Link{Up: l.Up, HardwareAddr: l.HardwareAddr}
	if link.OtherPorts, err = arp.OtherPorts(name); err != nil {
		k.log.Debug("the other hosts may take a second port of this host for another machine", "err", err)
	}
	isBare, err := k.addresses.IsBare(name)
	if err != nil {
		k.log.Debug("it is not known whether the interface has its own address", "iface", name, "err", err)
	}
	switch {
	case !link.Up:
	case isBare:
		link.BareReason = k.afterGracePeriod(name, fmt.Sprintf("%[1]s has lost its own address, and gets no VIP until that is back; "+
			"if %[1]s is meant to have only VIPs, run 'rm %s && systemctl restart headgate-vip'", name, k.interfacesFile))
	default:
		link.UnreachableReason = k.afterGracePeriod(name, k.unreachableReason(name))
	}
	return link, nil
}

// unreachableRecheckInterval is how often an unreachable interface is polled, because no event reports that it has received a route.
const unreachableRecheckInterval = time.Second

// A /32 VIP is unreachable if the host has no address of its own in the VIP's subnet, because the kernel then has no route for the
// responses.
func (k *kernel) unreachableReason(name string) string {
	vip, hasSlash32 := k.slash32VIPs[name]
	if !hasSlash32 {
		return ""
	}
	why, err := k.addresses.UnreachableReason(name, vip)
	if err != nil {
		k.log.Debug("it is not known whether VIPs can answer", "iface", name, "err", err)
	}
	if why != "" {
		why += fmt.Sprintf(": give it an address of that network, or write the VIP with the length of its prefix, such as %s/24", vip)
	}
	return why
}

// afterGracePeriod hides a fault for its first 2 s, so that a reconfiguration of the interface causes no failover.
func (k *kernel) afterGracePeriod(name, why string) string {
	isUnreachable := why != ""
	if isUnreachable {
		k.recheckTimer.Reset(unreachableRecheckInterval)
	}
	state := k.unreachableStates[name].next(isUnreachable, time.Now())
	k.unreachableStates[name] = state
	if state.inGracePeriod {
		why = ""
	}
	if why == k.unreachableReasons[name] {
		return why
	}
	k.unreachableReasons[name] = why
	if why == "" {
		k.log.Info("VIPs can answer from an interface again", "iface", name)
	} else {
		k.log.Warn("VIPs cannot answer from an interface", "iface", name, "why", why)
	}
	return why
}

// Cleanup removes the VIPs after the VIP process has died, and returns a description of what it did. systemd runs it as ExecStopPost. It
// first keeps the open connections. If no other host could take over, it leaves the VIPs in place, until they expire
// or the next process adopts them.
func Cleanup(c config.Config, log *slog.Logger) (string, error) {
	paths := vipclient.PathsOf(c)
	lock, err := lockRuntimeDir(paths)
	if errors.Is(err, fs.ErrNotExist) {
		return "nothing to clean up: no VIP process has run here", nil
	}
	if err != nil {
		return "", err
	}
	defer func() { _ = lock.Close() }() // nothing was written
	if _, err := os.Stat(paths.KeepVIPsMarker); err == nil {
		return "the addresses stay: no other host could take them; they expire within a minute unless the next start adopts them", nil
	}
	if err := drainAfterCrash(c, log); err != nil {
		log.Warn("connections that are under way are cut", "err", err)
	}
	if err := addr.Cleanup(paths.Addresses); err != nil {
		return "", fmt.Errorf("clean up: %w", err)
	}
	return "the addresses of the VIPs are removed", nil
}
