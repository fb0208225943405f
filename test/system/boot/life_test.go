package boot

import (
	"encoding/json"
	"fmt"
	"net/http/httptest"
	"os"
	"path/filepath"
	"regexp"
	"strconv"
	"strings"
	"testing"
	"time"

	"headgate/gateway/nginxconf"
	"headgate/ops/doctor"
	"headgate/test/kit/apiserver"
)

// hostLifecycle is the state of TestTheLifeOfAHost, which takes one booted host from the installation of the package to its purge.
//
// The package has four systemd units: headgate (the daemon, which reads the cluster), headgate-proxy (nginx), headgate-stream (the TCP
// proxy for TLS passthrough) and headgate-vip (which manages virtual IP addresses and routes).
type life struct {
	*host
	lab        lab
	cluster    *apiserver.Cluster
	kubeconfig string
	vault      *httptest.Server // the backend for TLS passthrough
}

func TestTheLifeOfAHost(t *testing.T) {
	if runApart(t) {
		return
	}
	l := theLab()
	l.index(t)
	startBackend(t)
	cluster, kubeconfig := startCluster(t)
	moveBackendToNode(t, cluster)
	a := &life{host: newHost(t, l, "edge1", 11), lab: l, cluster: cluster, kubeconfig: kubeconfig, vault: startVault(t)}
	runStages(t, []stage{
		{"install", a.install},
		{"unconfigured", a.unconfigured},
		{"first start", a.firstStart},
		{"large bodies", a.largeBodies},
		{"doctor", a.doctor},
		{"hardening", a.hardening},
		{"routes", a.routes},
		{"tunnel", a.tunnel},
		{"passwords", a.passwords},
		{"passthrough", a.passthrough},
		{"bad configuration", a.badConfiguration},
		{"the daemon dies", a.daemonDies},
		{"the daemon hangs", a.daemonHangs},
		{"the proxy dies", a.proxyDies},
		{"the proxy is restarted", a.proxyRestarted},
		{"the daemon's rights", a.rights},
		{"upgrade", a.upgrade},
		{"nginx is upgraded", a.nginxUpgraded},
		{"needrestart", a.needrestart},
		{"reboot", a.reboots},
		{"reboot with a mistake in the configuration", a.rebootWithMistake},
		{"deleted log files", a.deletedLogs},
		{"reboot without the cluster", a.rebootWithoutCluster},
		{"remove and purge", a.removed},
	})
}

// testInstall checks that installing the package starts no unit and opens no port.
func (a *life) install(t *testing.T) {
	a.apt(t, "install headgate="+newVersion)
	if failed := strings.TrimSpace(a.must(t, "systemctl --failed --no-legend --plain")); failed != "" {
		t.Errorf("failed units: %s", failed)
	}
	for _, unit := range []string{"nginx", "headgate", "headgate-proxy", "headgate-stream", "headgate-vip"} {
		if s := a.state(t, unit); s != "inactive" {
			t.Errorf("%s is %s after the install", unit, s)
		}
	}
	for _, port := range []string{"80", "443"} {
		if err := refuses(a.address, port); err != nil {
			t.Errorf("port %s: %v", port, err)
		}
	}
	a.must(t, "systemctl start nginx") // the package keeps the distribution's unit from starting
	if s := a.state(t, "nginx"); s != "inactive" {
		t.Errorf("the distribution's nginx is %s after a start: it would take our ports", s)
	}
	a.must(t, "systemd-analyze verify --man=no /usr/lib/systemd/system/headgate*.service")
	a.must(t, "man -w headgate >/dev/null 2>&1 || test -e /usr/share/man/man1/headgate.1.gz")
}

