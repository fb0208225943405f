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
	"headgate/vip/speaker"
)

// kernel implements speaker.Kernel with vip/addr. It also keeps a file that tells Cleanup to leave the addresses while no other host could
// take them.
type kernel struct {
	addresses *addr.Set
	keep      string
	lasting   time.Duration
	log       *slog.Logger
	kept      bool
	ipv4      map[string]bool       // interfaces with VIPs of IPv4
	bare      map[string]netip.Addr // interface → an IPv4 VIP on it that has no prefix
	mute      map[string]string     // by interface in bare: the reason that was logged last
	silence   map[string]silence    // by interface in bare
	recheck   *time.Timer           // checks the mute interfaces again
}

func newKernel(addresses *addr.Set, keep string, vips []config.VIPGroup, log *slog.Logger) *kernel {
	k := &kernel{
		addresses: addresses, keep: keep, lasting: lasting, log: log,
		ipv4: map[string]bool{}, bare: map[string]netip.Addr{}, mute: map[string]string{}, silence: map[string]silence{}, recheck: time.AfterFunc(recheck, addresses.Recheck),
	}
	k.recheck.Stop()
	for _, g := range vips {
		for _, text := range g.Addresses {
			p, err := config.ParseVIP(text)
			if err != nil || p.Addr().Is6() {
				continue // validated before
			}
			k.ipv4[g.Interface] = true
			if p.IsSingleIP() {
				k.bare[g.Interface] = p.Addr()
			}
		}
	}
	return k
}

// hold prepares the interfaces for VIPs of IPv4.
func (k *kernel) hold() {
	for name := range k.ipv4 {
		if err := k.addresses.Hold(name); err != nil {
			k.log.Debug("interface not prepared for VIPs", "iface", name, "err", err)
		}
	}
}

// Apply implements speaker.Kernel.
func (k *kernel) Apply(desired []speaker.Address, lifetime time.Duration) error {
	list := make([]addr.Address, len(desired))
	for i, a := range desired {
		list[i] = addr.Address{IP: a.IP, Bits: a.Bits, Interface: a.Interface, Lifetime: lifetime}
	}
	k.mark(lifetime)
	if err := k.addresses.Apply(list); err != nil {
		return fmt.Errorf("apply addresses: %w", err)
	}
	return nil
}

// mark creates the file while the addresses have the long lifetime, and removes it otherwise. A failure must not keep an address from being
// added.
func (k *kernel) mark(lifetime time.Duration) {
	keep := lifetime >= k.lasting
	if keep == k.kept {
		return
	}
	var err error
	if keep {
		err = os.WriteFile(k.keep, nil, 0o640) //nolint:gosec // it says nothing
	} else {
		err = statefile.Remove(k.keep)
	}
	if err != nil {
		k.log.Warn("a cleanup after a crash may do the wrong thing", "file", k.keep, "err", err)
		return
	}
	k.kept = keep
}

// Held implements speaker.Kernel.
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

// Link implements speaker.Kernel.
func (k *kernel) Link(name string) (speaker.Link, error) {
	l, err := k.addresses.Link(name)
	if err != nil {
		return speaker.Link{}, fmt.Errorf("read interface: %w", err)
	}
	link := speaker.Link{Up: l.Up, HardwareAddr: l.HardwareAddr}
	if vip, bare := k.bare[name]; bare && link.Up {
		link.Mute = k.muted(name, vip)
	}
	return link, nil
}

// recheck is the time until a mute interface is checked again. No kernel event reports that it got an address.
const recheck = time.Second

// muted says why clients of the IPv4 VIPs on an interface would get no answer from this host, and how to help it; "" when they would.
func (k *kernel) muted(name string, vip netip.Addr) string {
	why, err := k.addresses.Mute(name, vip)
	if err != nil {
		k.log.Debug("it is not known whether VIPs can answer", "iface", name, "err", err)
	}
	if why != "" {
		why += fmt.Sprintf(": give it an address of that network, or write the VIP with the length of its prefix, such as %s/24", vip)
		k.recheck.Reset(recheck)
	}
	now := k.silence[name].next(why != "", time.Now())
	k.silence[name] = now
	if now.passing {
		why = ""
	}
	if why == k.mute[name] {
		return why
	}
	k.mute[name] = why
	if why == "" {
		k.log.Info("IPv4 VIPs can answer from an interface again", "iface", name)
	} else {
		k.log.Warn("IPv4 VIPs cannot answer from an interface", "iface", name, "why", why)
	}
	return why
}

// Cleanup removes the VIPs after the VIP process died, for ExecStopPost, and says what it did. The proxy can still finish the requests in
// progress. If no other host could take the VIPs, they stay until the next start adopts them, or they expire.
func Cleanup(c config.Config, log *slog.Logger) (string, error) {
	p := vipclient.PathsOf(c)
	lock, err := claim(p)
	if errors.Is(err, fs.ErrNotExist) {
		return "nothing to clean up: no VIP process has run here", nil
	}
	if err != nil {
		return "", err
	}
	defer func() { _ = lock.Close() }() // nothing was written
	if _, err := os.Stat(p.Keep); err == nil {
		return "the addresses stay: no other host could take them; they expire within a minute unless the next start adopts them", nil
	}
	if err := keepCrashed(c, log); err != nil {
		log.Warn("connections that are under way are cut", "err", err)
	}
	if err := addr.Cleanup(p.Addresses); err != nil {
		return "", fmt.Errorf("clean up: %w", err)
	}
	return "the addresses of the VIPs are off", nil
}
