package addr_test

import (
	"errors"
	"log/slog"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"headgate/internal/realtime"
	"headgate/test/kit/netns"
	"headgate/vip/addr"
)

const (
	iface       = "eth0"
	waitTimeout = 10 * time.Second
)

var (
	vip4  = netip.MustParseAddr("192.0.2.10")
	vip6  = netip.MustParseAddr("2001:db8::10")
	host4 = netip.MustParsePrefix("192.0.2.2/24")
	host6 = netip.MustParsePrefix("2001:db8::2/64")
)

// host is a network namespace with one interface, and an addr.Set that manages virtual IP addresses (VIPs) on it. The Set records the
// addresses that it adds in a state file. All other addresses are "foreign" to it.
type host struct {
	*netns.Namespace
	t         *testing.T
	stateFile string
	set       *addr.Set
}

func newHost(t *testing.T, addresses ...netip.Prefix) *host {
	t.Helper()
	n := netns.New(t)
	netns.Veth(t, netns.End{Namespace: n, Interface: iface}, netns.End{Namespace: netns.New(t), Interface: iface})
	for _, a := range addresses {
		n.AddAddress(t, iface, a)
	}
	h := &host{Namespace: n, t: t, stateFile: filepath.Join(t.TempDir(), "vip.json")}
	h.set = h.openSet()
	return h
}

// openSet creates another Set with the same state file, as a restarted process would.
func (h *host) openSet() *addr.Set {
	h.t.Helper()
	var set *addr.Set
	err := h.Do(func() (err error) {
		set, err = addr.New(addr.Config{StateFile: h.stateFile, Log: slog.New(slog.DiscardHandler)})
		return err
	})
	if err != nil {
		h.t.Fatal(err)
	}
	h.t.Cleanup(set.Close)
	return set
}

func (h *host) apply(desired ...addr.Address) {
	h.t.Helper()
	if err := h.set.Apply(desired); err != nil {
		h.t.Fatal(err)
	}
}

// wantAddresses checks that the interface has exactly the given addresses, ignoring link-local addresses.
func (h *host) wantAddresses(iface string, prefixes ...string) {
	h.t.Helper()
	var have []string
	for _, p := range h.Addresses(h.t, iface) {
		have = append(have, p.String())
	}
	slices.Sort(have)
	slices.Sort(prefixes)
	if !slices.Equal(have, prefixes) {
		h.t.Fatalf("%s has %q, want %q", iface, have, prefixes)
	}
}

func (h *host) kernelAddress(ip netip.Addr) netlink.Addr {
	h.t.Helper()
	list, err := h.Netlink().AddrList(h.Link(h.t, iface), netlink.FAMILY_ALL)
	if err != nil {
		h.t.Fatal(err)
	}
	for _, a := range list {
		if known, _ := netip.AddrFromSlice(a.IP); known.Unmap() == ip {
			return a
		}
	}
	h.t.Fatalf("%s has no %s", iface, ip)
	return netlink.Addr{}
}

func (h *host) stateFileContains(ip netip.Addr) bool {
	text, _ := os.ReadFile(h.stateFile)
	return strings.Contains(string(text), `"`+ip.String()+`"`)
}

func onEth0(ip netip.Addr) addr.Address { return addr.Address{IP: ip, Interface: iface} }

func TestString(t *testing.T) {
	a := onEth0(vip4)
	if got := a.String(); got != "192.0.2.10/32 on eth0" {
		t.Error(got)
	}
	a.Bits = 24
	if got := a.String(); got != "192.0.2.10/24 on eth0" {
		t.Error(got)
	}
}

