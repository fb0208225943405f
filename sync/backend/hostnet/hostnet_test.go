package hostnet

import (
	"fmt"
	"log/slog"
	"net/netip"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"

	"headgate/gateway/reach"
	"headgate/test/kit/netns"
)

// describe formats a host's addresses, and then one line for each network and route. "-" is an unset address.
//
//	network {PREFIX INTERFACE SOURCE DOWN}
//	route {DESTINATION GATEWAY INTERFACE SOURCE PROTOCOL METRIC DISCARDS}
//
// Default routes have the same format. For example, "route {10.244.3.0/24 -  - boot 0 true}" has no gateway, interface or source, and
// discards its packets. "boot" is the protocol of a route that was added by hand.
func describe(h reach.Host) string {
	text := fmt.Sprintln(h.Addresses)
	for _, n := range h.Networks {
		text += fmt.Sprintln("network", n)
	}
	for _, r := range h.Routes {
		text += fmt.Sprintln("route", describeRoute(r))
	}
	for _, r := range h.DefaultRoutes {
		text += fmt.Sprintln("default", describeRoute(r))
	}
	return strings.ReplaceAll(text, "invalid IP", "-")
}

func describeRoute(r reach.ForeignRoute) string {
	text := fmt.Sprintf("{%s %s %s %s %s %d %t}", r.To, r.Via, r.Interface, r.Source, r.Protocol, r.Metric, r.Discards)
	if r.Table != 0 {
		text += fmt.Sprint(" table ", r.Table)
	}
	return text
}

// Tailscale puts its routes into table 52, where they hide more specific ones of the main table.
func TestATableBeforeMainIsRead(t *testing.T) {
	read := readAfter(t, `rule add priority 5270 lookup 52
		route add 10.244.0.0/16 via 10.50.0.52 table 52
		route add throw 10.7.0.0/16 table 52
		route add 10.244.1.0/24 via 10.50.0.11
		route add 10.8.0.0/16 via 10.50.0.53 table 53`)
	const want = "{10.244.0.0/16 10.50.0.52 eth0 10.50.0.2 boot 0 false} table 52"
	if len(read.Routes) != 1 || describeRoute(read.Routes[0]) != want {
		t.Errorf("got %v, want only %s", read.Routes, want)
	}
}

// Where the kernel skips the earlier table, headgate's own routes work, and so must not count as hidden.
func TestARouteWithAnExceptionIsNotRead(t *testing.T) {
	for exception, want := range map[string]int{
		"rule add priority 2500 to 10.244.0.0/16 lookup main":        0,
		"rule add priority 2500 lookup main suppress_prefixlength 0": 0,
		"rule add priority 2500 from 10.50.0.2 lookup main":          0,
		"rule add priority 2500 to 10.244.0.0/16 goto 32766":         0,
		"route add throw 10.244.0.0/16 table 52":                     0,
		"rule add priority 2500 to 192.168.0.0/16 lookup main":       1,
		"rule add priority 5210 fwmark 0x80000/0xff0000 lookup main": 1,
		"rule add priority 6000 to 10.244.0.0/16 lookup main":        1,
		"route add throw 0.0.0.0/1 table 52":                         1,
	} {
		t.Run(exception, func(t *testing.T) {
			read := readAfter(t, "rule add priority 5270 lookup 52\nroute add 10.0.0.0/8 via 10.50.0.52 table 52\n"+exception)
			if len(read.Routes) != want {
				t.Errorf("got the routes %v, want %d", read.Routes, want)
			}
		})
	}
}

// readAfter runs commands of ip on a new host that has 10.50.0.2/24.
func readAfter(t *testing.T, commands string) (read reach.Host) {
	t.Helper()
	lan, host := netns.NewLAN(t), netns.New(t)
	lan.Join(t, host, "eth0")
	ip := exec.Command("ip", "-batch", "-")
	ip.Stderr, ip.Stdin = t.Output(), strings.NewReader("address add 10.50.0.2/24 dev eth0\n"+commands+"\n")
	err := host.Do(func() (err error) {
		if err = ip.Run(); err == nil {
			read, err = Read(nil)
		}
		return err
	})
	if err != nil {
		t.Fatal(err)
	}
	return read
}