// testStartWithoutConfig checks that an unconfigured daemon logs how to configure it, and that systemd does not keep restarting it.
func (a *life) unconfigured(t *testing.T) {
	a.fails(t, "systemctl start headgate")
	log := a.must(t, "journalctl -u headgate -o cat --no-pager")
	if !strings.Contains(log, `write "kubeconfig: FILE"`) {
		t.Errorf("the log does not say what to write:\n%s", log)
	}
	if s := a.state(t, "headgate"); s != "failed" {
		t.Errorf("headgate is %s: it should have given up", s)
	}
	if n := strings.TrimSpace(a.must(t, "systemctl show --value -p NRestarts headgate")); n != "0" {
		t.Errorf("systemd restarted the unconfigured daemon %s times", n)
	}
	a.must(t, "systemctl stop headgate-proxy headgate-stream headgate-vip; systemctl reset-failed")
}

// testFirstStart checks that a kubeconfig and one uncommented line of the shipped configuration are enough to serve traffic.
func (a *life) firstStart(t *testing.T) {
	a.write(t, "/etc/headgate/kubeconfig", a.kubeconfig)
	a.must(t, "chgrp headgate /etc/headgate/kubeconfig && chmod 0640 /etc/headgate/kubeconfig")
	config := a.read(t, "/etc/headgate/headgate.yaml")
	edited := strings.Replace(config, "#kubeconfig:", "kubeconfig:", 1)
	if edited == config {
		t.Fatalf("the shipped configuration has no line for the kubeconfig:\n%s", config)
	}
	a.write(t, "/etc/headgate/headgate.yaml", edited)
	from := time.Now()
	a.must(t, "systemctl enable --now headgate")
	serves(t, a.address, bootLimit)
	t.Logf("served %s after the start", time.Since(from).Round(time.Millisecond))
	if s := a.must(t, "systemctl show --value -p StatusText headgate"); !strings.Contains(s, "revision") {
		t.Errorf("systemctl status says %q", s)
	}
	eventually(t, bootLimit, "headgate-vip to run without a VIP", func() bool { return a.state(t, "headgate-vip") == "active" })
	a.must(t, "headgate status --wait")
}

// testLargeBodiesGoToDisk checks that nginx keeps large bodies and its response cache on disk, despite its unit's sandbox.
func (a *life) largeBodies(t *testing.T) {
	uploads(t, a.address)
	for _, kind := range nginxconf.TempFolders() {
		a.must(t, fmt.Sprintf(`test "$(readlink -f /run/headgate/temp/%[1]s)" = /var/lib/headgate/bodies/%[1]s`, kind))
	}
	found := a.must(t, `find $(readlink -f /run/headgate/temp/cache*) -prune -user headgate-proxy ! -perm /077`)
	if strings.Count(found, "/var/lib/headgate/bodies/cache") != len(nginxconf.CacheFolders()) {
		t.Errorf("not all folders of the cache are on the disk, and only for the proxy's user:\n%s", found)
	}
	if log := a.must(t, "journalctl -u headgate-proxy -o cat --no-pager"); strings.Contains(log, "bodies take memory") {
		t.Errorf("the proxy's unit cannot write to the disk:\n%s", log)
	}
}

// testDoctor checks that `headgate doctor` has no warning on a healthy host.
// It must also detect a file that root can read but the daemon's user cannot, and print the fix.
func (a *life) doctor(t *testing.T) {
	out := a.must(t, "headgate doctor 2>&1")
	for line := range strings.Lines(out) {
		// Some warnings are expected: the test network has no name server, test tokens last only an hour, and containers have a low limit of
		// open files.
		ofTheLab := strings.HasPrefix(line, "warn  dns ") || strings.Contains(line, "the token expires") || strings.HasPrefix(line, "warn  limits ")
		ofDebian12 := strings.Contains(line, "nginx 1.22.1 delays HTTP/2 response headers")
		if strings.HasPrefix(line, "warn") && !ofTheLab && !ofDebian12 {
			t.Errorf("on a host that serves doctor finds:\n%s", out)
			break
		}
	}
	var report doctor.Report
	if err := json.Unmarshal([]byte(a.must(t, "headgate doctor -o json")), &report); err != nil || len(report.Lines) == 0 {
		t.Errorf("doctor -o json: %v", err)
	}
	a.must(t, "chmod 0600 /etc/headgate/kubeconfig")
	const fix = "chgrp headgate /etc/headgate/kubeconfig && chmod 0640 /etc/headgate/kubeconfig"
	if out := a.fails(t, "headgate doctor 2>&1"); !strings.Contains(out, "cannot read /etc/headgate/kubeconfig") || !strings.Contains(out, "-> "+fix) {
		t.Errorf("doctor does not tell of a kubeconfig that the daemon cannot read:\n%s", out)
	}
	a.must(t, fix+" && headgate doctor")
}

