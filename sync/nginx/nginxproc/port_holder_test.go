package nginxproc

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"os"
	"slices"
	"strings"
	"testing"
	"time"

	hostprocess "headgate/internal/process"
	"headgate/test/kit/needs"
)

func TestHolderOf(t *testing.T) { testHolderOf(t, "127.0.0.1:0") }

func TestHolderOfAnIPv6Port(t *testing.T) {
	needs.OrSkip(t, needs.IPv6())
	testHolderOf(t, "[::1]:0")
}

func testHolderOf(t *testing.T, address string) {
	l, err := (&net.ListenConfig{}).Listen(t.Context(), "tcp", address)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = l.Close() })
	bound := netip.MustParseAddrPort(l.Addr().String())
	h, ok := HolderOf(bound)
	if !ok || h.PID != os.Getpid() {
		t.Errorf("%s: the holder is %+v (found: %t), want this process", address, h, ok)
	}
	if h.Name != hostprocess.ByPID(os.Getpid()).Name() || h.User == "" {
		t.Errorf("%s: the holder is %+v, want this program's name and a user", address, h)
	}
	// The listener also blocks the wildcard address with the same port.
	wildcard := netip.AddrPortFrom(netip.IPv4Unspecified(), bound.Port())
	if bound.Addr().Is6() {
		wildcard = netip.AddrPortFrom(netip.IPv6Unspecified(), bound.Port())
	}
	if h, ok := HolderOf(wildcard); !ok || h.PID != os.Getpid() {
		t.Errorf("%s: %+v, %t", wildcard, h, ok)
	}
	if err := l.Close(); err != nil {
		t.Fatal(err)
	}
	if h, ok := HolderOf(bound); ok {
		t.Errorf("%s is free, but its holder is reported as %+v", bound, h)
	}
}

func TestSocketConflicts(t *testing.T) {
	for _, c := range []struct {
		existing     string
		v6Only       bool
		requested    string
		wantConflict bool
	}{
		{existing: "0.0.0.0:80", requested: "127.0.0.1:80", wantConflict: true},
		{existing: "127.0.0.1:80", requested: "0.0.0.0:80", wantConflict: true},
		{existing: "127.0.0.1:80", requested: "127.0.0.2:80", wantConflict: false},
		{existing: "127.0.0.1:80", requested: "127.0.0.1:81", wantConflict: false},
		{existing: "127.0.0.1:80", requested: "[::]:80", wantConflict: false}, // nginx sets IPV6_V6ONLY
		{existing: "[::]:80", requested: "127.0.0.1:80", wantConflict: true},
		{existing: "[::]:80", v6Only: true, requested: "127.0.0.1:80", wantConflict: false},
		{existing: "[::]:80", v6Only: true, requested: "[::1]:80", wantConflict: true},
		{existing: "[::1]:80", requested: "127.0.0.1:80", wantConflict: false},
	} {
		l := listeningSocket{address: netip.MustParseAddrPort(c.existing), v6Only: c.v6Only}
		if got := l.conflictsWith(listenAddress{AddrPort: netip.MustParseAddrPort(c.requested)}); got != c.wantConflict {
			t.Errorf("%s (only IPv6: %t) conflicts with %s: %t", c.existing, c.v6Only, c.requested, got)
		}
	}
}

func TestHolderDescriptionAndRemedy(t *testing.T) {
	for _, c := range []struct {
		holder              Holder
		description, remedy string
	}{
		{
			Holder{PID: 812, Name: "apache2", Unit: "apache2.service", User: "root"},
			"apache2 (PID 812, unit apache2.service)", "systemctl disable --now apache2.service",
		},
		{
			Holder{Unit: "docker.service", User: "root"},
			"a process of the user root (unit docker.service)", "systemctl disable --now docker.service",
		},
		// A login session and the unit that runs all of a user's services must not be disabled, so the remedy is to kill the process.
		{Holder{PID: 900, Name: "python3", Unit: "session-3.scope", User: "root"}, "python3 (PID 900, unit session-3.scope)", "kill 900"},
		{Holder{PID: 901, Name: "caddy", Unit: "user@1000.service", User: "ann"}, "caddy (PID 901, unit user@1000.service)", "kill 901"},
		{Holder{User: "33"}, "a process of the user 33", "run ss -ltnp as root to find the process, and stop it"},
		{Holder{}, "another process", "run ss -ltnp as root to find the process, and stop it"},
	} {
		if got := c.holder.String(); got != c.description {
			t.Errorf("%+v is called %q, want %q", c.holder, got, c.description)
		}
		if got := c.holder.Remedy(); got != c.remedy {
			t.Errorf("%+v: %q, want %q", c.holder, got, c.remedy)
		}
	}
}

