package boot

import (
	"strings"
	"testing"
)

const (
	openResty  = "/usr/local/openresty/nginx/sbin/nginx"
	stockNginx = "/usr/sbin/nginx"
)

// addFakeOpenResty adds a package to the test repository that has OpenResty's name, paths and systemd unit.
// Its content is really Debian's nginx with the Lua modules.
func (l lab) addFakeOpenResty(t *testing.T) {
	t.Helper()
	// The new package depends on the same libraries (lib*) as nginx and its Lua module, but on no nginx package. Its postinst script
	// enables and starts a unit that listens on port 80.
	err := shell(t.Context(), t.TempDir(), `modules='libnginx-mod-http-lua libnginx-mod-http-ndk'
for name in nginx $modules lua-resty-core lua-resty-lrucache lua-cjson; do
	for deb in "$1/$name"_*.deb; do dpkg-deb -x "$deb" from; break; done
done
mkdir -p tree/DEBIAN tree/lib/systemd/system tree/usr/local/nginx/modules
mkdir -p tree/usr/local/openresty/lualib tree/usr/local/openresty/nginx/{conf,sbin}
cp from/usr/sbin/nginx tree/usr/local/openresty/nginx/sbin/
cp from/usr/lib/nginx/modules/*.so tree/usr/local/nginx/modules/
cp -r from/usr/share/lua/5.1/{resty,ngx} tree/usr/local/openresty/lualib/
cp -L from/usr/lib/*/lua/5.1/cjson.so tree/usr/local/openresty/lualib/
libraries=$(for deb in "$1"/nginx_*.deb "$1"/libnginx-mod-http-lua_*.deb; do dpkg-deb -f "$deb" Depends; done |
	tr , '\n' | awk '$1 ~ /^lib/ && $1 !~ /nginx/ { print $1 }')
cat >tree/DEBIAN/control <<END
Package: openresty
Version: 1.27.1.2-1
Architecture: $(dpkg --print-architecture)
Maintainer: headgate developers <maintainers@headgate.invalid>
Depends: $(sort -u <<<"$libraries" | paste -sd,)
Description: a stand-in
END
cat >tree/usr/local/openresty/nginx/conf/nginx.conf <<'END'
pid /run/openresty.pid;
events {}
http { server { listen 80; } }
END
cat >tree/lib/systemd/system/openresty.service <<'END'
[Service]
Type=forking
PIDFile=/run/openresty.pid
ExecStart=/usr/local/openresty/nginx/sbin/nginx -c /usr/local/openresty/nginx/conf/nginx.conf
[Install]
WantedBy=multi-user.target
END
cat >tree/DEBIAN/postinst <<'END'
#!/bin/sh
set -e
mkdir -p /var/log/nginx /var/lib/nginx
deb-systemd-helper enable openresty.service >/dev/null
systemctl daemon-reload
deb-systemd-invoke restart openresty.service
END
chmod 0755 tree/DEBIAN/postinst
dpkg-deb --root-owner-group -b tree "$1/openresty_1.27.1.2-1.deb" >/dev/null`, l.repository())
	if err != nil {
		t.Fatal(err)
	}
	l.indexRepository(t)
}

