package doctor

import (
	"errors"
	"net/netip"
	"os"
	"path/filepath"
	"testing"

	"headgate/sync/nginx/nginxproc"
)

func TestProxyIsMissing(t *testing.T) {
	debian := newTestChecker(t, writeFileTree(t, map[string]string{"usr/bin/apt-get": ""}))
	debian.checkProxy(t.Context())
	expectFindings(t, debian,
		"fail no nginx found… -> apt-get install nginx libnginx-mod-http-lua lua-resty-core lua-resty-lrucache lua-cjson")
	other := newTestChecker(t, writeFileTree(t, nil))
	other.checkProxy(t.Context())
	expectFindings(t, other, "fail no nginx found… -> install OpenResty, or nginx with its Lua module")
}

// An enabled nginx.service or openresty.service gets a warning if it would compete with headgate for port 80.
func TestEnabledStockNginxServiceIsReported(t *testing.T) {
	root := writeFileTree(t, map[string]string{
		"etc/systemd/system/multi-user.target.wants/nginx.service@": "/lib/systemd/system/nginx.service",
	})
	r := newTestChecker(t, root)
	r.checkStockServices()
	expectFindings(t, r, "warn nginx.service is enabled and takes port 80… -> systemctl disable --now nginx.service")
	r = newTestChecker(t, root)
	r.Config.Listeners.HTTP = []netip.AddrPort{netip.MustParseAddrPort("127.0.0.1:8080")}
	r.checkStockServices()
	expectFindings(t, r)

	// The headgate package installs a systemd drop-in that keeps nginx.service from starting, so there is no warning. The warning returns if a
	// symlink to /dev/null in /etc masks the drop-in.
	const dropIn = "systemd/system/nginx.service.d/50-headgate.conf"
	enabled := map[string]string{
		"etc/systemd/system/multi-user.target.wants/nginx.service@": "/lib/systemd/system/nginx.service", "usr/lib/" + dropIn: "",
	}
	r = newTestChecker(t, writeFileTree(t, enabled))
	r.checkStockServices()
	expectFindings(t, r)
	enabled["etc/"+dropIn+"@"] = "/dev/null"
	r = newTestChecker(t, writeFileTree(t, enabled))
	r.checkStockServices()
	expectFindings(t, r, "warn nginx.service is enabled")

	r = newTestChecker(t,
		writeFileTree(t,
			map[string]string{"etc/systemd/system/multi-user.target.wants/openresty.service@": "/lib/systemd/system/openresty.service"}))
	r.checkStockServices()
	expectFindings(t, r, "warn openresty.service is enabled and takes port 80… -> systemctl disable --now openresty.service")
}

// If both nginx and OpenResty are installed, the check says which binary is used and why. It fails if the other binary is running.
func TestChoiceOfProxyBinaryIsExplained(t *testing.T) {
	const nginx, openResty = "/usr/sbin/nginx", "/usr/local/openresty/nginx/sbin/nginx"
	r := newTestChecker(t,
		writeFileTree(t,
			map[string]string{"proc/700/comm": "nginx", "proc/700/cmdline": "nginx: master process " + nginx + " -c /run/headgate/nginx.conf"}))
	for _, c := range []struct {
		found nginxproc.Installation
		want  []string
	}{
		{nginxproc.Installation{Binary: nginx}, nil},
		{
			nginxproc.Installation{Binary: openResty, Others: []string{nginx}},
			[]string{"ok " + openResty + " is used instead of " + nginx + ": OpenResty is preferred to nginx"},
		},
		{
			nginxproc.Installation{Binary: nginx, Others: []string{openResty}, Reason: nginxproc.IsConfigured},
			[]string{"ok " + nginx + " is used instead of " + openResty + ", because proxy.binary says so"},
		},
		{
			nginxproc.Installation{Binary: nginx, Others: []string{openResty}, Reason: nginxproc.IsCurrent},
			[]string{"warn " + nginx + " is in use now, but after the next reboot… -> set proxy.binary"},
		},
	} {
		r.lines = nil
		r.reportBinaryChoice(c.found)
		expectFindings(t, r, c.want...)
	}
	// With this PID file, process 700 counts as the running proxy.
	pidFile := filepath.Join(r.Config.RuntimeDir, "proxy", "nginx.pid")
	if err := errors.Join(os.MkdirAll(filepath.Dir(pidFile), 0o700), os.WriteFile(pidFile, []byte("700\n"), 0o600)); err != nil {
		t.Fatal(err)
	}
	r.lines = nil
	r.reportBinaryChoice(nginxproc.Installation{Binary: nginx})
	expectFindings(t, r)
	r.reportBinaryChoice(nginxproc.Installation{Binary: openResty, Others: []string{nginx}})
	expectFindings(t, r, "fail "+nginx+" is running (PID 700) instead of "+openResty+
		"; a restart… -> systemctl restart headgate-proxy headgate")
}

func TestProxyLacksFeatures(t *testing.T) {
	r := newTestChecker(t, "")
	old := nginxproc.Installation{Binary: "/usr/sbin/nginx", Version: "1.22.1"}
	r.reportMissingFeatures(old)
	expectFindings(t, r)
	r.Config.Listeners.HTTP3 = true
	r.reportMissingFeatures(old)
	expectFindings(t, r, "warn listeners.http3 is on, but /usr/sbin/nginx does not support HTTP/3… -> install OpenResty 1.27.1 or newer")
	// An nginx with HTTP/3 causes no finding, even if HTTP/2 without TLS (h2c) is enabled too.
	r.lines = nil
	r.Config.Listeners.H2C = true
	r.reportMissingFeatures(nginxproc.Installation{Binary: "/usr/sbin/nginx", Features: nginxproc.Features{HTTP3: true}})
	expectFindings(t, r)
}
