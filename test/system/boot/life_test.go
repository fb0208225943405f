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

type hostLifecycle struct {
	*host
	lab        lab
	cluster    *apiserver.Cluster
	kubeconfig string
	tlsBackend *httptest.Server // the backend for TLS passthrough
}

func TestTheLifeOfAHost(t *testing.T) {
	if runInOwnProcess(t) {
		return
	}
	l := currentLab()
	l.indexRepository(t)
	startBackend(t)
	cluster, kubeconfig := startCluster(t)
	moveBackendToNode(t, cluster) // the host now needs a route through a simulated node to reach the backend

	const lastOctet = 11
	lifecycle := &hostLifecycle{
		host: newHost(t, l, "edge1", lastOctet), lab: l, cluster: cluster, kubeconfig: kubeconfig, tlsBackend: startTLSBackend(t),
	}
	runStages(t, []stage{
		{"install", lifecycle.testInstall},
		{"unconfigured", lifecycle.testStartWithoutConfig},
		{"first start", lifecycle.testFirstStart},
		{"large bodies", lifecycle.testLargeBodiesGoToDisk},
		{"doctor", lifecycle.testDoctor},
		{"hardening", lifecycle.testHardening},
		{"routes", lifecycle.testPodRoutes},
		{"tunnel", lifecycle.testVXLANInSandbox},
		{"passwords", lifecycle.testBasicAuth},
		{"passthrough", lifecycle.testTLSPassthrough},
		{"bad configuration", lifecycle.testReloadOfInvalidConfig},
		{"the daemon dies", lifecycle.testDaemonDies},
		{"the daemon hangs", lifecycle.testDaemonHangs},
		{"the proxy dies", lifecycle.testProxyDies},
		{"the proxy is restarted", lifecycle.testProxyRestarts},
		{"the daemon's rights", lifecycle.testDaemonPrivileges},
		{"upgrade", lifecycle.testDowngradeAndUpgrade},
		{"nginx is upgraded", lifecycle.testNginxUpgrade},
		{"needrestart", lifecycle.testNeedrestart},
		{"reboot", lifecycle.testReboot},
		{"reboot with a mistake in the configuration", lifecycle.testRebootWithInvalidConfig},
		{"deleted log files", lifecycle.testMissingLogFile},
		{"reboot without the cluster", lifecycle.testRebootWithoutCluster},
		{"remove and purge", lifecycle.testRemoveAndPurge},
	})
}

// testInstall installs the package of the working tree (newVersion). That must start no unit and open no port.
func (h *hostLifecycle) testInstall(t *testing.T) {
	h.apt(t, "install headgate="+newVersion)
	if failed := strings.TrimSpace(h.mustRun(t, "systemctl --failed --no-legend --plain")); failed != "" {
		t.Errorf("failed units: %s", failed)
	}
	for _, unit := range []string{"nginx", "headgate", "headgate-proxy", "headgate-stream", "headgate-vip"} {
		if s := h.unitState(t, unit); s != "inactive" {
			t.Errorf("%s is %s after the install", unit, s)
		}
	}
	for _, port := range []string{"80", "443"} {
		if err := checkPortClosed(h.address, port); err != nil {
			t.Errorf("port %s: %v", port, err)
		}
	}
	h.mustRun(t, "systemctl start nginx") // the command succeeds, but the package keeps the distribution's unit from starting
	if s := h.unitState(t, "nginx"); s != "inactive" {
		t.Errorf("the distribution's nginx is %s after a start: it would take our ports", s)
	}
	h.mustRun(t, "systemd-analyze verify --man=no /usr/lib/systemd/system/headgate*.service")
	h.mustRun(t, "man -w headgate >/dev/null 2>&1 || test -e /usr/share/man/man1/headgate.1.gz")
}

func (h *hostLifecycle) testStartWithoutConfig(t *testing.T) {
	h.mustFail(t, "systemctl start headgate")
	log := h.mustRun(t, "journalctl -u headgate -o cat --no-pager")
	if !strings.Contains(log, `write "kubeconfig: FILE"`) {
		t.Errorf("the log does not say what to write:\n%s", log)
	}
	if s := h.unitState(t, "headgate"); s != "failed" {
		t.Errorf("headgate is %s: it should have given up", s)
	}
	if n := strings.TrimSpace(h.mustRun(t, "systemctl show --value -p NRestarts headgate")); n != "0" {
		t.Errorf("systemd restarted the unconfigured daemon %s times", n)
	}
	h.mustRun(t, "systemctl stop headgate-proxy headgate-stream headgate-vip; systemctl reset-failed")
}