func TestApplyAddsRefreshesAndRemoves(t *testing.T) {
	h := newHost(t, host4, host6)
	vips := []addr.Address{onEth0(vip4), onEth0(vip6)}
	vips[0].Lifetime, vips[1].Lifetime = time.Minute, time.Minute
	h.apply(vips...)
	h.wantAddresses(iface, "192.0.2.2/24", "192.0.2.10/32", "2001:db8::2/64", "2001:db8::10/128")
	for _, ip := range []netip.Addr{vip4, vip6} {
		a := h.kernelAddress(ip)
		if a.Flags&unix.IFA_F_NOPREFIXROUTE == 0 {
			t.Errorf("%s has no flag noprefixroute: %#x", ip, a.Flags)
		}
		if a.ValidLft < 50 || a.ValidLft > 60 {
			t.Errorf("%s is valid for %d s, want 60", ip, a.ValidLft)
		}
	}
	// An IPv6 VIP skips duplicate address detection, so that it works at once. It is also marked as deprecated (preferred for 0 s), so that
	// the host does not use it as a source address.
	ipv6 := h.kernelAddress(vip6)
	if ipv6.Flags&unix.IFA_F_NODAD == 0 || ipv6.Flags&unix.IFA_F_TENTATIVE != 0 {
		t.Errorf("%s: flags %#x; want nodad and not tentative", vip6, ipv6.Flags)
	}
	if ipv6.PreferedLft != 0 {
		t.Errorf("%s is preferred for %d s, want it deprecated", vip6, ipv6.PreferedLft)
	}
	// Refresh both addresses with other lifetimes. 0 means that an address never expires.
	vips[0].Lifetime, vips[1].Lifetime = time.Hour, 0
	h.apply(vips...)
	if got := h.kernelAddress(vip4).ValidLft; got < 3500 {
		t.Errorf("a refreshed address is valid for %d s, want 3600", got)
	}
	const forever = 1<<32 - 1 // the kernel's value for an infinite lifetime
	if got := uint32(h.kernelAddress(vip6).ValidLft); got != forever {
		t.Errorf("an address without lifetime is valid for %d s, want for ever", got)
	}
	h.apply(vips[1])
	h.wantAddresses(iface, "192.0.2.2/24", "2001:db8::2/64", "2001:db8::10/128")
	if h.stateFileContains(vip4) || !h.stateFileContains(vip6) {
		t.Error("the state file should list only the remaining IPv6 VIP")
	}
	h.apply()
	h.wantAddresses(iface, "192.0.2.2/24", "2001:db8::2/64")
}

func TestRemoveKeepsOtherAddresses(t *testing.T) {
	h := newHost(t, host4, host6)
	h.apply(onEth0(vip4), onEth0(vip4.Next()), onEth0(vip6))
	if err := h.set.Remove([]netip.Addr{vip4, vip6, host4.Addr()}); err != nil {
		t.Fatal(err)
	}
	h.wantAddresses(iface, "192.0.2.2/24", "192.0.2.11/32", "2001:db8::2/64")
	if h.stateFileContains(vip4) || !h.stateFileContains(vip4.Next()) {
		t.Error("the state file does not list exactly the remaining address")
	}
}

func TestAddKeepsOtherAddresses(t *testing.T) {
	h := newHost(t, host4, host6)
	add := func(addresses ...addr.Address) error { return h.set.Add(addresses) }
	next4, next6 := onEth0(vip4.Next()), onEth0(vip6.Next())
	next4.Lifetime, next6.Lifetime = time.Minute, time.Minute
	h.apply(onEth0(vip4), onEth0(vip6))
	for range 2 { // adds, then refreshes
		if err := add(next4, next6); err != nil {
			t.Fatal(err)
		}
		h.wantAddresses(iface, "192.0.2.2/24", "192.0.2.10/32", "192.0.2.11/32", "2001:db8::2/64", "2001:db8::10/128", "2001:db8::11/128")
		for _, a := range []addr.Address{next4, next6} {
			if got := time.Duration(h.kernelAddress(a.IP).ValidLft) * time.Second; got > a.Lifetime || got < a.Lifetime-10*time.Second {
				t.Errorf("%s is valid for %s, want %s", a.IP, got, a.Lifetime)
			}
			if !h.stateFileContains(a.IP) {
				t.Errorf("the state file does not name %s", a.IP)
			}
		}
		next4.Lifetime, next6.Lifetime = time.Hour, time.Hour
	}
	// Add must refuse addresses that the Set has not added itself: one that is added by hand here, and the host's own.
	foreign := onEth0(netip.MustParseAddr("192.0.2.12"))
	h.AddAddress(t, iface, netip.PrefixFrom(foreign.IP, 32))
	if err := add(foreign, onEth0(host6.Addr())); !errors.Is(err, addr.ErrForeign) || !strings.Contains(err.Error(), "dev eth0") {
		t.Errorf("got %v, want ErrForeign", err)
	}
	if h.stateFileContains(foreign.IP) || h.stateFileContains(host6.Addr()) {
		t.Error("the state file lists a foreign address")
	}
	if err := add(addr.Address{IP: vip4, Interface: "eth7"}); !errors.Is(err, addr.ErrNoLink) {
		t.Errorf("got %v, want ErrNoLink", err)
	}
	// Add may change a prefix length. Afterwards, Apply must remove everything that Add has added, but not the foreign address.
	wider := next6
	wider.Bits = 64
	if err := add(wider); err != nil {
		t.Error(err)
	}
	h.apply()
	h.wantAddresses(iface, "192.0.2.2/24", "192.0.2.12/32", "2001:db8::2/64")
}

