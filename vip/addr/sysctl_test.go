package addr_test

import (
	"errors"
	"fmt"
	"strings"
	"testing"

	"golang.org/x/sys/unix"

	"headgate/test/kit/netns"
	"headgate/vip/addr"
)

func TestSysctls(t *testing.T) {
	h := newHost(t)
	ensureSysctls := func() map[string]addr.Sysctl {
		t.Helper()
		found := map[string]addr.Sysctl{}
		err := h.Do(func() error {
			all, err := addr.EnsureSysctls(iface)
			for _, s := range all {
				found[s.Key] = s
			}
			return err
		})
		if err != nil {
			t.Fatal(err)
		}
		return found
	}
	// Start with wrong values. The first call must correct all settings, and the second call must change nothing.
	h.Sysctl(t, "net/ipv4/conf/all/promote_secondaries", "0")
	h.Sysctl(t, "net/ipv4/conf/"+iface+"/promote_secondaries", "0")
	for key, s := range ensureSysctls() {
		if !s.Changed || s.Have != s.Want {
			t.Errorf("%s: %+v, want it set", key, s)
		}
		if s.Err != nil || s.Warning() != "" {
			t.Errorf("%s: %+v, want no error or warning", key, s)
		}
	}
	for path, want := range map[string]string{
		"net/ipv4/conf/eth0/arp_ignore": "1", "net/ipv4/conf/eth0/arp_announce": "2",
		"net/ipv4/conf/eth0/promote_secondaries": "1", "net/ipv4/ip_nonlocal_bind": "1", "net/ipv6/ip_nonlocal_bind": "1",
	} {
		if got := h.ReadSysctl(t, path); got != want {
			t.Errorf("%s is %s, want %s", path, got, want)
		}
	}
	for key, s := range ensureSysctls() {
		if s.Changed || s.Err != nil {
			t.Errorf("%s: %+v, want it untouched the second time", key, s)
		}
	}
	// An administrator's stricter value is kept. A wrong value for all interfaces is not changed, but causes a warning.
	h.Sysctl(t, "net/ipv4/conf/"+iface+"/arp_ignore", "2")
	if s := ensureSysctls()["net.ipv4.conf.eth0.arp_ignore"]; s.Changed || s.Err != nil {
		t.Errorf("arp_ignore=2 was touched: %+v", s)
	}
	h.Sysctl(t, "net/ipv4/conf/all/arp_ignore", "8")
	if s := ensureSysctls()["net.ipv4.conf.all.arp_ignore"]; !strings.Contains(s.Warning(), "sysctl -w net.ipv4.conf.all.arp_ignore=1") {
		t.Errorf("warning %q, want the command", s.Warning())
	}
}

func TestSysctlsThatCannotBeSet(t *testing.T) {
	h := newHost(t)
	var all []addr.Sysctl
	err := h.Do(func() (err error) {
		if err := makeSysctlsReadOnly(); err != nil {
			return err
		}
		all, err = addr.EnsureSysctls(iface)
		return err
	})
	if err != nil {
		t.Fatal(err)
	}
	for _, s := range all {
		if s.Key != "net.ipv4.conf.eth0.arp_ignore" {
			continue
		}
		if !errors.Is(s.Err, unix.EROFS) || s.Have != "0" {
			t.Errorf("got %+v, want EROFS and the unchanged value 0", s)
		}
		if !strings.Contains(s.Warning(), "run sysctl -w net.ipv4.conf.eth0.arp_ignore=1") {
			t.Errorf("the warning %q lacks the command that fixes it", s.Warning())
		}
		return
	}
	t.Error("arp_ignore was not checked")
}

// makeSysctlsReadOnly mounts /proc/sys read-only for this thread, as systemd's ProtectKernelTunables=yes does.
func makeSysctlsReadOnly() error {
	if err := unix.Unshare(unix.CLONE_NEWNS); err != nil {
		return fmt.Errorf("unshare: %w", err)
	}
	if err := unix.Mount("", "/", "", unix.MS_REC|unix.MS_PRIVATE, ""); err != nil {
		return fmt.Errorf("make mounts private: %w", err)
	}
	if err := unix.Mount("/proc/sys", "/proc/sys", "", unix.MS_BIND, ""); err != nil {
		return fmt.Errorf("bind: %w", err)
	}
	return unix.Mount("", "/proc/sys", "", unix.MS_BIND|unix.MS_REMOUNT|unix.MS_RDONLY, "")
}

func TestSysctlsRejectInvalidInterfaceNames(t *testing.T) {
	netns.Require(t)
	for _, name := range []string{"", ".", "..", "../all", "eth0/x", "a b", "averyverylongname"} {
		if _, err := addr.EnsureSysctls(name); err == nil || errors.Is(err, addr.ErrNoLink) {
			t.Errorf("%q: got %v, want an error about the name", name, err)
		}
	}
	if _, err := addr.EnsureSysctls("nosuchif"); !errors.Is(err, addr.ErrNoLink) {
		t.Errorf("got %v, want ErrNoLink", err)
	}
}
