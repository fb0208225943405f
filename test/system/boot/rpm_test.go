package boot

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
)

// stubPackages lists empty packages that satisfy the dependencies of headgate's rpm.
// The columns are the name, the version, and an optional extra capability that the package provides.
var standIns = [][3]string{
	{"nginx", "1.26.3"},
	{"nginx-mod-http-lua", "0.10.28"},
	{"lua-resty-core", "0.1.31"},
	{"lua-resty-lrucache", "0.15"},
	{"lua-cjson", "2.1.0"},
	{"openresty", "1.27.1"},
	{"systemd", "252"},
	{"logrotate", "3.18.0"},
	{"polkit", "0.117"},
	{"util-linux", "2.37.4"},
	{"bash", "5.1.8", "/bin/sh"},
}

// rpmHost is a host on which dnf installs headgate's rpm. It imitates Enterprise Linux (EL), but really runs Debian with rpm and dnf.
// The rpm database has only a stub of nginx. The real nginx comes from apt.
type red struct{ *host }

func TestTheRPMOnAHost(t *testing.T) {
	if runApart(t) {
		return
	}
	startBackend(t)
	r := newRed(t, theLab(), "edge6", 26)
	runStages(t, []stage{
		{"install", r.install},
		{"start", r.start},
		{"nginx is upgraded", r.nginxUpgraded},
		{"remove", r.remove},
		{"install with OpenResty", r.openresty},
	})
}

// TestUpgradeOfTheRPM upgrades from an earlier release to the working tree's version, downgrades, and upgrades again.
func TestUpgradeOfTheRPM(t *testing.T) {
	variantOf(t, "TestUpgradeOfAPair")
	if runApart(t) {
		return
	}
	startBackend(t)
	r := newRed(t, theLab(), "edge12", 32)
	r.dnf(t, "install headgate-"+oldVersion)
	runStages(t, []stage{
		{"the release serves", r.start},
		{"upgrade", func(t *testing.T) { r.change(t, "upgrade headgate", newVersion) }},
		{"downgrade", func(t *testing.T) { r.change(t, "downgrade headgate", oldVersion) }},
		{"upgrade again", func(t *testing.T) { r.change(t, "upgrade headgate", newVersion) }},
		{"reinstall", func(t *testing.T) { r.change(t, "reinstall headgate", newVersion) }},
		{"remove", r.remove},
	})
}

func newRed(t *testing.T, l lab, name string, number int) *red {
	t.Helper()
	l.index(t)
	l.yumRepository(t)
	r := &red{newHost(t, l, name, number)}
	r.write(t, "/etc/yum.repos.d/lab.repo", "[lab]\nname=lab\nbaseurl=file:///repo/rpm\ngpgcheck=0\n")
	r.write(t, "/etc/dnf/vars/releasever", "9\n") // dnf needs an EL version, and cannot detect one on Debian
	// As on EL, create the folder for GPG keys and run scriptlets in the host's network. Debian 13's rpm isolates them by default.
	r.must(t, "mkdir -p /etc/pki/rpm-gpg")
	r.write(t, "/etc/rpm/macros.transaction_unshare", "%__transaction_unshare %{nil}\n")
	r.write(t, "/etc/rpm/macros.dbpath", "%_dbpath /var/lib/rpm\n") // Debian keeps the database and its lock in the home folder
	return r
}

