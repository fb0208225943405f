package addr_test

import (
	"context"
	"log/slog"
	"net/netip"
	"os"
	"path/filepath"
	"sync"
	"testing"
	"time"

	"github.com/vishvananda/netlink"

	"headgate/vip/addr"
)

// restart replaces the Set with a running one that keeps a history of the interfaces. stop writes that history.
func (h *host) restart() (stop func()) {
	h.t.Helper()
	err := h.Do(func() (err error) {
		h.set, err = addr.New(addr.Config{
			StateFile: h.stateFile, InterfacesFile: h.interfacesFile(), VIPs: []netip.Addr{vip4}, Log: slog.New(slog.DiscardHandler),
		})
		return err
	})
	if err != nil {
		h.t.Fatal(err)
	}
	set := h.set
	ctx, cancel := context.WithCancel(h.t.Context())
	var running sync.WaitGroup
	running.Go(func() { _ = set.Run(ctx) })
	stop = sync.OnceFunc(func() {
		cancel()
		running.Wait()
		set.Close()
	})
	h.t.Cleanup(stop)
	return stop
}

func (h *host) interfacesFile() string {
	return filepath.Join(filepath.Dir(h.stateFile), "interfaces.json")
}

// offerAddresses gives the Set every chance to add the placeholder and a VIP with a prefix length, and then counts the IPv4 addresses.
func (h *host) offerAddresses() int {
	h.t.Helper()
	if err := h.set.PrepareInterface(iface); err != nil {
		h.t.Fatal(err)
	}
	h.apply(addr.Address{IP: vip4, Bits: 24, Interface: iface})
	list, err := h.Netlink().AddrList(h.Link(h.t, iface), netlink.FAMILY_V4)
	if err != nil {
		h.t.Fatal(err)
	}
	return len(list)
}

func (h *host) run(script string) {
	h.t.Helper()
	if out, err := h.Shell(script); err != nil {
		h.t.Fatal(err, out)
	}
}

// awaitBare looks at the interface only when Changes signals, as the VIP process does.
func (h *host) awaitBare(want bool) {
	h.t.Helper()
	for got := !want; got != want; {
		select {
		case <-h.set.Changes():
		case <-time.After(waitTimeout):
			h.t.Fatalf("no change has signalled that bare is %t", want)
		}
		var err error
		if got, err = h.set.IsBare(iface); err != nil {
			h.t.Fatal(err)
		}
	}
}

func TestABareInterfaceGetsNoAddress(t *testing.T) {
	for _, own := range []netip.Prefix{host4, netip.PrefixFrom(host4.Addr(), 32), host6} {
		t.Run(own.String(), func(t *testing.T) {
			h := newHost(t, own)
			stop := h.restart()
			served := h.offerAddresses()
			h.run("ip address flush eth0 scope global")
			h.awaitBare(true)
			if count := h.offerAddresses(); count > 0 {
				t.Errorf("the bare interface has %d addresses", count)
			}

			stop()
			h.restart() // as at a boot at which the host's address comes late
			if count := h.offerAddresses(); count > 0 {
				t.Errorf("after a restart, the bare interface has %d addresses", count)
			}
			<-h.set.Changes() // signalled when the interface was found bare
			h.AddAddress(t, iface, own)
			h.awaitBare(false)
			if count := h.offerAddresses(); count != served {
				t.Errorf("with its own address, the interface has %d addresses, want %d", count, served)
			}
		})
	}
}

func TestAnInterfaceWithOnlyVIPsIsNotBare(t *testing.T) {
	for name, address := range map[string]string{
		"the VIP of keepalived":           "192.0.2.10/24",
		"a link-local address":            "169.254.7.7/16",
		"an address from the kernel's RA": "2001:db8::7/64 valid_lft 60 preferred_lft 60",
		"an address before the reset":     "192.0.2.2/24",
	} {
		t.Run(name, func(t *testing.T) {
			h := newHost(t)
			h.run("ip address add dev eth0 " + address)
			stop := h.restart()
			if bare, err := h.set.IsBare(iface); bare || err != nil {
				t.Fatalf("bare is %t: %v", bare, err)
			}
			stop()
			h.run("ip address flush eth0")
			if address == host4.String() {
				if err := os.Remove(h.interfacesFile()); err != nil {
					t.Fatal(err)
				}
			}
			h.restart()
			if count := h.offerAddresses(); count != 2 {
				t.Errorf("the interface has %d addresses, want the VIP and the placeholder", count)
			}
		})
	}
}