var exposure = regexp.MustCompile(`Overall exposure level for (\S+): ([0-9.]+)`)

// testHardening checks the units' sandboxing. `systemd-analyze security` scores the exposure from 0 (best) to 10.
func (a *life) hardening(t *testing.T) {
	for unit, most := range map[string]float64{"headgate.service": 1.8, "headgate-proxy.service": 1.8, "headgate-stream.service": 1.8, "headgate-vip.service": 2.5} {
		out := a.must(t, "systemd-analyze security --no-pager "+unit+" | tail -n 1")
		m := exposure.FindStringSubmatch(out)
		if m == nil {
			t.Fatalf("systemd-analyze says %q", out)
		}
		score, err := strconv.ParseFloat(m[2], 64)
		if err != nil || score > most {
			t.Errorf("%s has exposure %s, at most %.1f is wanted", m[1], m[2], most)
		}
	}
	// ps truncates a long user name and appends "+".
	if user := strings.TrimSpace(a.must(t, `ps -o user= -p "$(systemctl show --value -p MainPID headgate-proxy)"`)); !strings.HasPrefix("headgate-proxy", strings.TrimSuffix(user, "+")) {
		t.Errorf("nginx's master runs as %q", user)
	}
	// A compromised nginx worker must not be able to read these paths.
	for _, file := range []string{"/etc/headgate/kubeconfig", "/run/headgate/admin/admin.sock", "/run/headgate/vip"} {
		a.fails(t, "setpriv --reuid=headgate-proxy --regid=headgate-proxy --init-groups test -r "+file)
	}
}

// testReloadOfInvalidConfig checks that the reload fails and logs the invalid key, while the host keeps serving.
func (a *life) badConfiguration(t *testing.T) {
	good := a.read(t, "/etc/headgate/headgate.yaml")
	during(t, a.address, "the reload of a bad configuration", func() {
		a.write(t, "/etc/headgate/headgate.yaml", good+"\nmaxBodySize: plenty\n")
		a.fails(t, "systemctl reload headgate")
		if log := a.must(t, "journalctl -u headgate -o cat --no-pager -n 30"); !strings.Contains(log, "maxBodySize") {
			t.Errorf("the log does not name the key:\n%s", log)
		}
	})
	a.write(t, "/etc/headgate/headgate.yaml", good)
	a.must(t, "systemctl reload headgate")
	if s := a.state(t, "headgate"); s != "active" {
		t.Errorf("headgate is %s", s)
	}
}

// mainPID returns the PID of a unit's main process inside the host's container, or "0" if the unit is not running.
func (h *host) mainPID(t *testing.T, unit string) string {
	t.Helper()
	return strings.TrimSpace(h.must(t, "systemctl show --value -p MainPID "+unit))
}

// awaitRestart waits until the unit is active with a new main process.
func (a *life) another(t *testing.T, unit, pid string) {
	t.Helper()
	eventually(t, bootLimit, "another process of "+unit, func() bool {
		now := a.mainPID(t, unit)
		return now != pid && now != "0" && a.state(t, unit) == "active"
	})
}

func (a *life) daemonDies(t *testing.T) {
	during(t, a.address, "kill -9 of the daemon", func() {
		pid := a.mainPID(t, "headgate")
		a.must(t, "kill -KILL "+pid)
		a.another(t, "headgate", pid)
	})
	during(t, a.address, "restart of the daemon", func() { a.must(t, "systemctl restart headgate") })
}