// testFirstStart checks that a kubeconfig and one uncommented line of the shipped configuration are enough to serve traffic.
func (h *hostLifecycle) testFirstStart(t *testing.T) {
	h.write(t, "/etc/headgate/kubeconfig", h.kubeconfig)
	h.mustRun(t, "chgrp headgate /etc/headgate/kubeconfig && chmod 0640 /etc/headgate/kubeconfig")
	config := h.read(t, "/etc/headgate/headgate.yaml")
	edited := strings.Replace(config, "#kubeconfig:", "kubeconfig:", 1)
	if edited == config {
		t.Fatalf("the shipped configuration has no line for the kubeconfig:\n%s", config)
	}
	h.write(t, "/etc/headgate/headgate.yaml", edited)
	start := time.Now()
	h.mustRun(t, "systemctl enable --now headgate")
	awaitServing(t, h.address, bootTimeout)
	t.Logf("served %s after the start", time.Since(start).Round(time.Millisecond))
	// The daemon reports the revision of its configuration to systemd.
	if s := h.mustRun(t, "systemctl show --value -p StatusText headgate"); !strings.Contains(s, "revision") {
		t.Errorf("systemctl status says %q", s)
	}
	eventually(t, bootTimeout, "headgate-vip to run without a VIP", func() bool { return h.unitState(t, "headgate-vip") == "active" })
	h.mustRun(t, "headgate status --wait")
}

// testLargeBodiesGoToDisk checks that nginx keeps large bodies and its response cache on disk, despite its unit's sandbox.
func (h *hostLifecycle) testLargeBodiesGoToDisk(t *testing.T) {
	assertLargeUploadWorks(t, h.address)
	for _, kind := range nginxconf.TempFolders() {
		h.mustRun(t, fmt.Sprintf(`test "$(readlink -f /run/headgate/temp/%[1]s)" = /var/lib/headgate/bodies/%[1]s`, kind))
	}
	found := h.mustRun(t, `find $(readlink -f /run/headgate/temp/cache*) -prune -user headgate-proxy ! -perm /077`)
	if strings.Count(found, "/var/lib/headgate/bodies/cache") != len(nginxconf.CacheFolders()) {
		t.Errorf("not all folders of the cache are on the disk, and only for the proxy's user:\n%s", found)
	}
	// The proxy logs this warning if it cannot write to the disk, and has to keep the bodies in memory.
	if log := h.mustRun(t, "journalctl -u headgate-proxy -o cat --no-pager"); strings.Contains(log, "bodies take memory") {
		t.Errorf("the proxy's unit cannot write to the disk:\n%s", log)
	}
}

// testDoctor checks that `headgate doctor` has no warning on a healthy host.
// It must also detect a file that root can read but the daemon's user cannot, and print the fix.
func (h *hostLifecycle) testDoctor(t *testing.T) {
	out := h.mustRun(t, "headgate doctor 2>&1")
	for line := range strings.Lines(out) {
		// Some warnings are expected: the test network has no name server, test tokens last only an hour, and containers have a low limit of
		// open files.
		causedByTestSetup := strings.HasPrefix(line, "warn  dns ") || strings.Contains(line, "the token expires") ||
			strings.HasPrefix(line, "warn  limits ")
		causedByDebian12 := strings.Contains(line, "nginx 1.22.1 delays HTTP/2 response headers") // a flaw of Debian 12's nginx
		if strings.HasPrefix(line, "warn") && !causedByTestSetup && !causedByDebian12 {
			t.Errorf("doctor has a warning for a healthy host:\n%s", out)
			break
		}
	}
	var report doctor.Report
	if err := json.Unmarshal([]byte(h.mustRun(t, "headgate doctor -o json")), &report); err != nil || len(report.Lines) == 0 {
		t.Errorf("doctor -o json: %v", err)
	}
	h.mustRun(t, "chmod 0600 /etc/headgate/kubeconfig")
	const fix = "chgrp headgate /etc/headgate/kubeconfig && chmod 0640 /etc/headgate/kubeconfig"
	out = h.mustFail(t, "headgate doctor 2>&1")
	if !strings.Contains(out, "cannot read /etc/headgate/kubeconfig") || !strings.Contains(out, "-> "+fix) {
		t.Errorf("doctor does not tell of a kubeconfig that the daemon cannot read:\n%s", out)
	}
	h.mustRun(t, fix+" && headgate doctor")
}

