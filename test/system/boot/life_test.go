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
// The package has four systemd units: headgate (the daemon, which reads the cluster), headgate-proxy (nginx), headgate-stream (the stream
// process, which serves TLS passthrough) and headgate-vip (which manages virtual IP addresses and routes).
//
// The host is a Debian system in a systemd-nspawn container. Its methods mustRun and mustFail run a shell command there, and return the
// output.
type hostLifecycle struct {
	*host
	lab        lab // the test's working folder, which holds the apt repository that the host installs from
	cluster    *apiserver.Cluster
	kubeconfig string
	tlsBackend *httptest.Server // the backend for TLS passthrough
}

// TestTheLifeOfAHost runs its stages in order on the same host, so each stage starts with the state that the previous stage left.
func TestTheLifeOfAHost(t *testing.T) {
	if runInOwnProcess(t) {
		return // a child process with its own network namespace has run the rest of this test
	}
	l := currentLab()
	l.indexRepository(t)
	startBackend(t)
	cluster, kubeconfig := startCluster(t)
	moveBackendToNode(t, cluster) // the host now needs a route through a simulated node to reach the backend

	const lastOctet = 11 // the host's address is 10.77.0.11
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
func (l *hostLifecycle) testInstall(t *testing.T) {
	l.apt(t, "install headgate="+newVersion)
	if failed := strings.TrimSpace(l.mustRun(t, "systemctl --failed --no-legend --plain")); failed != "" {
		t.Errorf("failed units: %s", failed)
	}
	for _, unit := range []string{"nginx", "headgate", "headgate-proxy", "headgate-stream", "headgate-vip"} {
		if s := l.unitState(t, unit); s != "inactive" {
			t.Errorf("%s is %s after the install", unit, s)
		}
	}
	for _, port := range []string{"80", "443"} {
		if err := checkPortClosed(l.address, port); err != nil {
			t.Errorf("port %s: %v", port, err)
		}
	}
	l.mustRun(t, "systemctl start nginx") // the command succeeds, but the package keeps the distribution's unit from starting
	if s := l.unitState(t, "nginx"); s != "inactive" {
		t.Errorf("the distribution's nginx is %s after a start: it would take our ports", s)
	}
	l.mustRun(t, "systemd-analyze verify --man=no /usr/lib/systemd/system/headgate*.service")
	l.mustRun(t, "man -w headgate >/dev/null 2>&1 || test -e /usr/share/man/man1/headgate.1.gz")
}

// testStartWithoutConfig checks that an unconfigured daemon logs how to configure it, and that systemd does not keep restarting it.
func (l *hostLifecycle) testStartWithoutConfig(t *testing.T) {
	l.mustFail(t, "systemctl start headgate")
	log := l.mustRun(t, "journalctl -u headgate -o cat --no-pager")
	if !strings.Contains(log, `write "kubeconfig: FILE"`) {
		t.Errorf("the log does not say what to write:\n%s", log)
	}
	if s := l.unitState(t, "headgate"); s != "failed" {
		t.Errorf("headgate is %s: it should have given up", s)
	}
	if n := strings.TrimSpace(l.mustRun(t, "systemctl show --value -p NRestarts headgate")); n != "0" {
		t.Errorf("systemd restarted the unconfigured daemon %s times", n)
	}
	l.mustRun(t, "systemctl stop headgate-proxy headgate-stream headgate-vip; systemctl reset-failed")
}

// testFirstStart checks that a kubeconfig and one uncommented line of the shipped configuration are enough to serve traffic.
func (l *hostLifecycle) testFirstStart(t *testing.T) {
	l.write(t, "/etc/headgate/kubeconfig", l.kubeconfig)
	l.mustRun(t, "chgrp headgate /etc/headgate/kubeconfig && chmod 0640 /etc/headgate/kubeconfig")
	config := l.read(t, "/etc/headgate/headgate.yaml")
	edited := strings.Replace(config, "#kubeconfig:", "kubeconfig:", 1)
	if edited == config {
		t.Fatalf("the shipped configuration has no line for the kubeconfig:\n%s", config)
	}
	l.write(t, "/etc/headgate/headgate.yaml", edited)
	start := time.Now()
	l.mustRun(t, "systemctl enable --now headgate")
	awaitServing(t, l.address, bootTimeout)
	t.Logf("served %s after the start", time.Since(start).Round(time.Millisecond))
	// The daemon reports the revision of its configuration to systemd.
	if s := l.mustRun(t, "systemctl show --value -p StatusText headgate"); !strings.Contains(s, "revision") {
		t.Errorf("systemctl status says %q", s)
	}
	eventually(t, bootTimeout, "headgate-vip to run without a VIP", func() bool { return l.unitState(t, "headgate-vip") == "active" })
	l.mustRun(t, "headgate status --wait")
}

// testLargeBodiesGoToDisk checks that nginx keeps large bodies and its response cache on disk, despite its unit's sandbox.
func (l *hostLifecycle) testLargeBodiesGoToDisk(t *testing.T) {
	assertLargeUploadWorks(t, l.address)
	for _, kind := range nginxconf.TempFolders() {
		l.mustRun(t, fmt.Sprintf(`test "$(readlink -f /run/headgate/temp/%[1]s)" = /var/lib/headgate/bodies/%[1]s`, kind))
	}
	// List the cache folders that belong to the proxy's user and grant no permissions to the group or to others.
	found := l.mustRun(t, `find $(readlink -f /run/headgate/temp/cache*) -prune -user headgate-proxy ! -perm /077`)
	if strings.Count(found, "/var/lib/headgate/bodies/cache") != len(nginxconf.CacheFolders()) {
		t.Errorf("not all folders of the cache are on the disk, and only for the proxy's user:\n%s", found)
	}
	// The proxy logs this warning if it cannot write to the disk, and has to keep the bodies in memory.
	if log := l.mustRun(t, "journalctl -u headgate-proxy -o cat --no-pager"); strings.Contains(log, "bodies take memory") {
		t.Errorf("the proxy's unit cannot write to the disk:\n%s", log)
	}
}

// testDoctor checks that `headgate doctor` has no warning on a healthy host.
// It must also detect a file that root can read but the daemon's user cannot, and print the fix.
func (l *hostLifecycle) testDoctor(t *testing.T) {
	out := l.mustRun(t, "headgate doctor 2>&1")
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
	if err := json.Unmarshal([]byte(l.mustRun(t, "headgate doctor -o json")), &report); err != nil || len(report.Lines) == 0 {
		t.Errorf("doctor -o json: %v", err)
	}
	l.mustRun(t, "chmod 0600 /etc/headgate/kubeconfig")
	const fix = "chgrp headgate /etc/headgate/kubeconfig && chmod 0640 /etc/headgate/kubeconfig"
	if out := l.mustFail(t, "headgate doctor 2>&1"); !strings.Contains(out, "cannot read /etc/headgate/kubeconfig") ||
		!strings.Contains(out, "-> "+fix) {
		t.Errorf("doctor does not tell of a kubeconfig that the daemon cannot read:\n%s", out)
	}
	l.mustRun(t, fix+" && headgate doctor")
}

var exposurePattern = regexp.MustCompile(`Overall exposure level for (\S+): ([0-9.]+)`)

// testHardening checks the units' sandboxing. `systemd-analyze security` scores the exposure from 0 (best) to 10.
func (l *hostLifecycle) testHardening(t *testing.T) {
	for unit, maxScore := range map[string]float64{
		"headgate.service": 1.8, "headgate-proxy.service": 1.8, "headgate-stream.service": 1.8, "headgate-vip.service": 2.5,
	} {
		out := l.mustRun(t, "systemd-analyze security --no-pager "+unit+" | tail -n 1")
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
	// nginx's master must run as the proxy's user. ps truncates a long user name and appends "+", so compare only the prefix.
	user := strings.TrimSpace(l.mustRun(t, `ps -o user= -p "$(systemctl show --value -p MainPID headgate-proxy)"`))
	if !strings.HasPrefix("headgate-proxy", strings.TrimSuffix(user, "+")) {
		t.Errorf("nginx's master runs as %q", user)
	}
	// A compromised nginx worker must not be able to read these paths.
	for _, file := range []string{"/etc/headgate/kubeconfig", "/run/headgate/admin/admin.sock", "/run/headgate/vip"} {
		l.mustFail(t, "setpriv --reuid=headgate-proxy --regid=headgate-proxy --init-groups test -r "+file)
	}
}

// testReloadOfInvalidConfig checks that the reload fails and logs the invalid key, while the host keeps serving.
func (l *hostLifecycle) testReloadOfInvalidConfig(t *testing.T) {
	validConfig := l.read(t, "/etc/headgate/headgate.yaml")
	// assertNoLossDuring sends requests to the host while the function runs, and none of them may fail.
	assertNoLossDuring(t, l.address, "the reload of a bad configuration", func() {
		l.write(t, "/etc/headgate/headgate.yaml", validConfig+"\nmaxBodySize: plenty\n")
		l.mustFail(t, "systemctl reload headgate")
		if log := l.mustRun(t, "journalctl -u headgate -o cat --no-pager -n 30"); !strings.Contains(log, "maxBodySize") {
			t.Errorf("the log does not name the key:\n%s", log)
		}
	})
	l.write(t, "/etc/headgate/headgate.yaml", validConfig)
	l.mustRun(t, "systemctl reload headgate")
	if s := l.unitState(t, "headgate"); s != "active" {
		t.Errorf("headgate is %s", s)
	}
}

// mainPID returns the PID of a unit's main process inside the host's container, or "0" if the unit is not running.
func (h *host) mainPID(t *testing.T, unit string) string {
	t.Helper()
	return strings.TrimSpace(h.mustRun(t, "systemctl show --value -p MainPID "+unit))
}

// awaitRestart waits until the unit is active with a new main process.
func (l *hostLifecycle) awaitRestart(t *testing.T, unit, oldPID string) {
	t.Helper()
	eventually(t, bootTimeout, "another process of "+unit, func() bool {
		now := l.mainPID(t, unit)
		return now != oldPID && now != "0" && l.unitState(t, unit) == "active"
	})
}

func (l *hostLifecycle) testDaemonDies(t *testing.T) {
	assertNoLossDuring(t, l.address, "kill -9 of the daemon", func() {
		pid := l.mainPID(t, "headgate")
		l.mustRun(t, "kill -KILL "+pid)
		l.awaitRestart(t, "headgate", pid)
	})
	assertNoLossDuring(t, l.address, "restart of the daemon", func() { l.mustRun(t, "systemctl restart headgate") })
}

// testDaemonHangs freezes the daemon. systemd's watchdog must restart it, and the journal must contain a goroutine dump.
func (l *hostLifecycle) testDaemonHangs(t *testing.T) {
	// Shorten the watchdog's timeout for this test.
	const dropInFile = "/run/systemd/system/headgate.service.d/watchdog.conf"
	l.mustRun(t, "mkdir -p "+filepath.Dir(dropInFile)+" && printf '[Service]\\nWatchdogSec=3s\\n' > "+dropInFile+
		" && systemctl daemon-reload && systemctl restart headgate")
	assertNoLossDuring(t, l.address, "a daemon that hangs", func() {
		pid := l.mainPID(t, "headgate")
		l.mustRun(t, "kill -STOP "+pid)
		l.awaitRestart(t, "headgate", pid)
	})
	l.mustRun(t, "journalctl -u headgate -o cat --no-pager | grep -q 'Watchdog timeout'")
	l.mustRun(t, "journalctl -u headgate -o cat --no-pager | grep -q '^goroutine [0-9]'")
	l.mustRun(t, "rm -r "+filepath.Dir(dropInFile)+" && systemctl daemon-reload && systemctl restart headgate")
}

func (l *hostLifecycle) testProxyDies(t *testing.T) {
	assertNoLossDuring(t, l.address, "kill -9 of nginx's master", func() {
		pid := l.mainPID(t, "headgate-proxy")
		l.mustRun(t, "kill -KILL "+pid)
		l.awaitRestart(t, "headgate-proxy", pid)
	})
	// Killing the master together with all workers does cause an outage, but the host must recover by itself.
	l.mustRun(t, "systemctl kill --signal=KILL headgate-proxy")
	t.Logf("all of nginx killed: served again after %s", awaitServing(t, l.address, bootTimeout).Round(time.Millisecond))
	l.awaitReady(t)
}

// awaitReady waits until the host serves the newest state, with all processes of the installed version.
func (h *host) awaitReady(t *testing.T) {
	t.Helper()
	h.mustRun(t, "headgate status --wait="+bootTimeout.String())
}

// testProxyRestarts checks that no request fails during a restart, a reload, or two binary upgrades of nginx in a row.
// An explicit stop, in contrast, must end all nginx processes.
func (l *hostLifecycle) testProxyRestarts(t *testing.T) {
	for _, command := range []string{
		"systemctl restart headgate-proxy", "systemctl reload headgate-proxy", "headgate proxy upgrade", "headgate proxy upgrade",
	} {
		assertNoLossDuring(t, l.address, command, func() { l.mustRun(t, command) })
	}
	l.awaitReady(t)
	l.mustRun(t, "systemctl stop headgate-proxy")
	l.assertStopped(t, "nginx")
	l.mustRun(t, "systemctl start headgate-proxy")
	awaitServing(t, l.address, bootTimeout)
	l.awaitReady(t)
}

// testDaemonPrivileges checks that systemd lets the daemon's user reload the proxy, and do nothing else.
func (l *hostLifecycle) testDaemonPrivileges(t *testing.T) {
	asDaemonUser := "setpriv --reuid=headgate --regid=headgate --init-groups "
	l.mustRun(t, asDaemonUser+"systemctl --no-ask-password reload headgate-proxy.service")
	for _, refused := range []string{
		"stop headgate-proxy.service", "restart headgate-proxy.service", "reload headgate-vip.service", "restart dbus.service",
		"start nginx.service", "daemon-reload", "reboot",
	} {
		l.mustFail(t, asDaemonUser+"systemctl --no-ask-password "+refused)
	}
	if s := l.unitState(t, "headgate-proxy"); s != "active" {
		t.Errorf("the proxy is %s", s)
	}
}

// testDowngradeAndUpgrade installs an earlier release and then the current version, under load.
// The edited configuration must stay unchanged, and neither nginx nor headgate-stream may restart.
func (l *hostLifecycle) testDowngradeAndUpgrade(t *testing.T) {
	assertConfigUnchanged := l.expectConfigUnchanged(t)
	defer assertConfigUnchanged()
	for _, step := range []struct{ version, options string }{
		// The old package declares headgate.yaml as a conffile, so dpkg must be told to keep the edited file.
		{oldVersion, "--allow-downgrades -o Dpkg::Options::=--force-confold"},
		{newVersion, ""},
	} {
		// Give nginx's temporary folders the wrong owner, as `nginx -t` does when root runs it.
		// The large upload below checks that nginx can write to them again after the installation.
		l.mustRun(t, breakTempFolderOwner)
		// On a host without VIPs, release 0.1 leaves headgate-vip stopped. Start each installation from that state.
		l.mustRun(t, "systemctl stop headgate-vip")
		assertNoLossDuring(t, l.address, "install of "+step.version, func() {
			proxy, stream := l.mainPID(t, "headgate-proxy"), l.mainPID(t, "headgate-stream")
			l.apt(t, "install "+step.options+" headgate="+step.version)
			l.awaitVersion(t, step.version)
			l.awaitPassthrough(t)
			if l.mainPID(t, "headgate-proxy") != proxy || l.mainPID(t, "headgate-stream") != stream {
				t.Error("nginx or the stream process was restarted")
			}
		})
		// Remove the copy that dpkg leaves when it keeps the edited file instead of the old package's conffile.
		l.mustRun(t, "rm -f "+configFile+".dpkg-dist")
		assertLargeUploadWorks(t, l.address)
	}
}

// testNginxUpgrade upgrades the distribution's nginx packages. headgate's package must then replace the running nginx master.
func (l *hostLifecycle) testNginxUpgrade(t *testing.T) {
	for _, name := range []string{"nginx", "libnginx-mod-http-lua"} {
		l.lab.addNewerVersion(t, name)
	}
	l.lab.indexRepository(t)
	l.assertProxyReplaced(t, "an update of nginx", func() { l.apt(t, "install --only-upgrade nginx libnginx-mod-http-lua") })
	l.awaitReady(t)
	assertLargeUploadWorks(t, l.address)
	if s := l.unitState(t, "nginx"); s != "inactive" {
		t.Errorf("nginx.service is %s", s)
	}
}

// addNewerVersion adds a copy of a package to the repository, with a higher version number.
func (l lab) addNewerVersion(t *testing.T, name string) {
	t.Helper()
	found, err := filepath.Glob(filepath.Join(l.repository(), name+"_*.deb"))
	if err != nil || len(found) != 1 {
		t.Fatalf("packages %s: %v, %v", name, found, err)
	}
	// Unpack the package ($1), append "+later1" to its version, update the modification times of its files, and pack it again as $2.
	err = shell(t.Context(), t.TempDir(), `dpkg-deb -R "$1" tree && sed -i 's/^Version: .*/&+later1/' tree/DEBIAN/control &&
		find tree/usr -type f -exec touch {} + && dpkg-deb -b tree "$2" >/dev/null`, found[0], strings.TrimSuffix(found[0], ".deb")+"+later1.deb")
	if err != nil {
		t.Fatal(err)
	}
}

// testNeedrestart runs Debian's needrestart, which restarts services that use outdated files. It must leave headgate's nginx alone.
func (l *hostLifecycle) testNeedrestart(t *testing.T) {
	proxy := l.mainPID(t, "headgate-proxy")
	// touch makes nginx's binary look as if it had been updated. "-r a" restarts the affected services without asking.
	assertNoLossDuring(t, l.address, "needrestart -r a", func() { l.mustRun(t, "touch /usr/sbin/nginx; needrestart -r a -q; true") })
	if now := l.mainPID(t, "headgate-proxy"); now != proxy {
		t.Errorf("needrestart restarted nginx")
	}
}

func (l *hostLifecycle) testReboot(t *testing.T) {
	l.reboot(t, l.lab)
	awaitServing(t, l.address, bootTimeout)
	t.Logf("served %s after the power was switched on, at the latest", time.Since(l.started).Round(time.Millisecond))
	l.awaitReady(t)
}

// testRebootWithInvalidConfig checks that the units start with the last valid configuration, and that each logs the error once.
func (l *hostLifecycle) testRebootWithInvalidConfig(t *testing.T) {
	validConfig := l.read(t, "/etc/headgate/headgate.yaml")
	l.write(t, "/etc/headgate/headgate.yaml", validConfig+"\nmaxBodySize: plenty\n")
	l.reboot(t, l.lab)
	awaitServing(t, l.address, bootTimeout)
	eventually(t, bootTimeout, "the daemon to start", func() bool { return l.unitState(t, "headgate") == "active" })
	l.awaitOutput(t, "! headgate status", "the configuration file is invalid") // with "!", the command must fail
	l.mustFail(t, "headgate check")
	l.awaitPassthrough(t)
	for _, unit := range []string{"headgate", "headgate-proxy", "headgate-vip"} {
		// The error message says that "plenty" is not a size.
		if log := l.mustRun(t, "journalctl --boot -p err -u "+unit+" -o cat --no-pager"); strings.Count(log, "is not a size") != 1 {
			t.Errorf("%s does not say once what is wrong:\n%s", unit, log)
		}
		if n := strings.TrimSpace(l.mustRun(t, "systemctl show --value -p NRestarts "+unit)); n != "0" {
			t.Errorf("%s restarts of %s", n, unit)
		}
	}
	assertNoLossDuring(t, l.address, "restart of the proxy with a mistake in the configuration", func() {
		l.mustRun(t, "systemctl restart headgate-proxy")
	})
	l.write(t, "/etc/headgate/headgate.yaml", validConfig)
	l.mustRun(t, "systemctl reload headgate")
	l.awaitReady(t)
}

// testMissingLogFile adds a custom nginx configuration that denies a client, and names a log file that does not exist. nginx would reject
// the whole configuration, including the deny rule, if it could not open that log. So both a reload and a restart must create the log file.
func (l *hostLifecycle) testMissingLogFile(t *testing.T) {
	const directivesFile = "/etc/headgate/nginx/server/own.conf"
	const checkProxyCanWriteLog = "setpriv --reuid=headgate-proxy --regid=headgate-proxy --init-groups test -w /var/log/headgate/own.log"
	l.mustRun(t, "install -d -m 755 /etc/headgate/nginx /etc/headgate/nginx/server")
	l.mustRun(t, "echo 'access_log /var/log/headgate/own.log; deny 192.0.2.231;' >"+directivesFile+" && chmod 644 "+directivesFile)
	l.mustRun(t, "headgate reload && "+checkProxyCanWriteLog)
	l.mustRun(t, "rm /var/log/headgate/own.log && systemctl restart headgate-proxy && "+checkProxyCanWriteLog)
	l.awaitReady(t)
	// nginx reads a copy of own.conf, which headgate stores in the same folder as the TLS files.
	l.mustRun(t, "grep -rq 'deny 192.0.2.231' /run/headgate/tls")
	l.mustRun(t, "rm "+directivesFile+" && headgate reload && rm /var/log/headgate/own.log")
}

// testRebootWithoutCluster reboots while the API server is down. The host must serve its last known state, and report that it is degraded.
func (l *hostLifecycle) testRebootWithoutCluster(t *testing.T) {
	l.cluster.Stop(t)
	l.reboot(t, l.lab)
	awaitServing(t, l.address, bootTimeout)
	t.Logf("served %s after the power was switched on, at the latest", time.Since(l.started).Round(time.Millisecond))
	eventually(t, bootTimeout, "headgate to be active", func() bool { return l.unitState(t, "headgate") == "active" })
	if s := l.mustRun(t, "systemctl show --value -p StatusText headgate"); !strings.Contains(s, "degraded") {
		t.Errorf("systemctl status says %q", s)
	}
	l.mustRun(t, "systemctl stop headgate && systemctl restart headgate-proxy")
	awaitServing(t, l.address, bootTimeout) // the proxy restores its state without the daemon
	l.awaitBasicAuth(t)                     // the password protection from an earlier stage must still be in effect
	l.cluster.Resume(t)
	l.mustRun(t, "systemctl start headgate")
	l.awaitReady(t)
}

// testRemoveAndPurge checks that `apt remove` keeps the configuration and state, that `apt purge` keeps nothing, and that the package
// can be installed again after either.
func (l *hostLifecycle) testRemoveAndPurge(t *testing.T) {
	l.apt(t, "remove headgate")
	l.assertStopped(t, "nginx|headgate")
	if left := l.podRoutes(t); left != "" {
		t.Errorf("routes after remove: %s", left)
	}
	for _, kept := range []string{"/etc/headgate/headgate.yaml", "/etc/headgate/kubeconfig", "/var/lib/headgate/state.log"} {
		if _, err := os.Stat(l.path(kept)); err != nil {
			t.Errorf("after remove: %v", err)
		}
	}
	l.apt(t, "install headgate="+newVersion)
	l.mustRun(t, "systemctl start headgate")
	awaitServing(t, l.address, bootTimeout)
	l.purge(t)
	l.apt(t, "install headgate="+newVersion)
	l.mustRun(t, "headgate version && cmp /usr/share/headgate/headgate.yaml "+configFile)
}

// purge purges the package, and checks that no file, user, group or failed unit is left.
func (h *host) purge(t *testing.T) {
	t.Helper()
	h.apt(t, "purge headgate")
	// List the files (outside the repository and apt's caches), the users and the groups that still have headgate's name.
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