// testDaemonHangs freezes the daemon. systemd's watchdog must restart it, and the journal must contain a goroutine dump.
func (a *life) daemonHangs(t *testing.T) {
	const drop = "/run/systemd/system/headgate.service.d/watchdog.conf"
	a.must(t, "mkdir -p "+filepath.Dir(drop)+" && printf '[Service]\\nWatchdogSec=3s\\n' > "+drop+" && systemctl daemon-reload && systemctl restart headgate")
	during(t, a.address, "a daemon that hangs", func() {
		pid := a.mainPID(t, "headgate")
		a.must(t, "kill -STOP "+pid)
		a.another(t, "headgate", pid)
	})
	a.must(t, "journalctl -u headgate -o cat --no-pager | grep -q 'Watchdog timeout'")
	a.must(t, "journalctl -u headgate -o cat --no-pager | grep -q '^goroutine [0-9]'")
	a.must(t, "rm -r "+filepath.Dir(drop)+" && systemctl daemon-reload && systemctl restart headgate")
}

func (a *life) proxyDies(t *testing.T) {
	during(t, a.address, "kill -9 of nginx's master", func() {
		pid := a.mainPID(t, "headgate-proxy")
		a.must(t, "kill -KILL "+pid)
		a.another(t, "headgate-proxy", pid)
	})
	// Killing the master together with all workers does cause an outage, but the host must recover by itself.
	a.must(t, "systemctl kill --signal=KILL headgate-proxy")
	t.Logf("all of nginx killed: served again after %s", serves(t, a.address, bootLimit).Round(time.Millisecond))
	a.ready(t)
}

// ready waits until the host serves the newest state, with all processes of the installed version.
func (h *host) ready(t *testing.T) {
	t.Helper()
	h.must(t, "headgate status --wait="+bootLimit.String())
}

func (a *life) proxyRestarted(t *testing.T) {
	for _, command := range []string{"systemctl restart headgate-proxy", "systemctl reload headgate-proxy", "headgate proxy upgrade", "headgate proxy upgrade"} {
		during(t, a.address, command, func() { a.must(t, command) })
	}
	a.ready(t)
	a.must(t, "systemctl stop headgate-proxy")
	a.stopped(t, "nginx")
	a.must(t, "systemctl start headgate-proxy")
	serves(t, a.address, bootLimit)
	a.ready(t)
}

// testDaemonPrivileges checks that systemd lets the daemon's user reload the proxy, and do nothing else.
func (a *life) rights(t *testing.T) {
	as := "setpriv --reuid=headgate --regid=headgate --init-groups "
	a.must(t, as+"systemctl --no-ask-password reload headgate-proxy.service")
	for _, refused := range []string{
		"stop headgate-proxy.service", "restart headgate-proxy.service", "reload headgate-vip.service", "restart dbus.service",
		"start nginx.service", "daemon-reload", "reboot",
	} {
		a.fails(t, as+"systemctl --no-ask-password "+refused)
	}
	if s := a.state(t, "headgate-proxy"); s != "active" {
		t.Errorf("the proxy is %s", s)
	}
}

// testDowngradeAndUpgrade installs an earlier release and then the current version, under load.
// The edited configuration must stay unchanged, and neither nginx nor headgate-stream may restart.
func (a *life) upgrade(t *testing.T) {
	defer a.untouched(t)()
	for _, step := range []struct{ version, options string }{
		{oldVersion, "--allow-downgrades -o Dpkg::Options::=--force-confold"}, // headgate.yaml is a conffile in the old package
		{newVersion, ""},
	} {
		a.must(t, takeTemporary)
		a.must(t, "systemctl stop headgate-vip") // release 0.1 did not run this unit on a host without VIPs
		during(t, a.address, "install of "+step.version, func() {
			proxy, stream := a.mainPID(t, "headgate-proxy"), a.mainPID(t, "headgate-stream")
			a.apt(t, "install "+step.options+" headgate="+step.version)
			a.awaitVersion(t, step.version)
			a.passesThrough(t)
			if a.mainPID(t, "headgate-proxy") != proxy || a.mainPID(t, "headgate-stream") != stream {
				t.Error("nginx or the stream process was restarted")
			}
		})
		a.must(t, "rm -f "+configFile+".dpkg-dist")
		uploads(t, a.address)
	}
}

