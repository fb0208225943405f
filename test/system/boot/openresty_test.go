package boot

import (
	"strings"
	"testing"
)

const (
	openResty  = "/usr/local/openresty/nginx/sbin/nginx"
	stockNginx = "/usr/sbin/nginx"
)

// openresty puts a package into the repository that has OpenResty's name, places and service, and in it Debian's nginx with its modules.
func (l lab) openresty(t *testing.T) {
	t.Helper()
	err := shell(t.Context(), t.TempDir(), `for name in nginx libnginx-mod-http-lua libnginx-mod-http-ndk lua-resty-core lua-resty-lrucache lua-cjson; do
	for deb in "$1/$name"_*.deb; do dpkg-deb -x "$deb" from; break; done
done
mkdir -p tree/DEBIAN tree/lib/systemd/system tree/usr/local/nginx/modules tree/usr/local/openresty/lualib tree/usr/local/openresty/nginx/{conf,sbin}
cp from/usr/sbin/nginx tree/usr/local/openresty/nginx/sbin/
cp from/usr/lib/nginx/modules/*.so tree/usr/local/nginx/modules/
cp -r from/usr/share/lua/5.1/{resty,ngx} tree/usr/local/openresty/lualib/
cp -L from/usr/lib/*/lua/5.1/cjson.so tree/usr/local/openresty/lualib/
libraries=$(for deb in "$1"/nginx_*.deb "$1"/libnginx-mod-http-lua_*.deb; do dpkg-deb -f "$deb" Depends; done | tr , '\n' | awk '$1 ~ /^lib/ && $1 !~ /nginx/ { print $1 }')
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
	l.index(t)
}

// openRestyBeside: a host that serves with nginx goes on with it when OpenResty is installed, and says so; OpenResty's service stays off,
// and from the next boot on OpenResty serves, and is replaced when its package is upgraded.
func (h *host) openRestyBeside(t *testing.T, l lab) {
	l.openresty(t)
	runs := func(want string) {
		t.Helper()
		if line := h.must(t, `tr '\0' ' ' </proc/$(systemctl show --value -p MainPID headgate-proxy)/cmdline`); !strings.Contains(line, "master process "+want+" ") {
			t.Errorf("%q runs, want %s", line, want)
		}
		uploads(t, h.address)
	}
	during(t, h.address, "install of OpenResty", func() { h.apt(t, "install openresty") })
	if s := h.state(t, "openresty"); s != "inactive" {
		t.Errorf("openresty.service is %s: it would take our ports", s)
	}
	during(t, h.address, "restarts beside OpenResty", func() {
		h.must(t, "systemctl restart headgate")
		h.ready(t)
		h.must(t, "headgate proxy upgrade && systemctl reload headgate-proxy && systemctl restart headgate-proxy")
	})
	h.ready(t)
	runs(stockNginx)
	if out := h.must(t, "headgate doctor 2>&1"); !strings.Contains(out, stockNginx+" is used until this host boots") {
		t.Errorf("doctor does not say which proxy runs, and why:\n%s", out)
	}

	h.reboot(t, l)
	serves(t, h.address, bootLimit)
	h.ready(t)
	runs(openResty)
	if s := h.state(t, "openresty"); s != "inactive" {
		t.Errorf("openresty.service is %s after a boot", s)
	}
	if out := h.must(t, "headgate doctor 2>&1"); !strings.Contains(out, openResty+" is used and not "+stockNginx) {
		t.Errorf("doctor does not say which proxy runs, and why:\n%s", out)
	}

	l.later(t, "openresty")
	l.index(t)
	h.replacesProxy(t, "an update of OpenResty", func() { h.apt(t, "install --only-upgrade openresty") })
	runs(openResty)

	// The administrator's word goes before all.
	h.write(t, "/etc/headgate/headgate.yaml", h.read(t, "/etc/headgate/headgate.yaml")+"proxy: {binary: "+stockNginx+"}\n")
	if out := h.fails(t, "headgate doctor 2>&1"); !strings.Contains(out, "-> systemctl restart headgate-proxy headgate") {
		t.Errorf("doctor does not say how to have the other proxy:\n%s", out)
	}
	during(t, h.address, "change from OpenResty to nginx", func() {
		h.must(t, "systemctl restart headgate-proxy headgate")
		h.ready(t)
	})
	runs(stockNginx)
}

// TestAnOpenRestyThatRanBefore is left alone, named with the command that stops it, and needs no nginx beside it.
func TestAnOpenRestyThatRanBefore(t *testing.T) {
	variantOf(t, "TestAnNginxThatRanBefore")
	if runApart(t) {
		return
	}
	l := theLab()
	l.openresty(t)
	startBackend(t)
	h := newHost(t, l, "edge8", 28)
	h.apt(t, "install openresty")
	if out := h.apt(t, "install headgate="+newVersion); !strings.Contains(out, "openresty.service is left running") {
		t.Errorf("the install does not tell of openresty.service:\n%s", out)
	}
	if s := h.state(t, "openresty"); s != "active" {
		t.Errorf("the OpenResty that ran before is %s", s)
	}
	h.must(t, "test ! -e "+stockNginx)
	h.write(t, "/etc/headgate/manifests/shop.yaml", objects)
	h.write(t, "/etc/headgate/headgate.yaml", "manifests: [/etc/headgate/manifests]\n")
	h.must(t, "systemctl enable --now --no-block headgate")
	const fix = "systemctl disable --now openresty.service"
	eventually(t, bootLimit, "status to say how to free the port", func() bool {
		out, _ := h.run(t.Context(), "sh", "-c", "headgate status 2>&1")
		return strings.Contains(out, ", unit openresty.service)") && strings.Contains(out, fix)
	})
	h.must(t, fix)
	serves(t, h.address, freedLimit)
	h.ready(t)
	uploads(t, h.address)
}