func TestUnitOfCgroup(t *testing.T) {
	for path, want := range map[string]string{
		"0::/system.slice/nginx.service":                           "nginx.service",
		"/sys/fs/cgroup/system.slice/docker.service/sub":           "docker.service",
		"0::/user.slice/user-0.slice/session-3.scope":              "session-3.scope",
		"0::/user.slice/user-1000.slice/user@1000.service/x.scope": "user@1000.service",
		"0::/": "",
	} {
		if got := unitOfCgroup(path); got != want {
			t.Errorf("%s: got the unit %q, want %q", path, got, want)
		}
	}
}

func TestParseListenAddresses(t *testing.T) {
	const before = "http {\n    server {\n        listen 0.0.0.0:80 default_server;\n    }\n}\n"
	const after = before +
		"server {\n listen [::]:443 ssl;\n listen 0.0.0.0:80;\n listen \"unix:/run/x.sock\";\n listen unix:/y;\n # listen 1.2.3.4:5;\n}\n"
	if got := fmt.Sprint(parseListenAddresses([]byte(after))); got != "[0.0.0.0:80 [::]:443]" {
		t.Errorf("%s", got)
	}
	if got := fmt.Sprint(addedAddresses([]byte(after), []byte(before))); got != "[[::]:443]" {
		t.Errorf("%s", got)
	}
}

func TestQUICListenerIsASeparateUDPAddress(t *testing.T) {
	const before = "listen 0.0.0.0:443 ssl;\n"
	added := addedAddresses([]byte(before+"listen 0.0.0.0:443 default_server quic reuseport;\n"), []byte(before))
	if len(added) != 1 || !added[0].udp || added[0].String() != "0.0.0.0:443" {
		t.Errorf("%+v", added)
	}
}

func requireTakenByThisProcess(t *testing.T, err error) TakenAddress {
	t.Helper()
	var failure *ReloadError
	if !errors.As(err, &failure) || len(failure.Taken) != 1 {
		t.Fatalf("got %v, want a ReloadError with one occupied address", err)
	}
	taken := failure.Taken[0]
	if taken.By.PID != os.Getpid() {
		t.Fatalf("the holder is %+v, want this process", taken.By)
	}
	return taken
}

// If another program occupies the UDP port for HTTP/3, the error must name that program, not the nginx on the same TCP port.
func TestUDPPortIsTaken(t *testing.T) {
	env := newNginxTestEnv(t)
	if !env.installation.Features.HTTP3 {
		t.Skipf("nginx %s has no HTTP/3, which needs %s: name one with HEADGATE_TEST_PROXY", env.installation.Version, NeededForHTTP3)
	}
	env.writeCertificate()
	l, err := (&net.ListenConfig{}).ListenPacket(t.Context(), "udp", fmt.Sprintf("127.0.0.1:%d", env.port))
	if err != nil {
		t.Fatal(err)
	}
	defer func() { _ = l.Close() }()
	proxy := New(env.proxyConfig())
	env.runInBackground(proxy)
	expectUDPConflict := func(err error) {
		t.Helper()
		if taken := requireTakenByThisProcess(t, err); !taken.UDP {
			t.Errorf("got %v, want a conflict on the UDP port", err)
		}
	}
	// The conflict must be reported both when nginx first starts and when a running nginx is reloaded.
	expectUDPConflict(proxy.Apply(t.Context(), env.quicConf("one")))
	env.apply(proxy, env.conf("two", "", ""))
	expectUDPConflict(proxy.Apply(t.Context(), env.quicConf("three")))
	if got, err := env.get("/"); got != "two" {
		t.Errorf("the last good configuration does not serve: %q, %v", got, err)
	}
}

