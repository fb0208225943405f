package boot

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
)

// stubPackages lists empty packages that satisfy the dependencies of headgate's rpm.
var stubPackages = []struct{ name, version, provides string }{
	{name: "nginx", version: "1.26.3"},
	{name: "nginx-mod-http-lua", version: "0.10.28"},
	{name: "lua-resty-core", version: "0.1.31"},
	{name: "lua-resty-lrucache", version: "0.15"},
	{name: "lua-cjson", version: "2.1.0"},
	{name: "openresty", version: "1.27.1"},
	{name: "systemd", version: "252"},
	{name: "logrotate", version: "3.18.0"},
	{name: "polkit", version: "0.117"},
	{name: "util-linux", version: "2.37.4"},
	{name: "bash", version: "5.1.8", provides: "/bin/sh"},
}

// rpmHost is a host on which dnf installs headgate's rpm. It imitates Enterprise Linux (EL), but really runs Debian with rpm and dnf.
// The rpm database has only a stub of nginx. The real nginx comes from apt.
type rpmHost struct{ *host }

func TestTheRPMOnAHost(t *testing.T) {
	if runInOwnProcess(t) {
		return
	}
	startBackend(t)
	r := newRPMHost(t, currentLab(), "edge6", 26)
	runStages(t, []stage{
		{"install", r.testInstall},
		{"start", r.testStart},
		{"nginx is upgraded", r.testNginxUpgrade},
		{"remove", r.testRemove},
		{"install with OpenResty", r.testInstallWithOpenResty},
	})
}

func TestUpgradeOfTheRPM(t *testing.T) {
	skipUnlessVariants(t, "TestUpgradeOfAPair")
	if runInOwnProcess(t) {
		return
	}
	startBackend(t)
	r := newRPMHost(t, currentLab(), "edge12", 32)
	r.dnf(t, "install headgate-"+oldVersion)
	runStages(t, []stage{
		{"the release serves", r.testStart},
		{"upgrade", func(t *testing.T) { r.changeVersion(t, "upgrade headgate", newVersion) }},
		{"downgrade", func(t *testing.T) { r.changeVersion(t, "downgrade headgate", oldVersion) }},
		{"upgrade again", func(t *testing.T) { r.changeVersion(t, "upgrade headgate", newVersion) }},
		{"reinstall", func(t *testing.T) { r.changeVersion(t, "reinstall headgate", newVersion) }},
		{"remove", r.testRemove},
	})
}

func newRPMHost(t *testing.T, l lab, name string, lastOctet int) *rpmHost {
	t.Helper()
	l.indexRepository(t)
	l.createYumRepository(t)
	r := &rpmHost{newHost(t, l, name, lastOctet)}
	r.write(t, "/etc/yum.repos.d/lab.repo", "[lab]\nname=lab\nbaseurl=file:///repo/rpm\ngpgcheck=0\n")
	r.write(t, "/etc/dnf/vars/releasever", "9\n") // dnf needs an EL version, and cannot detect one on Debian
	r.mustRun(t, "mkdir -p /etc/pki/rpm-gpg")     // EL has this folder for GPG keys
	// As on EL, run the packages' scriptlets in the host's network namespace. Debian 13's rpm isolates them by default.
	r.write(t, "/etc/rpm/macros.transaction_unshare", "%__transaction_unshare %{nil}\n")
	r.write(t, "/etc/rpm/macros.dbpath", "%_dbpath /var/lib/rpm\n") // by default, Debian keeps rpm's database and lock in the home folder
	return r
}

