package doctor

import (
	"errors"
	"fmt"
	"net"
	"net/netip"
	"os"
	"path/filepath"
	"testing"

	"github.com/google/go-cmp/cmp"
	"golang.org/x/sys/unix"

	"headgate/config"
	"headgate/internal/process"
)

func TestParseSockets(t *testing.T) {
	got := map[string]string{}
	for _, s := range parseSockets(procNetTCP+procNetTCP6, process.TCPListen) {
		got[s.address.String()] = fmt.Sprint(s.inode)
	}
	want := map[string]string{"0.0.0.0:80": "4001", "127.0.0.1:8080": "4002", "[::]:443": "4004", "[2001:db8::1]:80": "4005"}
	if diff := cmp.Diff(want, got); diff != "" {
		t.Error(diff)
	}
}

func FuzzParseSockets(f *testing.F) {
	f.Add(procNetTCP)
	f.Add(procNetTCP6)
	f.Add("0: 0:0 0 0A 0 0 0 0 0 1")
	f.Fuzz(func(t *testing.T, text string) {
		for _, s := range parseSockets(text, process.TCPListen) {
			if !s.address.IsValid() {
				t.Errorf("the socket %+v has an invalid address", s)
			}
		}
	})
}

// An existing socket on [::] is assumed to cover IPv4 too. A socket on 0.0.0.0 does not block the proxy's IPv6-only socket on [::].
func TestAddressesConflict(t *testing.T) {
	for _, c := range []struct {
		toBind, inUse string
		conflict      bool
	}{
		{"0.0.0.0:80", "0.0.0.0:80", true},
		{"0.0.0.0:80", "127.0.0.1:80", true},
		{"127.0.0.1:80", "0.0.0.0:80", true},
		{"127.0.0.1:80", "127.0.0.2:80", false},
		{"127.0.0.1:80", "127.0.0.1:81", false},
		{"0.0.0.0:80", "[::]:80", true},
		{"[::]:80", "0.0.0.0:80", false},
		{"[::1]:80", "[::]:80", true},
		{"[::1]:80", "[2001:db8::1]:80", false},
		{"127.0.0.1:80", "[::ffff:127.0.0.1]:80", true},
	} {
		if got := addressesConflict(netip.MustParseAddrPort(c.toBind), netip.MustParseAddrPort(c.inUse)); got != c.conflict {
			t.Errorf("%s beside %s: got conflict = %t, want %t", c.toBind, c.inUse, got, c.conflict)
		}
	}
}

// On the fake host, the distribution's nginx (PIDs 700 and 701) listens on port 80, and python3 (PID 702) on port 8080. No visible
// process owns the socket on port 443.
func TestUnavailableListenAddressesAreExplained(t *testing.T) {
	root := writeFileTree(t, map[string]string{
		"proc/net/tcp": procNetTCP, "proc/net/tcp6": procNetTCP6,
		"proc/700/fd/6@": "socket:[4001]", "proc/700/comm": "nginx\n", "proc/700/cgroup": "0::/system.slice/nginx.service\n",
		"proc/700/cmdline": "nginx: master process /usr/sbin/nginx -g daemon on;",
		"proc/701/fd/6@":   "socket:[4001]", "proc/701/comm": "nginx\n",
		"proc/702/fd/9@": "socket:[4002]", "proc/702/comm": "python3\n", "proc/702/fd/1@": "/dev/null",
		"proc/702/cgroup": "0::/user.slice/user@1000.service\n",
	})
	r := newTestChecker(t, root)
	bindErrors := map[string]error{
		"0.0.0.0:80": unix.EADDRINUSE, "127.0.0.1:8080": unix.EADDRINUSE, "[::]:443": unix.EADDRINUSE, "192.0.2.1:80": unix.EADDRNOTAVAIL,
		"[::]:8443": unix.EAFNOSUPPORT,
	}
	r.Host.Bind = func(a netip.AddrPort) error { return bindErrors[a.String()] }
	r.Config.Listeners.HTTP = nil
	for _, a := range []string{"0.0.0.0:80", "127.0.0.1:8080", "[::]:443", "192.0.2.1:80", "[::]:8443", "0.0.0.0:8081"} {
		r.Config.Listeners.HTTP = append(r.Config.Listeners.HTTP, netip.MustParseAddrPort(a))
	}
	r.checkListeners(t.Context())
	expectFindings(t, r,
		"fail 0.0.0.0:80 is taken by nginx (PID 700, unit nginx.service) -> systemctl disable --now nginx.service",
		"fail 127.0.0.1:8080 is taken by python3 (PID 702) -> kill 702, or",
		"fail [::]:443 is taken by another process -> run headgate check as root",
		"fail 192.0.2.1:80: no interface has the address 192.0.2.1 -> ip address add 192.0.2.1",
		"fail [::]:8443: this kernel has no IPv6 -> remove it",
		"ok free: 0.0.0.0:8081",
		"ok ports below 1024 (443, 80) can be opened", // The ports are sorted as text.
	)

	// An nginx that was started with the nginx.conf in headgate's runtime folder is headgate's own proxy, and may hold the port.
	withOwnProxy := newTestChecker(t, root)
	withOwnProxy.Host.Bind = r.Host.Bind
	err := os.WriteFile(filepath.Join(root, "proc/700/cmdline"),
		[]byte("nginx: master process /usr/sbin/nginx -p x -c "+withOwnProxy.Config.RuntimeDir+"/nginx.conf"), 0o600)
	if err != nil {
		t.Fatal(err)
	}
	withOwnProxy.checkListeners(t.Context())
	expectFindings(t, withOwnProxy, "ok held by our own proxy: 0.0.0.0:80", "ok ports below 1024")
}