func TestAnAddressExpiresUnlessItIsRefreshed(t *testing.T) {
	h := newHost(t)
	shortLived := []addr.Address{onEth0(vip4), onEth0(vip6)}
	shortLived[0].Lifetime, shortLived[1].Lifetime = time.Second, 500*time.Millisecond
	h.apply(shortLived...)
	held, err := h.set.Held()
	if err != nil {
		t.Fatal(err)
	}
	for _, a := range held { // on a busy machine, the addresses may have expired already
		if a.Lifetime <= 0 || a.Lifetime > time.Second {
			t.Errorf("%s lives for %s, want at most 1 s", a, a.Lifetime)
		}
	}
	netns.Eventually(t, waitTimeout, "both addresses expire", func() bool { return len(h.Addresses(t, iface)) == 0 })
}

func TestApplyChangesPrefixLength(t *testing.T) {
	h := newHost(t)
	for _, step := range []struct {
		bits4, bits6 int
		want4, want6 string
	}{
		{24, 96, "192.0.2.10/24", "2001:db8::10/96"},
		{32, 128, "192.0.2.10/32", "2001:db8::10/128"},
		{0, 0, "192.0.2.10/32", "2001:db8::10/128"}, // 0 selects the default prefix length
		{16, 64, "192.0.2.10/16", "2001:db8::10/64"},
	} {
		ipv4, ipv6 := onEth0(vip4), onEth0(vip6)
		ipv4.Bits, ipv6.Bits = step.bits4, step.bits6
		h.apply(ipv4, ipv6)
		h.wantAddresses(iface, step.want4, step.want6)
	}
	h.apply()
	routes, err := h.Netlink().RouteList(h.Link(t, iface), netlink.FAMILY_V4)
	if err != nil || len(routes) != 0 {
		t.Errorf("the VIP left the routes %v (%v)", routes, err)
	}
}

// If a VIP is added before the host's own address in the same subnet, the VIP is the primary address. Without the sysctl
// promote_secondaries, removing the VIP would remove the host's address too.
func TestRemovingAVIPKeepsOtherAddressesOfItsSubnet(t *testing.T) {
	h := newHost(t)
	var settings []addr.Sysctl
	err := h.Do(func() (err error) {
		settings, err = addr.EnsureSysctls(iface)
		return err
	})
	if err != nil {
		t.Fatal(err, settings)
	}
	a := onEth0(vip4)
	a.Bits = 24
	h.apply(a)
	h.AddAddress(t, iface, host4)
	h.apply()
	h.wantAddresses(iface, "192.0.2.2/24")
}