var exposurePattern = regexp.MustCompile(`Overall exposure level for (\S+): ([0-9.]+)`)

// testHardening checks the units' sandboxing. `systemd-analyze security` scores the exposure from 0 (best) to 10.
func (h *hostLifecycle) testHardening(t *testing.T) {
	for unit, maxScore := range map[string]float64{
		"headgate.service": 1.8, "headgate-proxy.service": 1.8, "headgate-stream.service": 1.8, "headgate-vip.service": 2.5,
	} {
		out := h.mustRun(t, "systemd-analyze security --no-pager "+unit+" | tail -n 1")
		match := exposurePattern.FindStringSubmatch(out)
		if match == nil {
			t.Fatalf("systemd-analyze says %q", out)
		}
		reportedUnit, scoreText := match[1], match[2]
		score, err := strconv.ParseFloat(scoreText, 64)
		if err != nil || score > maxScore {
			t.Errorf("%s has exposure %s, at most %.1f is wanted", reportedUnit, scoreText, maxScore)
		}
	}
	// nginx's master must run as the user headgate-proxy. ps may shorten that name to something like "headgat+".
	user := strings.TrimSpace(h.mustRun(t, `ps -o user= -p "$(systemctl show --value -p MainPID headgate-proxy)"`))
	visiblePart := strings.TrimSuffix(user, "+")
	if !strings.HasPrefix("headgate-proxy", visiblePart) {
		t.Errorf("nginx's master runs as %q", user)
	}
	// A compromised nginx worker must not be able to read these paths.
	for _, file := range []string{"/etc/headgate/kubeconfig", "/run/headgate/admin/admin.sock", "/run/headgate/vip"} {
		h.mustFail(t, "setpriv --reuid=headgate-proxy --regid=headgate-proxy --init-groups test -r "+file)
	}
}

func (h *hostLifecycle) testReloadOfInvalidConfig(t *testing.T) {
	validConfig := h.read(t, "/etc/headgate/headgate.yaml")
	assertNoLossDuring(t, h.address, "the reload of a bad configuration", func() {
		h.write(t, "/etc/headgate/headgate.yaml", validConfig+"\nmaxBodySize: plenty\n")
		h.mustFail(t, "systemctl reload headgate")
		if log := h.mustRun(t, "journalctl -u headgate -o cat --no-pager -n 30"); !strings.Contains(log, "maxBodySize") {
			t.Errorf("the log does not name the key:\n%s", log)
		}
	})
	h.write(t, "/etc/headgate/headgate.yaml", validConfig)
	h.mustRun(t, "systemctl reload headgate")
	if s := h.unitState(t, "headgate"); s != "active" {
		t.Errorf("headgate is %s", s)
	}
}

// mainPID returns the PID of a unit's main process inside the host's container, or "0" if the unit is not running.
func (h *host) mainPID(t *testing.T, unit string) string {
	t.Helper()
	return strings.TrimSpace(h.mustRun(t, "systemctl show --value -p MainPID "+unit))
}

func (h *hostLifecycle) awaitRestart(t *testing.T, unit, oldPID string) {
	t.Helper()
	eventually(t, bootTimeout, "another process of "+unit, func() bool {
		now := h.mainPID(t, unit)
		return now != oldPID && now != "0" && h.unitState(t, unit) == "active"
	})
}

func (h *hostLifecycle) testDaemonDies(t *testing.T) {
	assertNoLossDuring(t, h.address, "kill -9 of the daemon", func() {
		pid := h.mainPID(t, "headgate")
		h.mustRun(t, "kill -KILL "+pid)
		h.awaitRestart(t, "headgate", pid)
	})
	assertNoLossDuring(t, h.address, "restart of the daemon", func() { h.mustRun(t, "systemctl restart headgate") })
}