// testNginxUpgrade upgrades the distribution's nginx packages. headgate's package must then replace the running nginx master.
func (a *life) nginxUpgraded(t *testing.T) {
	for _, name := range []string{"nginx", "libnginx-mod-http-lua"} {
		a.lab.later(t, name)
	}
	a.lab.index(t)
	a.replacesProxy(t, "an update of nginx", func() { a.apt(t, "install --only-upgrade nginx libnginx-mod-http-lua") })
	a.ready(t)
	uploads(t, a.address)
	if s := a.state(t, "nginx"); s != "inactive" {
		t.Errorf("nginx.service is %s", s)
	}
}

// addNewerVersion adds a copy of a package to the repository, with a higher version number.
func (l lab) later(t *testing.T, name string) {
	t.Helper()
	found, err := filepath.Glob(filepath.Join(l.repository(), name+"_*.deb"))
	if err != nil || len(found) != 1 {
		t.Fatalf("packages %s: %v, %v", name, found, err)
	}
	err = shell(t.Context(), t.TempDir(), `dpkg-deb -R "$1" tree && sed -i 's/^Version: .*/&+later1/' tree/DEBIAN/control &&
		find tree/usr -type f -exec touch {} + && dpkg-deb -b tree "$2" >/dev/null`, found[0], strings.TrimSuffix(found[0], ".deb")+"+later1.deb")
	if err != nil {
		t.Fatal(err)
	}
}

// testNeedrestart runs Debian's needrestart, which restarts services that use outdated files. It must leave headgate's nginx alone.
func (a *life) needrestart(t *testing.T) {
	proxy := a.mainPID(t, "headgate-proxy")
	during(t, a.address, "needrestart -r a", func() { a.must(t, "touch /usr/sbin/nginx; needrestart -r a -q; true") })
	if now := a.mainPID(t, "headgate-proxy"); now != proxy {
		t.Errorf("needrestart restarted nginx")
	}
}

func (a *life) reboots(t *testing.T) {
	a.reboot(t, a.lab)
	serves(t, a.address, bootLimit)
	t.Logf("served %s after the power was switched on, at the latest", time.Since(a.started).Round(time.Millisecond))
	a.ready(t)
}

// testRebootWithInvalidConfig checks that the units start with the last valid configuration, and that each logs the error once.
func (a *life) rebootWithMistake(t *testing.T) {
	good := a.read(t, "/etc/headgate/headgate.yaml")
	a.write(t, "/etc/headgate/headgate.yaml", good+"\nmaxBodySize: plenty\n")
	a.reboot(t, a.lab)
	serves(t, a.address, bootLimit)
	eventually(t, bootLimit, "the daemon to start", func() bool { return a.state(t, "headgate") == "active" })
	a.says(t, "! headgate status", "the configuration file is invalid")
	a.fails(t, "headgate check")
	a.passesThrough(t)
	for _, unit := range []string{"headgate", "headgate-proxy", "headgate-vip"} {
		if log := a.must(t, "journalctl --boot -p err -u "+unit+" -o cat --no-pager"); strings.Count(log, "is not a size") != 1 {
			t.Errorf("%s does not say once what is wrong:\n%s", unit, log)
		}
		if n := strings.TrimSpace(a.must(t, "systemctl show --value -p NRestarts "+unit)); n != "0" {
			t.Errorf("%s restarts of %s", n, unit)
		}
	}
	during(t, a.address, "restart of the proxy with a mistake in the configuration", func() { a.must(t, "systemctl restart headgate-proxy") })
	a.write(t, "/etc/headgate/headgate.yaml", good)
	a.must(t, "systemctl reload headgate")
	a.ready(t)
}