func TestRestartedProcessAdoptsVIPsAndRemovesStaleOnes(t *testing.T) {
	h := newHost(t, host4)
	h.apply(onEth0(vip4), onEth0(vip6))
	h.set.Close() // leaves the addresses behind, like kill -9
	h.set = h.openSet()
	held, err := h.set.Held()
	if err != nil || len(held) != 2 {
		t.Fatalf("a new process holds %v (%v), want both VIPs", held, err)
	}
	for _, a := range held {
		if a.Interface != iface || a.Lifetime != 0 || a.Bits != a.IP.BitLen() {
			t.Errorf("held %+v", a)
		}
	}
	h.apply(onEth0(vip6))
	h.wantAddresses(iface, "192.0.2.2/24", "2001:db8::10/128")
}

func TestForeignAddressIsNeverRemoved(t *testing.T) {
	h := newHost(t, host4)
	foreign := netip.PrefixFrom(vip4, 32)
	h.AddAddress(t, iface, foreign)
	// vip4 exists already, so Apply must report it, but still add vip6. Neither Apply nor Cleanup may remove the foreign address.
	err := h.set.Apply([]addr.Address{onEth0(vip4), onEth0(vip6)})
	if !errors.Is(err, addr.ErrForeign) || !strings.Contains(err.Error(), "ip addr del 192.0.2.10/32 dev eth0") {
		t.Errorf("got %v, want ErrForeign with the command", err)
	}
	h.wantAddresses(iface, "192.0.2.2/24", "192.0.2.10/32", "2001:db8::10/128")
	h.apply()
	if err := h.Do(func() error { return addr.Cleanup(h.stateFile) }); err != nil {
		t.Error(err)
	}
	h.wantAddresses(iface, "192.0.2.2/24", "192.0.2.10/32")
	// Once the foreign address is gone, the Set can add the same IP itself.
	h.RemoveAddress(t, iface, foreign)
	h.apply(onEth0(vip4))
	h.wantAddresses(iface, "192.0.2.2/24", "192.0.2.10/32")
}

// The test disables IPv6, so that adding the address fails after the state file has been written. A crash between the two steps has
// the same result, and the next process must cope with an entry whose address does not exist.
func TestTheStateFileIsWrittenBeforeAnAddress(t *testing.T) {
	h := newHost(t)
	h.Sysctl(t, "net/ipv6/conf/"+iface+"/disable_ipv6", "1")
	err := h.set.Apply([]addr.Address{onEth0(vip6)})
	if err == nil || !strings.Contains(err.Error(), "sysctl -w net.ipv6.conf.eth0.disable_ipv6=0") {
		t.Errorf("got %v, want the command that turns IPv6 on", err)
	}
	if !h.stateFileContains(vip6) {
		t.Error("the address was tried before the state file named it")
	}
	h.set.Close()
	h.set = h.openSet()
	if held, err := h.set.Held(); err != nil || len(held) != 0 {
		t.Errorf("holds %v (%v), want nothing", held, err)
	}
	h.Sysctl(t, "net/ipv6/conf/"+iface+"/disable_ipv6", "0")
	h.apply(onEth0(vip6))
	h.wantAddresses(iface, "2001:db8::10/128")
}

func TestNothingIsAddedWhileTheStateFileIsUnwritable(t *testing.T) {
	h := newHost(t)
	existingVIP := onEth0(vip4)
	existingVIP.Lifetime = time.Minute
	h.apply(existingVIP)
	// Make the state file unwritable by moving its folder away. Apply must still refresh vip4, but must not add vip6.
	folder := filepath.Dir(h.stateFile)
	if err := os.Rename(folder, folder+".away"); err != nil {
		t.Fatal(err)
	}
	existingVIP.Lifetime = time.Hour
	err := h.set.Apply([]addr.Address{existingVIP, onEth0(vip6)})
	if err == nil || !strings.Contains(err.Error(), "state file") {
		t.Errorf("got %v, want an error about the state file", err)
	}
	h.wantAddresses(iface, "192.0.2.10/32")
	if got := h.kernelAddress(vip4).ValidLft; got < 3500 {
		t.Errorf("the address was not refreshed: %d s", got)
	}
	// Addresses are still removed, but Apply reports that it could not update the file.
	if err := h.set.Apply(nil); err == nil {
		t.Error("no error although the state file could not be written")
	}
	h.wantAddresses(iface)
	if err := os.Rename(folder+".away", folder); err != nil {
		t.Fatal(err)
	}
	h.apply(onEth0(vip6))
	h.wantAddresses(iface, "2001:db8::10/128")
}