// The Watcher must follow the addresses and routes of a network namespace. It must omit the virtual IPs (vips), and any network in which
// the host has only a virtual IP. It must also omit headgate's own routes, which have the protocol 171, and routes in other tables.
func TestWatcher(t *testing.T) {
	lan, host := netns.NewLAN(t), netns.New(t)
	lan.Join(t, host, "eth0")
	vips := []netip.Addr{netip.MustParseAddr("10.50.0.100"), netip.MustParseAddr("203.0.113.10"), netip.MustParseAddr("fd00:99::10")}
	changed, ended := make(chan struct{}, 1000), make(chan error)
	var w *Watcher
	err := host.Do(func() (err error) {
		w, err = NewWatcher(vips, func() { changed <- struct{}{} }, slog.New(slog.DiscardHandler))
		return err
	})
	if err != nil {
		t.Fatal(err)
	}
	go func() { ended <- w.Run(t.Context()) }()
	t.Cleanup(func() {
		if err := <-ended; err != nil {
			t.Error(err)
		}
	})
	runIPAndExpect := func(commands, want string) {
		t.Helper()
		ip := exec.Command("ip", "-batch", "-")
		ip.Stdin, ip.Stderr = strings.NewReader(commands), t.Output()
		if err := host.Do(ip.Run); err != nil {
			t.Fatal(err)
		}
		for got := ""; got != want; got = describe(w.Host()) {
			select {
			case <-changed:
			case <-time.After(time.Minute):
				t.Fatal(cmp.Diff(want, got))
			}
		}
	}
	runIPAndExpect(`address add 10.50.0.100/24 dev eth0
		address add 10.50.0.2/24 dev eth0
		address add 203.0.113.10/29 dev eth0
		address add fd00:99::10/64 dev eth0 nodad
		address add fd00:50::2/128 dev eth0 nodad
		address add 192.0.2.1/32 dev lo
		route add fd00:50::/64 dev eth0 proto ra
		route add default via 10.50.0.9 metric 200
		route add default via 10.50.0.1 metric 100 proto dhcp
		route add ::/0 via fe80::1 dev eth0 proto ra
		route add 10.244.1.0/24 via 10.50.0.11 proto 171
		route add 10.244.2.0/24 proto bird nexthop via 10.50.0.12 nexthop via 10.50.0.13
		route add blackhole 10.244.3.0/24
		route add 10.244.4.7 dev eth0
		route add 10.244.5.0/24 via 10.50.0.15 table 7
`, `[10.50.0.2 192.0.2.1 fd00:50::2]
network {10.50.0.0/24 eth0 10.50.0.2 false}
network {fd00:50::/64 eth0 fd00:50::2 false}
route {10.244.2.0/24 10.50.0.12 eth0 10.50.0.2 bird 0 false}
route {10.244.2.0/24 10.50.0.13 eth0 10.50.0.2 bird 0 false}
route {10.244.3.0/24 -  - boot 0 true}
route {10.244.4.7/32 - eth0 10.50.0.2 boot 0 false}
default {0.0.0.0/0 10.50.0.1 eth0 10.50.0.2 dhcp 100 false}
default {0.0.0.0/0 10.50.0.9 eth0 10.50.0.2 boot 200 false}
default {::/0 fe80::1 eth0 fd00:50::2 ra 1024 false}
`)
	// When the link goes down, the kernel removes its routes and IPv6 addresses. The IPv4 network stays, and is marked as down.
	runIPAndExpect("link set eth0 down\n", `[10.50.0.2 192.0.2.1]
network {10.50.0.0/24 eth0 10.50.0.2 true}
route {10.244.3.0/24 -  - boot 0 true}
`)
}

// Comments, loopback addresses, invalid lines and missing files are ignored. The result is sorted, and has no duplicates.
func TestResolvers(t *testing.T) {
	file := filepath.Join(t.TempDir(), "resolv.conf")
	text := "# nameserver 10.0.0.1\nnameserver 127.0.0.53\nnameserver fd00::53\nnameserver\t10.0.0.53 # ours\nnameserver\nnameserver x\n"
	if err := os.WriteFile(file, []byte(text), 0o600); err != nil {
		t.Fatal(err)
	}
	if got := fmt.Sprint(remoteNameservers(file, file, file+".missing")); got != "[10.0.0.53 fd00::53]" {
		t.Error(got)
	}
}