// testDaemonHangs freezes the daemon. systemd's watchdog must restart it, and the journal must contain a goroutine dump.
func (h *hostLifecycle) testDaemonHangs(t *testing.T) {
	const dropInFile = "/run/systemd/system/headgate.service.d/watchdog.conf"
	h.mustRun(t, "mkdir -p "+filepath.Dir(dropInFile)+" && printf '[Service]\\nWatchdogSec=3s\\n' > "+dropInFile+
		" && systemctl daemon-reload && systemctl restart headgate")
	assertNoLossDuring(t, h.address, "a daemon that hangs", func() {
		pid := h.mainPID(t, "headgate")
		h.mustRun(t, "kill -STOP "+pid)
		h.awaitRestart(t, "headgate", pid)
	})
	h.mustRun(t, "journalctl -u headgate -o cat --no-pager | grep -q 'Watchdog timeout'")
	h.mustRun(t, "journalctl -u headgate -o cat --no-pager | grep -q '^goroutine [0-9]'")
	h.mustRun(t, "rm -r "+filepath.Dir(dropInFile)+" && systemctl daemon-reload && systemctl restart headgate")
}

func (h *hostLifecycle) testProxyDies(t *testing.T) {
	assertNoLossDuring(t, h.address, "kill -9 of nginx's master", func() {
		pid := h.mainPID(t, "headgate-proxy")
		h.mustRun(t, "kill -KILL "+pid)
		h.awaitRestart(t, "headgate-proxy", pid)
	})
	// Killing the master together with all workers does cause an outage, but the host must recover by itself.
	h.mustRun(t, "systemctl kill --signal=KILL headgate-proxy")
	t.Logf("all of nginx killed: served again after %s", awaitServing(t, h.address, bootTimeout).Round(time.Millisecond))
	h.awaitReady(t)
}

func (h *host) awaitReady(t *testing.T) {
	t.Helper()
	h.mustRun(t, "headgate status --wait="+bootTimeout.String())
}

// testProxyRestarts checks that no request fails during a restart, a reload, or two binary upgrades of nginx in a row.
// An explicit stop, in contrast, must end all nginx processes.
func (h *hostLifecycle) testProxyRestarts(t *testing.T) {
	for _, command := range []string{
		"systemctl restart headgate-proxy", "systemctl reload headgate-proxy", "headgate proxy upgrade", "headgate proxy upgrade",
	} {
		assertNoLossDuring(t, h.address, command, func() { h.mustRun(t, command) })
	}
	h.awaitReady(t)
	h.mustRun(t, "systemctl stop headgate-proxy")
	h.assertStopped(t, "nginx")
	h.mustRun(t, "systemctl start headgate-proxy")
	awaitServing(t, h.address, bootTimeout)
	h.awaitReady(t)
}

// testDaemonPrivileges checks that systemd lets the daemon's user reload the proxy, and do nothing else.
func (h *hostLifecycle) testDaemonPrivileges(t *testing.T) {
	asDaemonUser := "setpriv --reuid=headgate --regid=headgate --init-groups "
	h.mustRun(t, asDaemonUser+"systemctl --no-ask-password reload headgate-proxy.service")
	for _, refused := range []string{
		"stop headgate-proxy.service", "restart headgate-proxy.service", "reload headgate-vip.service", "restart dbus.service",
		"start nginx.service", "daemon-reload", "reboot",
	} {
		h.mustFail(t, asDaemonUser+"systemctl --no-ask-password "+refused)
	}
	if s := h.unitState(t, "headgate-proxy"); s != "active" {
		t.Errorf("the proxy is %s", s)
	}
}