func TestABrokenStateFileIsMovedAside(t *testing.T) {
	for _, text := range []string{
		"",
		"{",            // truncated
		`{"schema":2}`, // an unknown schema version
		`{"schema":1,"addresses":[{"interface":"eth0","index":2,"ip":"192.0.2.10","bits":99}]}`, // an invalid prefix length
	} {
		h := newHost(t)
		if err := os.WriteFile(h.stateFile, []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
		if err := h.Do(func() error { return addr.Cleanup(h.stateFile) }); err == nil || !strings.Contains(err.Error(), h.stateFile) {
			t.Errorf("%q: cleanup gave %v, want an error that names the file", text, err)
		}
		// Cleanup only reports the file. A new Set renames it to NAME.refused, and starts without it.
		h.set = h.openSet()
		h.apply(onEth0(vip4))
		h.wantAddresses(iface, "192.0.2.10/32")
		if moved, err := os.ReadFile(h.stateFile + ".refused"); err != nil || string(moved) != text {
			t.Errorf("the broken file was not kept: %q, %v", moved, err)
		}
	}
}

func TestCleanupRemovesAllAndTheFile(t *testing.T) {
	h := newHost(t, host4)
	h.apply(onEth0(vip4), onEth0(vip6))
	h.set.Close()
	for range 2 { // the second call has nothing to remove, and must succeed too
		if err := h.Do(func() error { return addr.Cleanup(h.stateFile) }); err != nil {
			t.Fatal(err)
		}
		h.wantAddresses(iface, "192.0.2.2/24")
		if _, err := os.Stat(h.stateFile); !errors.Is(err, os.ErrNotExist) {
			t.Errorf("the state file is still there: %v", err)
		}
	}
}

func TestInvalidAddressesAreRejected(t *testing.T) {
	h := newHost(t)
	// Each key is a part of the expected error. The valid address in the same call must still be applied.
	for want, a := range map[string]addr.Address{
		"has no IP":         {Interface: iface},
		"unicast":           {IP: netip.MustParseAddr("224.0.0.18"), Interface: iface},
		"other hosts":       {IP: netip.MustParseAddr("::1"), Interface: iface},
		"without %eth0":     {IP: netip.MustParseAddr("fe80::1%eth0"), Interface: iface},
		"prefix length 33":  {IP: vip4, Bits: 33, Interface: iface},
		"prefix length -1":  {IP: vip6, Bits: -1, Interface: iface},
		"lifetime -1s":      {IP: vip6, Lifetime: -time.Second, Interface: iface},
		"no such interface": {IP: vip4, Interface: "eth7"},
	} {
		err := h.set.Apply([]addr.Address{a, onEth0(vip6)})
		if err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%+v: got %v, want %q in it", a, err, want)
		}
		h.wantAddresses(iface, "2001:db8::10/128")
	}
	twice := onEth0(vip6)
	twice.Bits = 64
	if err := h.set.Apply([]addr.Address{onEth0(vip6), twice}); err == nil || !strings.Contains(err.Error(), "requested twice") {
		t.Errorf("got %v for one address with two prefixes", err)
	}
	h.wantAddresses(iface, "2001:db8::10/128")
	mapped := onEth0(netip.AddrFrom16(vip4.As16())) // ::ffff:192.0.2.10 must count as IPv4
	h.apply(mapped)
	h.wantAddresses(iface, "192.0.2.10/32")
}