func (l lab) createYumRepository(t *testing.T) {
	t.Helper()
	dir := t.TempDir()
	for _, stub := range stubPackages {
		providesField := ""
		if stub.provides != "" {
			providesField = fmt.Sprintf(", provides: [%q]", stub.provides)
		}
		nfpmConfig := fmt.Sprintf("{name: %s, version: %s, arch: noarch, maintainer: headgate developers, description: a stand-in%s}\n",
			stub.name, stub.version, providesField)
		if err := os.WriteFile(filepath.Join(dir, stub.name+".yaml"), []byte(nfpmConfig), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	const script = `mkdir rpm; ln *.rpm rpm; for f in "$1"/*.yaml; do "$2" package -f "$f" -p rpm -t rpm; done; createrepo_c --quiet rpm`
	if err := shell(t.Context(), l.repository(), script, dir, l.nfpm()); err != nil {
		t.Fatal(err)
	}
}

func (r *rpmHost) dnf(t *testing.T, arguments string) string {
	t.Helper()
	return r.mustRun(t, "dnf --assumeyes --quiet "+arguments+" 2>&1")
}

func (r *rpmHost) isInstalled(t *testing.T, name string) bool {
	t.Helper()
	_, err := r.run(t.Context(), "rpm", "--quiet", "-q", name)
	return err == nil
}

func (r *rpmHost) testInstall(t *testing.T) {
	r.dnf(t, "install headgate")
	for name, wanted := range map[string]bool{"nginx": true, "nginx-mod-http-lua": true, "lua-resty-core": true, "openresty": false} {
		if r.isInstalled(t, name) != wanted {
			t.Errorf("%s installed: %t, want %t", name, !wanted, wanted)
		}
	}
	if !r.isInstalled(t, "logrotate") {
		t.Error("the package has not pulled in logrotate")
	}
	r.assertNoFailedUnits(t)
	for _, unit := range []string{"headgate", "headgate-proxy", "headgate-vip"} {
		if s := r.unitState(t, unit); s != "inactive" {
			t.Errorf("%s is %s after the install", unit, s)
		}
		r.mustFail(t, "systemctl is-enabled "+unit)
	}
	r.mustRun(t, "rpm --verify --nomode --nogroup headgate")       // systemd-tmpfiles changes the group of /etc/headgate
	r.mustRun(t, "getent passwd headgate headgate-proxy")          // created by systemd-sysusers
	r.mustRun(t, "test -d /var/lib/headgate -a -s "+configFile)    // created by systemd-tmpfiles
	r.mustRun(t, "grep -qx 1 /proc/sys/net/ipv4/ip_nonlocal_bind") // set by the package's sysctl file
}

func (r *rpmHost) assertNoFailedUnits(t *testing.T) {
	t.Helper()
	if failed := strings.TrimSpace(r.mustRun(t, "systemctl --failed --no-legend --plain")); failed != "" {
		t.Errorf("failed units: %s", failed)
	}
}

func (r *rpmHost) testStart(t *testing.T) {
	r.apt(t, "install "+proxyPackages)
	if s := r.unitState(t, "nginx"); s != "inactive" {
		t.Errorf("the distribution's nginx is %s: it would take our ports", s)
	}
	r.write(t, "/etc/headgate/manifests/shop.yaml", shopManifests)
	r.write(t, "/etc/headgate/headgate.yaml", "manifests: [/etc/headgate/manifests]\n")
	r.mustRun(t, "systemctl enable --now headgate")
	awaitServing(t, r.address, bootTimeout)
}

// changeVersion runs a dnf command that replaces the package, under load. nginx must keep running, and headgate.yaml must stay unchanged.
func (r *rpmHost) changeVersion(t *testing.T, command, version string) {
	checkConfigUnchanged := r.recordConfigState(t)
	defer checkConfigUnchanged()
	assertNoLossDuring(t, r.address, "dnf "+command, func() {
		proxyPID := r.mainPID(t, "headgate-proxy")
		r.dnf(t, command)
		r.awaitVersion(t, version)
		if now := r.mainPID(t, "headgate-proxy"); now != proxyPID {
			t.Errorf("nginx was restarted: PID %s, before %s", now, proxyPID)
		}
	})
	r.mustRun(t, "systemctl is-enabled headgate")
	r.assertNoFailedUnits(t)
}

// testNginxUpgrade replaces nginx's binary during a dnf transaction. The daemon must start the new binary, but only after the transaction.
func (r *rpmHost) testNginxUpgrade(t *testing.T) {
	// Build a package whose install script swaps the binary for a copy, and then checks that the daemon waits for dnf.
	r.write(t,
		"/root/update.sh", "cp -a /usr/sbin/nginx /usr/sbin/nginx.new && mv /usr/sbin/nginx.new /usr/sbin/nginx && "+checkUpdatePendingScript)
	r.write(t, "/root/update.yaml", "{name: update, version: 1.0.0, arch: noarch, scripts: {preinstall: update.sh}}")
	if err := shell(t.Context(), r.path("/root"), `"$1" package -f update.yaml -p rpm -t update.rpm`, currentLab().nfpm()); err != nil {
		t.Fatal(err)
	}
	r.assertProxyReplaced(t, "an update of nginx", func() { r.dnf(t, "install /root/update.rpm") })
	r.assertNoFailedUnits(t)
}

func (r *rpmHost) testRemove(t *testing.T) {
	edited := r.read(t, "/etc/headgate/headgate.yaml")
	r.dnf(t, "remove headgate")
	r.assertStopped(t, "nginx|headgate")
	r.mustRun(t, "! find /etc/systemd/system -name 'headgate*' | grep .")
	r.mustRun(t, "test ! -e /run/headgate")
	if kept := r.read(t, "/etc/headgate/headgate.yaml.rpmsave"); kept != edited {
		t.Errorf("headgate.yaml.rpmsave is not the administrator's:\n%s", kept)
	}
	r.assertNoFailedUnits(t)
}

func (r *rpmHost) testInstallWithOpenResty(t *testing.T) {
	r.dnf(t, "install openresty headgate-"+newVersion)
	if r.isInstalled(t, "nginx") || r.isInstalled(t, "nginx-mod-http-lua") {
		t.Error("nginx came with OpenResty")
	}
	// This removal must not overwrite the .rpmsave that testRemove has left, because the default configuration was not edited.
	r.dnf(t, "remove headgate")
	r.mustRun(t, "test ! -e "+configFile+" && grep ^manifests: "+configFile+".rpmsave")
	r.assertNoFailedUnits(t)
}