// testOpenRestyInstalledLater installs OpenResty on a host that already serves with the distribution's nginx. It checks that:
//   - headgate keeps using nginx until the next boot, and then switches to OpenResty.
//   - `headgate doctor` explains which binary is in use.
//   - OpenResty's own systemd unit never starts.
//   - An upgrade of OpenResty's package replaces the running proxy.
func (h *host) testOpenRestyInstalledLater(t *testing.T, l lab) {
	l.addFakeOpenResty(t)
	assertProxyBinary := func(want string) {
		t.Helper()
		line := h.mustRun(t, `tr '\0' ' ' </proc/$(systemctl show --value -p MainPID headgate-proxy)/cmdline`)
		if !strings.Contains(line, "master process "+want+" ") {
			t.Errorf("%q runs, want %s", line, want)
		}
		assertLargeUploadWorks(t, h.address)
	}
	assertNoLossDuring(t, h.address, "install of OpenResty", func() { h.apt(t, "install openresty") })
	if s := h.unitState(t, "openresty"); s != "inactive" {
		t.Errorf("openresty.service is %s: it would take our ports", s)
	}
	assertNoLossDuring(t, h.address, "restarts beside OpenResty", func() {
		h.mustRun(t, "systemctl restart headgate")
		h.awaitReady(t)
		h.mustRun(t, "headgate proxy upgrade && systemctl reload headgate-proxy && systemctl restart headgate-proxy")
	})
	h.awaitReady(t)
	assertProxyBinary(stockNginx)
	if out := h.mustRun(t, "headgate doctor 2>&1"); !strings.Contains(out, stockNginx+" is in use now, but after the next reboot") {
		t.Errorf("doctor does not say which proxy runs, and why:\n%s", out)
	}

	h.reboot(t, l)
	awaitServing(t, h.address, bootTimeout)
	h.awaitReady(t)
	assertProxyBinary(openResty)
	if s := h.unitState(t, "openresty"); s != "inactive" {
		t.Errorf("openresty.service is %s after a boot", s)
	}
	if out := h.mustRun(t, "headgate doctor 2>&1"); !strings.Contains(out, openResty+" is used instead of "+stockNginx) {
		t.Errorf("doctor does not say which proxy runs, and why:\n%s", out)
	}

	l.addNewerVersion(t, "openresty")
	l.indexRepository(t)
	h.assertProxyReplaced(t, "an update of OpenResty", func() { h.apt(t, "install --only-upgrade openresty") })
	assertProxyBinary(openResty)

	h.write(t, "/etc/headgate/headgate.yaml", h.read(t, "/etc/headgate/headgate.yaml")+"proxy: {binary: "+stockNginx+"}\n")
	if out := h.mustFail(t, "headgate doctor 2>&1"); !strings.Contains(out, "-> systemctl restart headgate-proxy headgate") {
		t.Errorf("doctor does not say how to have the other proxy:\n%s", out)
	}
	assertNoLossDuring(t, h.address, "change from OpenResty to nginx", func() {
		h.mustRun(t, "systemctl restart headgate-proxy headgate")
		h.awaitReady(t)
	})
	assertProxyBinary(stockNginx)
}

// TestOpenRestyAlreadyRunning installs headgate while OpenResty's own unit holds port 80. The installation must not stop that unit or
// pull in nginx. `headgate status` must print the command that frees the port, and headgate must serve once that command has run.
func TestOpenRestyAlreadyRunning(t *testing.T) {
	skipUnlessVariants(t, "TestNginxAlreadyRunning")
	if runInOwnProcess(t) {
		return
	}
	l := currentLab()
	l.addFakeOpenResty(t)
	startBackend(t)
	h := newHost(t, l, "edge8", 28)
	h.apt(t, "install openresty")
	if out := h.apt(t, "install headgate="+newVersion); !strings.Contains(out, "openresty.service is left running") {
		t.Errorf("the install does not tell of openresty.service:\n%s", out)
	}
	if s := h.unitState(t, "openresty"); s != "active" {
		t.Errorf("the OpenResty that ran before is %s", s)
	}
	h.mustRun(t, "test ! -e "+stockNginx)
	h.write(t, "/etc/headgate/manifests/shop.yaml", shopManifests)
	h.write(t, "/etc/headgate/headgate.yaml", "manifests: [/etc/headgate/manifests]\n")
	h.mustRun(t, "systemctl enable --now --no-block headgate")
	const fix = "systemctl disable --now openresty.service"
	eventually(t, bootTimeout, "status to say how to free the port", func() bool {
		out, _ := h.run(t.Context(), "sh", "-c", "headgate status 2>&1")
		namesPortHolder := strings.Contains(out, ", unit openresty.service)")
		return namesPortHolder && strings.Contains(out, fix)
	})
	h.mustRun(t, fix)
	awaitServing(t, h.address, rebindTimeout)
	h.awaitReady(t)
	assertLargeUploadWorks(t, h.address)
}