// In external mode, systemd runs nginx and there is no log file that explains a failed bind.
// The error must still name the conflicting process, and must arrive before the reload timeout.
func TestPortConflictInExternalMode(t *testing.T) {
	env := newNginxTestEnv(t)
	cfg := env.proxyConfig()
	cfg.Mode = External
	cfg.ErrorLog = ""
	cfg.ReloadTimeout = time.Minute
	proxy := New(cfg)
	env.startIndependently(env.conf("one", "", ""))
	env.eventually("the proxy", func() bool {
		running, err := proxy.Resume(t.Context())
		return running && err == nil
	})
	l, err := (&net.ListenConfig{}).Listen(t.Context(), "tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer func() { _ = l.Close() }()
	conflicting := env.conf("two", "", "")
	conflicting.Text = []byte(strings.Replace(string(conflicting.Text), "listen 127.0.0.1:",
		"listen "+l.Addr().String()+";\n        listen 127.0.0.1:", 1))
	err = proxy.Apply(t.Context(), conflicting)
	if taken := requireTakenByThisProcess(t, err); taken.Address != l.Addr().String() {
		t.Fatalf("the occupied address is %s, want %s", taken.Address, l.Addr())
	}
	if errors.Is(err, context.DeadlineExceeded) {
		t.Errorf("the conflict was reported only after the timeout: %v", err)
	}
	if got, err := env.get("/"); got != "one" {
		t.Errorf("%q, %v", got, err)
	}
}

// If nginx is not running and another process occupies its port, the error must name that process as the cause.
func TestPortConflictWhileNginxIsNotRunning(t *testing.T) {
	env := newNginxTestEnv(t)
	cfg := env.proxyConfig()
	cfg.Mode = External
	proxy := New(cfg)
	// While the port is free, the error says only that nginx is not running.
	if err := proxy.Apply(t.Context(), env.conf("one", "", "")); err != ErrNotRunning { //nolint:errorlint // the error must not be wrapped
		t.Errorf("%v", err)
	}
	l, err := (&net.ListenConfig{}).Listen(t.Context(), "tcp", fmt.Sprintf("127.0.0.1:%d", env.port))
	if err != nil {
		t.Fatal(err)
	}
	defer func() { _ = l.Close() }()
	err = proxy.Apply(t.Context(), env.conf("one", "", ""))
	if !errors.Is(err, ErrNotRunning) {
		t.Errorf("got %v, want ErrNotRunning", err)
	}
	requireTakenByThisProcess(t, err)
}

// A port of a Proxy's own nginx is not a conflict. For a Proxy with a different nginx.conf, the same port is a conflict.
func TestOwnListenersAreNotConflicts(t *testing.T) {
	env := newNginxTestEnv(t)
	proxy := New(env.proxyConfig())
	env.runInBackground(proxy)
	env.apply(proxy, env.conf("one", "", ""))
	wanted := []listenAddress{{AddrPort: netip.MustParseAddrPort(fmt.Sprintf("127.0.0.1:%d", env.port))}}
	if found := proxy.findAddressesInUse(wanted); len(found) > 0 {
		t.Errorf("%v", found)
	}
	other := env.proxyConfig()
	other.Conf += ".another"
	other.Sockets = []string{env.path("another.sock")}
	if found := New(other).findAddressesInUse(wanted); len(found) != 1 || !slices.Contains([]string{"nginx", "openresty"}, found[0].By.Name) {
		t.Errorf("%v", found)
	}
}

func TestReloadBetweenAnAddressAndItsWildcard(t *testing.T) {
	for from, to := range map[string]string{"127.0.0.1": "0.0.0.0", "0.0.0.0": "127.0.0.1"} {
		t.Run(from, func(t *testing.T) {
			env := newNginxTestEnv(t)
			listeningOn := func(generation, address string) Conf {
				c := env.conf(generation, "", "")
				c.Text = []byte(strings.Replace(string(c.Text), "listen 127.0.0.1:", "listen "+address+":", 1))
				return c
			}
			proxy := New(env.proxyConfig())
			env.runInBackground(proxy)
			env.apply(proxy, listeningOn("one", from))
			want := fmt.Sprintf("the proxy cannot open %s:%d while it listens on %s:%[2]d", to, env.port, from)
			if err := proxy.Apply(t.Context(), listeningOn("two", to)); err == nil || !strings.Contains(err.Error(), want) {
				t.Errorf("got %v, want %q", err, want)
			}
			if got, err := env.get("/"); got != "one" {
				t.Errorf("the last good configuration does not serve: %q, %v", got, err)
			}
			// A further address either has a socket of its own or shares the wildcard's.
			env.apply(proxy, listeningOn("three", fmt.Sprintf("127.0.0.2:%d;\nlisten %s", env.port, from)))
		})
	}
}