// The desired set grows to 1,000 addresses in steps of 25. Apply must send each address to the kernel only once, instead of refreshing
// all earlier addresses at each step. It must also yield the CPU regularly.
func TestAThousandAddresses(t *testing.T) {
	const count, step = 1000, 25
	h := newHost(t)
	var yields atomic.Int64
	t.Cleanup(realtime.OnYield(func() { yields.Add(1) }))
	countAdditions := h.watchAdditions()
	var all []addr.Address
	for i := range count {
		a := onEth0(netip.AddrFrom4([4]byte{198, 51, byte(i >> 8), byte(i)})) // 198.51.0.0 + i
		a.Lifetime = time.Hour
		all = append(all, a)
		if len(all)%step == 0 {
			h.apply(all...)
		}
	}
	if got := len(h.Addresses(t, iface)); got != count {
		t.Errorf("the kernel has %d addresses, want %d", got, count)
	}
	if got := countAdditions(); got != count {
		t.Errorf("the kernel was given an address %d times, want %d", got, count)
	}
	if yields.Load() < count/step {
		t.Errorf("yielded %d times, want %d", yields.Load(), count/step)
	}
	// Removing all addresses must yield too, at least once for every 100 addresses.
	yields.Store(0)
	h.apply()
	if yields.Load() < count/100 || len(h.Addresses(t, iface)) != 0 {
		t.Errorf("yielded %d times while removing %d addresses; %d are left", yields.Load(), count, len(h.Addresses(t, iface)))
	}
}

// watchAdditions subscribes to address events. The returned function counts how often a VIP has been added or refreshed since then.
func (h *host) watchAdditions() (count func() int) {
	h.t.Helper()
	updates, done := make(chan netlink.AddrUpdate), make(chan struct{})
	if err := h.Do(func() error {
		return netlink.AddrSubscribeWithOptions(updates, done,
			netlink.AddrSubscribeOptions{ReceiveBufferSize: 8 << 20, ReceiveBufferForceSize: true})
	}); err != nil {
		h.t.Fatal(err)
	}
	marker := netip.MustParsePrefix("192.0.2.77/32")
	return func() int {
		h.t.Helper()
		defer func() {
			close(done)
			for range updates { // drain the channel until the subscription closes it
			}
		}()
		h.AddAddress(h.t, iface, marker) // events arrive in order, so the marker's event ends the count
		defer h.RemoveAddress(h.t, iface, marker)
		additions := 0
		for {
			u := <-updates
			if u.LinkAddress.IP.Equal(marker.Addr().AsSlice()) {
				return additions
			}
			if u.NewAddr && !u.LinkAddress.IP.IsLinkLocalUnicast() {
				additions++
			}
		}
	}
}

// The kernel acknowledges a new IPv6 address before it accepts packets for it. Apply must wait for the local route, because its caller
// announces the address right away.
//
// In the second pass, the loopback interface already has the addresses, as it does while connections drain after a VIP has moved. Each
// address then already has a local route through lo. Apply must still wait for the route through eth0. Until that route exists, eth0
// receives no neighbor solicitations for the address.
func TestApplyWaitsUntilIPv6AddressesAreReachable(t *testing.T) {
	h := newHost(t, host4, host6)
	const rounds, count = 20, 50
	var desired []addr.Address
	for i := range count {
		ip := netip.AddrFrom16([16]byte{0: 0x20, 1: 0x01, 2: 0x0d, 3: 0xb8, 14: 1, 15: byte(i)}) // 2001:db8::100 + i
		desired = append(desired, addr.Address{IP: ip, Interface: iface, Lifetime: time.Minute})
	}
	for _, alsoOnLoopback := range []bool{false, true} {
		if alsoOnLoopback {
			for _, a := range desired {
				h.AddAddress(t, "lo", netip.PrefixFrom(a.IP, a.IP.BitLen()))
			}
		}
		late := 0
		for range rounds {
			h.apply(desired...)
			// Start with the address that was added last, because it has had the least time to become ready.
			for _, a := range slices.Backward(desired) {
				routes, err := h.Netlink().RouteGetWithOptions(a.IP.AsSlice(), &netlink.RouteGetOptions{Oif: iface})
				if err != nil || routes[0].Type != unix.RTN_LOCAL {
					late++
				}
			}
			h.apply()
		}
		if late > 0 {
			t.Errorf("also on loopback %t: %d of %d addresses were not there when Apply returned", alsoOnLoopback, late, rounds*count)
		}
	}
}
