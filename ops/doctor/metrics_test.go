package doctor

import (
	"net/netip"
	"path/filepath"
	"testing"

	"golang.org/x/sys/unix"

	"headgate/config"
)

func TestRemoteMetrics(t *testing.T) {
	// In this fake /proc, the headgate daemon listens on 0.0.0.0:80 (socket 4001), and python3 on 127.0.0.1:8080 (socket 4002). [::]:443 is
	// in use, but its process is not visible.
	root := writeFileTree(t, map[string]string{
		"proc/net/tcp": procNetTCP, "proc/net/tcp6": procNetTCP6, "empty.crt": "",
		"proc/700/fd/6@": "socket:[4001]", "proc/700/comm": "headgate\n", "proc/700/cmdline": "/usr/bin/headgate\x00run\x00",
		"proc/702/fd/9@": "socket:[4002]", "proc/702/comm": "python3\n",
	})
	const freeAddress = "0.0.0.0:9789"
	empty, missing := filepath.Join(root, "empty.crt"), filepath.Join(root, "missing.crt")
	for name, c := range map[string]struct {
		remote config.RemoteMetrics
		want   []string
	}{
		"off":                {},
		"free":               {config.RemoteMetrics{Listen: freeAddress}, []string{"ok Prometheus scrapes " + freeAddress}},
		"held by the daemon": {config.RemoteMetrics{Listen: "0.0.0.0:80"}, []string{"ok Prometheus scrapes 0.0.0.0:80"}},
		"holder not seen":    {config.RemoteMetrics{Listen: "[::]:443"}, []string{"ok Prometheus scrapes [::]:443"}},
		"taken": {
			config.RemoteMetrics{Listen: "127.0.0.1:8080"}, []string{"fail 127.0.0.1:8080 is taken by python3 (PID 702)… -> write another port"},
		},
		"another host's": {
			config.RemoteMetrics{Listen: "[2001:db8::99]:9789"}, []string{"warn no interface has the address 2001:db8::99… -> write"},
		},
		"no certificate": {
			config.RemoteMetrics{Listen: freeAddress, CertificateFile: missing, KeyFile: missing}, []string{"fail …missing.crt…no such file"},
		},
		"no authority": {config.RemoteMetrics{Listen: freeAddress, ClientCAFile: empty}, []string{"fail …empty.crt has no certificate"}},
	} {
		t.Run(name, func(t *testing.T) {
			r := newTestChecker(t, root)
			r.Config.Metrics.Remote = c.remote
			r.Host.Bind = func(a netip.AddrPort) error {
				if a.Port() == 9789 {
					return nil
				}
				return unix.EADDRINUSE
			}
			r.checkRemoteMetrics(t.Context())
			expectFindings(t, r, c.want...)
		})
	}
}