// testDowngradeAndUpgrade installs the previous release and then the current version, under load.
// The edited configuration must stay unchanged, and neither nginx nor headgate-stream may restart.
func (h *hostLifecycle) testDowngradeAndUpgrade(t *testing.T) {
	assertConfigUnchanged := h.recordConfigState(t)
	defer assertConfigUnchanged()
	for _, version := range []string{oldVersion, newVersion} {
		// Give nginx's temporary folders the wrong owner, as `nginx -t` does when root runs it.
		// The large upload below checks that nginx can write to them again after the installation.
		h.mustRun(t, breakTempFolderOwner)
		assertNoLossDuring(t, h.address, "install of "+version, func() {
			proxyPID, streamPID := h.mainPID(t, "headgate-proxy"), h.mainPID(t, "headgate-stream")
			h.apt(t, "install --allow-downgrades headgate="+version)
			h.awaitVersion(t, version)
			h.awaitPassthrough(t)
			if h.mainPID(t, "headgate-proxy") != proxyPID || h.mainPID(t, "headgate-stream") != streamPID {
				t.Error("nginx or the stream process was restarted")
			}
		})
		assertLargeUploadWorks(t, h.address)
	}
}

// testNginxUpgrade upgrades the distribution's nginx packages. headgate's package must then replace the running nginx master.
func (h *hostLifecycle) testNginxUpgrade(t *testing.T) {
	for _, name := range []string{"nginx", "libnginx-mod-http-lua"} {
		h.lab.addNewerVersion(t, name)
	}
	h.lab.indexRepository(t)
	h.assertProxyReplaced(t, "an update of nginx", func() { h.apt(t, "install --only-upgrade nginx libnginx-mod-http-lua") })
	h.awaitReady(t)
	assertLargeUploadWorks(t, h.address)
	if s := h.unitState(t, "nginx"); s != "inactive" {
		t.Errorf("nginx.service is %s", s)
	}
}