// createYumRepository creates the repository that the hosts see as /repo/rpm, with headgate's rpms and the stub packages.
func (l lab) yumRepository(t *testing.T) {
	t.Helper()
	dir := t.TempDir()
	for _, s := range standIns {
		recipe := fmt.Sprintf("{name: %s, version: %s, arch: noarch, maintainer: headgate developers, description: a stand-in, provides: [%q]}\n", s[0], s[1], s[2])
		if s[2] == "" {
			recipe = strings.Replace(recipe, `, provides: [""]`, "", 1)
		}
		if err := os.WriteFile(filepath.Join(dir, s[0]+".yaml"), []byte(recipe), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	const script = `mkdir rpm; ln *.rpm rpm; for f in "$1"/*.yaml; do "$2" package -f "$f" -p rpm -t rpm; done; createrepo_c --quiet rpm`
	if err := shell(t.Context(), l.repository(), script, dir, l.nfpm()); err != nil {
		t.Fatal(err)
	}
}

// dnf runs dnf non-interactively.
func (r *red) dnf(t *testing.T, what string) string {
	t.Helper()
	return r.must(t, "dnf --assumeyes --quiet "+what+" 2>&1")
}

func (r *red) installed(t *testing.T, name string) bool {
	t.Helper()
	_, err := r.run(t.Context(), "rpm", "--quiet", "-q", name)
	return err == nil
}

// testInstall checks that dnf pulls in nginx and its Lua module, and that the package starts and enables no unit.
func (r *red) install(t *testing.T) {
	r.dnf(t, "install headgate")
	for name, wanted := range map[string]bool{"nginx": true, "nginx-mod-http-lua": true, "lua-resty-core": true, "openresty": false} {
		if r.installed(t, name) != wanted {
			t.Errorf("%s installed: %t, want %t", name, !wanted, wanted)
		}
	}
	if !r.installed(t, "logrotate") {
		t.Error("the package has not pulled in logrotate")
	}
	r.nothingFailed(t)
	for _, unit := range []string{"headgate", "headgate-proxy", "headgate-vip"} {
		if s := r.state(t, unit); s != "inactive" {
			t.Errorf("%s is %s after the install", unit, s)
		}
		r.fails(t, "systemctl is-enabled "+unit)
	}
	r.must(t, "rpm --verify --nomode --nogroup headgate")       // systemd-tmpfiles changes the group of /etc/headgate
	r.must(t, "getent passwd headgate headgate-proxy")          // created by systemd-sysusers
	r.must(t, "test -d /var/lib/headgate -a -s "+configFile)    // created by systemd-tmpfiles
	r.must(t, "grep -qx 1 /proc/sys/net/ipv4/ip_nonlocal_bind") // set by the package's sysctl file
}

func (r *red) nothingFailed(t *testing.T) {
	t.Helper()
	if failed := strings.TrimSpace(r.must(t, "systemctl --failed --no-legend --plain")); failed != "" {
		t.Errorf("failed units: %s", failed)
	}
}

// testStart installs the real nginx, writes a configuration, and checks that the host serves.
func (r *red) start(t *testing.T) {
	r.apt(t, "install "+closure)
	if s := r.state(t, "nginx"); s != "inactive" {
		t.Errorf("the distribution's nginx is %s: it would take our ports", s)
	}
	r.write(t, "/etc/headgate/manifests/shop.yaml", objects)
	r.write(t, "/etc/headgate/headgate.yaml", "manifests: [/etc/headgate/manifests]\n")
	r.must(t, "systemctl enable --now headgate")
	serves(t, r.address, bootLimit)
}

// changeVersion runs a dnf command that replaces the package, under load. nginx must keep running, and headgate.yaml must stay unchanged.
func (r *red) change(t *testing.T, command, version string) {
	defer r.untouched(t)()
	during(t, r.address, "dnf "+command, func() {
		proxy := r.mainPID(t, "headgate-proxy")
		r.dnf(t, command)
		r.awaitVersion(t, version)
		if now := r.mainPID(t, "headgate-proxy"); now != proxy {
			t.Errorf("nginx was restarted: PID %s, before %s", now, proxy)
		}
	})
	if version == oldVersion {
		r.must(t, "rm -f "+configFile+".rpmnew") // the old package contains headgate.yaml, so rpm leaves this copy
	}
	r.must(t, "systemctl is-enabled headgate")
	r.nothingFailed(t)
}

// testNginxUpgrade replaces nginx's binary during a dnf transaction. The daemon must start the new binary, but only after the transaction.
func (r *red) nginxUpgraded(t *testing.T) {
	r.write(t, "/root/update.sh", "cp -a /usr/sbin/nginx /usr/sbin/nginx.new && mv /usr/sbin/nginx.new /usr/sbin/nginx && "+stillPending)
	r.write(t, "/root/update.yaml", "{name: update, version: 1.0.0, arch: noarch, scripts: {preinstall: update.sh}}")
	if err := shell(t.Context(), r.path("/root"), `"$1" package -f update.yaml -p rpm -t update.rpm`, theLab().nfpm()); err != nil {
		t.Fatal(err)
	}
	r.replacesProxy(t, "an update of nginx", func() { r.dnf(t, "install /root/update.rpm") })
	r.nothingFailed(t)
}

// testRemove checks that removing the package stops and disables all units, and saves the edited configuration as .rpmsave.
func (r *red) remove(t *testing.T) {
	edited := r.read(t, "/etc/headgate/headgate.yaml")
	r.dnf(t, "remove headgate")
	r.stopped(t, "nginx|headgate")
	r.must(t, "! find /etc/systemd/system -name 'headgate*' | grep .")
	r.must(t, "test ! -e /run/headgate")
	if kept := r.read(t, "/etc/headgate/headgate.yaml.rpmsave"); kept != edited {
		t.Errorf("headgate.yaml.rpmsave is not the administrator's:\n%s", kept)
	}
	r.nothingFailed(t)
}

// testInstallWithOpenResty checks that OpenResty satisfies the dependency on a proxy, so that dnf does not install nginx.
func (r *red) openresty(t *testing.T) {
	r.dnf(t, "install openresty headgate-"+newVersion)
	if r.installed(t, "nginx") || r.installed(t, "nginx-mod-http-lua") {
		t.Error("nginx came with OpenResty")
	}
	r.dnf(t, "remove headgate") // the unedited default configuration must not overwrite the earlier .rpmsave
	r.must(t, "test ! -e "+configFile+" && grep ^manifests: "+configFile+".rpmsave")
	r.nothingFailed(t)
}
