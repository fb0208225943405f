package boot

import (
	"crypto/tls"
	"fmt"
	"net"
	"slices"
	"strings"
	"testing"

	"headgate/bench/load"
	"headgate/test/kit/viplab"
)

const configFile = "/etc/headgate/headgate.yaml"

// These are the two procedures in docs/operations/upgrade.md. %s stands for the command that installs the package.
const (
	withoutDrain = "%s && headgate status --wait"
	// The wait is short, because the test's connections stay open and drain would otherwise keep waiting for them.
	withDrain = "headgate drain --wait 1s && " + withoutDrain + " && headgate undrain"
)

// TestUpgradeOfAPair upgrades two hosts with ARP from the previous release to the working tree's version.
// dpkg runs without a terminal, so any prompt fails the test.
func TestUpgradeOfAPair(t *testing.T) {
	if runInOwnProcess(t) {
		return
	}
	p := newPairOfThePreviousRelease(t)
	standby := p.hosts[1]
	runStages(t, slices.Concat([]stage{{"the release serves", p.testOldReleaseServes}}, p.upgradeStages(), []stage{
		{"remove and purge", func(t *testing.T) {
			assertConfigUnchanged := standby.recordConfigState(t)
			standby.apt(t, "remove headgate")
			assertConfigUnchanged()
			standby.purge(t)
		}},
	}))
}

func TestUpgradeOfAPairWithBGP(t *testing.T) {
	if runInOwnProcess(t) {
		return
	}
	p := newPairOfThePreviousRelease(t)
	router := p.startRouter(t, viplab.BIRD, routerAddress, sharedAddress, balancerAddress, gatewayAddress)
	runStages(t, append([]stage{
		{"the release serves", p.testOldReleaseServes},
		{"the release announces", func(t *testing.T) {
			for _, h := range p.hosts {
				h.enableBGP(t)
			}
			p.router = router
			p.awaitSessionsAndRoutes(t)
			for _, h := range p.hosts {
				h.awaitVersion(t, oldVersion)
			}
		}},
	}, p.upgradeStages()...))
}

func newPairOfThePreviousRelease(t *testing.T) *pair {
	l := currentLab()
	l.indexRepository(t)
	p := &pair{lab: l, pod: startBackend(t), hosts: [2]*host{newHost(t, l, "edge9", 29), newHost(t, l, "edge10", 30)}}
	startUDPEcho(t)
	p.configure(t, oldVersion)
	return p
}

// upgradeStages lets a host of each release start beside a running host of the other. With ARP, the first host owns the addresses.
func (p *pair) upgradeStages() []stage {
	install := func(h *host, procedure, version string) func(*testing.T) {
		return func(t *testing.T) { p.installUnderLoad(t, h, procedure, version) }
	}
	return []stage{
		{"the first host, without a drain", install(p.hosts[0], withoutDrain, newVersion)},
		{"the second host, with a drain", install(p.hosts[1], withDrain, newVersion)},
		{"the first host goes back", install(p.hosts[0], withDrain, oldVersion)},
		{"the first host again, with a drain", install(p.hosts[0], withDrain, newVersion)},
	}
}

func installCommand(version string) string {
	return "apt-get -y -qq --allow-downgrades --reinstall install /repo/headgate_" + version + "_*.deb"
}

// testOldReleaseServes starts both hosts on the previous release, with TCP Services.
// It edits all conffiles (the configuration files that dpkg manages), so that dpkg would prompt if the upgrade changed one.
func (p *pair) testOldReleaseServes(t *testing.T) {
	for _, h := range p.hosts {
		// Make failure detection slow. A busy machine must not cause a failover, and a fast failover must not hide a broken handover.
		// The indented lines extend the vip section, with which the file ends.
		h.write(t, configFile, h.read(t, configFile)+"  misses: 100\n  proxyTimeout: 5s\n")
		// Append a comment to each conffile. Commands run through systemd, which turns "$$" into "$".
		h.mustRun(t, `for f in $(dpkg-query -W -f '$${Conffiles}' headgate | cut -d' ' -f2); do echo '# ours' >>$f; done`)
		h.mustRun(t, "grep -q '^# ours' /etc/logrotate.d/headgate")
		h.mustRun(t, "systemctl enable --now headgate headgate-vip")
	}
	awaitServing(t, sharedAddress, bootTimeout)
	p.awaitOwner(t, p.hosts[0])
	p.addPool(t)
}