// A user other than root can open port 80 only if a sysctl allows it, or with CAP_NET_BIND_SERVICE (bit 0x400 of CapEff). In managed
// mode, headgate starts nginx itself, so the check fails. In external mode, nginx is started separately, so the check only warns.
func TestPrivilegedPorts(t *testing.T) {
	for name, c := range map[string]struct {
		files map[string]string
		mode  config.ProxyMode
		want  []string
	}{
		"no privilege": {
			nil, config.Managed,
			[]string{"fail ports below 1024 (80) need root or CAP_NET_BIND_SERVICE, and this user (UID 1000)… -> run headgate as root"},
		},
		"external":         {nil, config.External, []string{"warn ports below 1024 (80) need root"}},
		"sysctl":           {map[string]string{"proc/sys/net/ipv4/ip_unprivileged_port_start": "80\n"}, config.Managed, nil},
		"capability":       {procSelfStatus("Name:\tx\nCapEff:\t0000000000000400\n"), config.Managed, []string{"ok ports below 1024"}},
		"wrong capability": {procSelfStatus("CapEff:\t0000000000000200\n"), config.Managed, []string{"fail ports below 1024"}},
	} {
		t.Run(name, func(t *testing.T) {
			r := newTestChecker(t, writeFileTree(t, c.files))
			r.Host.UID = 1000
			r.Config.Proxy.Mode = c.mode
			r.checkPrivilegedPorts(r.Config.Listeners.HTTP)
			expectFindings(t, r, c.want...)
		})
	}
}

func TestBindOnThisHost(t *testing.T) {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	taken := netip.MustParseAddrPort(l.Addr().String())
	if err := bindTCP(taken); !errors.Is(err, unix.EADDRINUSE) {
		t.Errorf("binding a port in use: got %v, want EADDRINUSE", err)
	}
	_ = l.Close()
	if err := bindTCP(taken); err != nil {
		t.Errorf("binding a free port: %v", err)
	}
	if err := bindTCP(netip.MustParseAddrPort("192.0.2.1:80")); !errors.Is(err, unix.EADDRNOTAVAIL) {
		t.Errorf("binding another host's address: got %v, want EADDRNOTAVAIL", err)
	}
}

func TestHTTP3PortInUseIsReported(t *testing.T) {
	const columnTitles = "  sl  local_address rem_address   st tx_queue rx_queue tr tm->when retrnsmt   uid  timeout inode ref pointer drops\n"
	// caddy holds UDP port 443 (01BB in hexadecimal).
	root := writeFileTree(t, map[string]string{
		"proc/net/tcp":   "",
		"proc/net/udp":   columnTitles + "  1: 00000000:01BB 00000000:0000 07 00000000:00000000 00:00000000 00000000     0        0 5001 2 0 0\n",
		"proc/800/fd/6@": "socket:[5001]", "proc/800/comm": "caddy\n", "proc/800/cmdline": "caddy run",
	})
	r := newTestChecker(t, root)
	r.Config.Listeners.HTTPS = []netip.AddrPort{netip.MustParseAddrPort("0.0.0.0:443")}
	r.Host.BindUDP = func(netip.AddrPort) error { return unix.EADDRINUSE }
	r.checkHTTP3Ports()
	expectFindings(t, r) // HTTP/3 is off
	r.Config.Listeners.HTTP3 = true
	r.checkHTTP3Ports()
	expectFindings(t, r, "fail UDP port 0.0.0.0:443 is taken by caddy (PID 800), and HTTP/3 needs it -> stop caddy, or write http3: false")
	r.lines = nil
	err := os.WriteFile(filepath.Join(root, "proc/800/cmdline"),
		[]byte("nginx: master process /usr/sbin/nginx -p x -c "+r.Config.RuntimeDir+"/nginx.conf"), 0o600)
	if err != nil {
		t.Fatal(err)
	}
	r.checkHTTP3Ports()
	expectFindings(t, r) // the port now belongs to headgate's own proxy
}

func TestARepeatedSocketCountsOnce(t *testing.T) {
	want := len(parseSockets(procNetTCP, process.TCPListen))
	if got := len(parseSockets(procNetTCP+procNetTCP, process.TCPListen)); got != want || got == 0 {
		t.Errorf("got %d sockets, want %d", got, want)
	}
}