// testMissingLogFile adds a custom nginx configuration that names a missing log file and denies a client.
// Both a reload and a restart of the proxy must create the log file, so that the deny rule stays in effect.
func (a *life) deletedLogs(t *testing.T) {
	const directives = "/etc/headgate/nginx/server/own.conf"
	const proxyWrites = "setpriv --reuid=headgate-proxy --regid=headgate-proxy --init-groups test -w /var/log/headgate/own.log"
	a.must(t, "install -d -m 755 /etc/headgate/nginx /etc/headgate/nginx/server")
	a.must(t, "echo 'access_log /var/log/headgate/own.log; deny 192.0.2.231;' >"+directives+" && chmod 644 "+directives)
	a.must(t, "headgate reload && "+proxyWrites)
	a.must(t, "rm /var/log/headgate/own.log && systemctl restart headgate-proxy && "+proxyWrites)
	a.ready(t)
	a.must(t, "grep -rq 'deny 192.0.2.231' /run/headgate/tls")
	a.must(t, "rm "+directives+" && headgate reload && rm /var/log/headgate/own.log")
}

// testRebootWithoutCluster reboots while the API server is down. The host must serve its last known state, and report that it is degraded.
func (a *life) rebootWithoutCluster(t *testing.T) {
	a.cluster.Stop(t)
	a.reboot(t, a.lab)
	serves(t, a.address, bootLimit)
	t.Logf("served %s after the power was switched on, at the latest", time.Since(a.started).Round(time.Millisecond))
	eventually(t, bootLimit, "headgate to be active", func() bool { return a.state(t, "headgate") == "active" })
	if s := a.must(t, "systemctl show --value -p StatusText headgate"); !strings.Contains(s, "degraded") {
		t.Errorf("systemctl status says %q", s)
	}
	a.must(t, "systemctl stop headgate && systemctl restart headgate-proxy")
	serves(t, a.address, bootLimit) // the proxy restores its state without the daemon
	a.asksForPassword(t)
	a.cluster.Resume(t)
	a.must(t, "systemctl start headgate")
	a.ready(t)
}

// testRemoveAndPurge checks that `apt remove` keeps the configuration and state, that `apt purge` keeps nothing, and that the package
// can be installed again after either.
func (a *life) removed(t *testing.T) {
	a.apt(t, "remove headgate")
	a.stopped(t, "nginx|headgate")
	if left := a.podRoutes(t); left != "" {
		t.Errorf("routes after remove: %s", left)
	}
	for _, kept := range []string{"/etc/headgate/headgate.yaml", "/etc/headgate/kubeconfig", "/var/lib/headgate/state.log"} {
		if _, err := os.Stat(a.path(kept)); err != nil {
			t.Errorf("after remove: %v", err)
		}
	}
	a.apt(t, "install headgate="+newVersion)
	a.must(t, "systemctl start headgate")
	serves(t, a.address, bootLimit)
	a.purge(t)
	a.apt(t, "install headgate="+newVersion)
	a.must(t, "headgate version && cmp /usr/share/headgate/headgate.yaml "+configFile)
}

// purge purges the package, and checks that no file, user, group or failed unit is left.
func (h *host) purge(t *testing.T) {
	t.Helper()
	h.apt(t, "purge headgate")
	left := h.must(t, `find / -xdev -name '*headgate*' -not -path '/proc/*' -not -path '/repo/*' -not -path '/var/lib/apt/*' `+
		`-not -path '/var/cache/apt/*' -not -path '/sys/*'; find /run -name '*headgate*'; `+
		`getent passwd headgate headgate-proxy; getent group headgate headgate-proxy; true`)
	if left = strings.TrimSpace(left); left != "" {
		t.Errorf("after purge there is still:\n%s", left)
	}
	if failed := strings.TrimSpace(h.must(t, "systemctl --failed --no-legend --plain")); failed != "" {
		t.Errorf("failed units after purge: %s", failed)
	}
}