func (l lab) addNewerVersion(t *testing.T, name string) {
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
func (h *hostLifecycle) testNeedrestart(t *testing.T) {
	proxyPID := h.mainPID(t, "headgate-proxy")
	// touch makes nginx's binary look as if it had been updated. "-r a" restarts the affected services without asking.
	assertNoLossDuring(t, h.address, "needrestart -r a", func() { h.mustRun(t, "touch /usr/sbin/nginx; needrestart -r a -q; true") })
	if now := h.mainPID(t, "headgate-proxy"); now != proxyPID {
		t.Errorf("needrestart restarted nginx")
	}
}

func (h *hostLifecycle) testReboot(t *testing.T) {
	h.reboot(t, h.lab)
	awaitServing(t, h.address, bootTimeout)
	t.Logf("served %s after the power was switched on, at the latest", time.Since(h.started).Round(time.Millisecond))
	h.awaitReady(t)
}

// testRebootWithInvalidConfig checks that the units start with the last valid configuration, and that each logs the error once.
func (h *hostLifecycle) testRebootWithInvalidConfig(t *testing.T) {
	validConfig := h.read(t, "/etc/headgate/headgate.yaml")
	h.write(t, "/etc/headgate/headgate.yaml", validConfig+"\nmaxBodySize: plenty\n")
	h.reboot(t, h.lab)
	awaitServing(t, h.address, bootTimeout)
	eventually(t, bootTimeout, "the daemon to start", func() bool { return h.unitState(t, "headgate") == "active" })
	h.awaitOutput(t, "! headgate status", "the configuration file is invalid")
	h.mustFail(t, "headgate check")
	h.awaitPassthrough(t)
	for _, unit := range []string{"headgate", "headgate-proxy", "headgate-vip"} {
		// The error message says that "plenty" is not a size.
		if log := h.mustRun(t, "journalctl --boot -p err -u "+unit+" -o cat --no-pager"); strings.Count(log, "is not a size") != 1 {
			t.Errorf("%s does not say once what is wrong:\n%s", unit, log)
		}
		if n := strings.TrimSpace(h.mustRun(t, "systemctl show --value -p NRestarts "+unit)); n != "0" {
			t.Errorf("%s restarts of %s", n, unit)
		}
	}
	assertNoLossDuring(t, h.address, "restart of the proxy with a mistake in the configuration", func() {
		h.mustRun(t, "systemctl restart headgate-proxy")
	})
	h.write(t, "/etc/headgate/headgate.yaml", validConfig)
	h.mustRun(t, "systemctl reload headgate")
	h.awaitReady(t)
}

// testMissingLogFile checks that a reload and a restart both create a missing log file that a custom nginx configuration names.
// If nginx could not open that log, it would reject the whole custom configuration, including its rule that denies a client.
func (h *hostLifecycle) testMissingLogFile(t *testing.T) {
	const directivesFile = "/etc/headgate/nginx/server/own.conf"
	const checkProxyCanWriteLog = "setpriv --reuid=headgate-proxy --regid=headgate-proxy --init-groups test -w /var/log/headgate/own.log"
	h.mustRun(t, "install -d -m 755 /etc/headgate/nginx /etc/headgate/nginx/server")
	h.mustRun(t, "echo 'access_log /var/log/headgate/own.log; deny 192.0.2.231;' >"+directivesFile+" && chmod 644 "+directivesFile)
	h.mustRun(t, "headgate reload && "+checkProxyCanWriteLog)
	h.mustRun(t, "rm /var/log/headgate/own.log && systemctl restart headgate-proxy && "+checkProxyCanWriteLog)
	h.awaitReady(t)
	// nginx reads a copy of own.conf, which headgate stores in the same folder as the TLS files.
	h.mustRun(t, "grep -rq 'deny 192.0.2.231' /run/headgate/tls")
	h.mustRun(t, "rm "+directivesFile+" && headgate reload && rm /var/log/headgate/own.log")
}

// testRebootWithoutCluster reboots while the API server is down. The host must serve its last known state, and report that it is degraded.
func (h *hostLifecycle) testRebootWithoutCluster(t *testing.T) {
	h.cluster.Stop(t)
	h.reboot(t, h.lab)
	awaitServing(t, h.address, bootTimeout)
	t.Logf("served %s after the power was switched on, at the latest", time.Since(h.started).Round(time.Millisecond))
	eventually(t, bootTimeout, "headgate to be active", func() bool { return h.unitState(t, "headgate") == "active" })
	if s := h.mustRun(t, "systemctl show --value -p StatusText headgate"); !strings.Contains(s, "degraded") {
		t.Errorf("systemctl status says %q", s)
	}
	h.mustRun(t, "systemctl stop headgate && systemctl restart headgate-proxy")
	awaitServing(t, h.address, bootTimeout) // the proxy restores its state without the daemon
	h.awaitBasicAuth(t)
	h.cluster.Resume(t)
	h.mustRun(t, "systemctl start headgate")
	h.awaitReady(t)
}

// testRemoveAndPurge checks that `apt remove` keeps the configuration and state, that `apt purge` keeps nothing, and that the package
// can be installed again after either.
func (h *hostLifecycle) testRemoveAndPurge(t *testing.T) {
	h.apt(t, "remove headgate")
	h.assertStopped(t, "nginx|headgate")
	if left := h.podRoutes(t); left != "" {
		t.Errorf("routes after remove: %s", left)
	}
	for _, kept := range []string{"/etc/headgate/headgate.yaml", "/etc/headgate/kubeconfig", "/var/lib/headgate/state.log"} {
		if _, err := os.Stat(h.path(kept)); err != nil {
			t.Errorf("after remove: %v", err)
		}
	}
	h.apt(t, "install headgate="+newVersion)
	h.mustRun(t, "systemctl start headgate")
	awaitServing(t, h.address, bootTimeout)
	h.purge(t)
	h.apt(t, "install headgate="+newVersion)
	h.mustRun(t, "headgate version && cmp /usr/share/headgate/headgate.yaml "+configFile)
}

func (h *host) purge(t *testing.T) {
	t.Helper()
	h.apt(t, "purge headgate")
	h.assertPurged(t)
}

func (h *host) assertPurged(t *testing.T) {
	t.Helper()
	left := h.mustRun(t, `find / -xdev -name '*headgate*' -not -path '/proc/*' -not -path '/repo/*' -not -path '/var/lib/apt/*' `+
		`-not -path '/var/cache/apt/*' -not -path '/sys/*'; find /run -name '*headgate*'; `+
		`getent passwd headgate headgate-proxy; getent group headgate headgate-proxy; true`)
	left = strings.TrimSpace(left)
	if left != "" {
		t.Errorf("after purge there is still:\n%s", left)
	}
	if failed := strings.TrimSpace(h.mustRun(t, "systemctl --failed --no-legend --plain")); failed != "" {
		t.Errorf("failed units after purge: %s", failed)
	}
}