// installUnderLoad installs a version on one host. No request may fail, nginx must not restart, and headgate.yaml must not change.
func (p *pair) installUnderLoad(t *testing.T, h *host, procedure, version string) {
	assertConfigUnchanged := h.recordConfigState(t)
	defer assertConfigUnchanged()
	stopAndCheckTCPLoad := p.startTCPLoad(t)
	defer stopAndCheckTCPLoad()
	proxyPID := h.mainPID(t, "headgate-proxy")
	assertNoLossDuring(t, sharedAddress, "HTTP", func() {
		h.mustRun(t, "export DEBIAN_FRONTEND=noninteractive; exec </dev/null 2>&1; "+fmt.Sprintf(procedure, installCommand(version)))
		h.assertRunsVersion(t, version)
		p.awaitOwner(t, p.hosts[0])
	})
	if now := h.mainPID(t, "headgate-proxy"); now != proxyPID {
		t.Errorf("nginx was restarted: PID %s, before %s", now, proxyPID)
	}
	assertLargeUploadWorks(t, h.address)
}

// startTCPLoad sends requests to a Service that the kernel forwards, and to a TLSRoute that headgate-stream serves. It also holds three
// requests open: through the kernel, through nginx ("HTTP") and through headgate-stream ("TLS"). The returned function stops the load, and
// checks that nothing has failed.
func (p *pair) startTCPLoad(t *testing.T) func() {
	t.Helper()
	p.awaitPoolServedBy(t, p.hosts[0])
	heldRequests := p.holdRequests(t, "kernel", "HTTP", "TLS")
	tlsLoad := loadConfig(gatewayAddress)
	tlsLoad.Address = net.JoinHostPort(gatewayAddress, "993") // the Gateway's TLS listener
	tlsLoad.Rate = 40
	tlsLoad.Dial = (&tls.Dialer{Config: &tls.Config{ServerName: "example.com", RootCAs: p.gatewayRoots}}).DialContext
	loads := map[string]*traffic{
		"TCP through the kernel":         startLoad(t, balancerAddress),
		"TLS through the stream process": {Generator: load.StartClients(t.Context(), tlsLoad)},
	}
	return func() {
		for name, clients := range loads {
			if failed := clients.stop(t, name); failed > 0 {
				t.Errorf("%s: %d requests failed", name, failed)
			}
		}
		p.finishHeldRequests(t, heldRequests)
		p.awaitPoolServedBy(t, p.hosts[0])
	}
}

// recordConfigState records the state of headgate.yaml. The returned function checks that the file was neither replaced nor
// modified, and that no copy such as headgate.yaml.dpkg-dist has appeared.
func (h *host) recordConfigState(t *testing.T) func() {
	t.Helper()
	const describeConfig = "stat -c '%n %i %a %U:%G %y' " + configFile + "*; cat " + configFile
	before := h.mustRun(t, describeConfig)
	return func() {
		t.Helper()
		if now := h.mustRun(t, describeConfig); now != before {
			t.Errorf("the configuration of %s was:\n%s\nNow it is:\n%s", h.name, before, now)
		}
	}
}

func (h *host) assertRunsVersion(t *testing.T, version string) {
	t.Helper()
	if got := h.mustRun(t, "headgate version"); !strings.Contains(got, " "+version+" ") {
		t.Errorf("headgate version on %s says %q, want %s", h.name, got, version)
	}
	const units = "headgate headgate-vip headgate-stream"
	eventually(t, bootTimeout, units+" of "+h.name+" to run the installed binary", func() bool {
		_, err := h.run(t.Context(),
			"sh", "-ec", "for u in "+units+`; do test "/proc/$(systemctl show --value -p MainPID $u)/exe" -ef /usr/bin/headgate; done`)
		return err == nil
	})
}

// awaitVersion waits until the host is healthy with that version.
func (h *host) awaitVersion(t *testing.T, version string) {
	t.Helper()
	h.assertRunsVersion(t, version)
	h.awaitReady(t)
}
