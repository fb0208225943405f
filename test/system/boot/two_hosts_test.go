package boot

import (
	"crypto/x509"
	"fmt"
	"strings"
	"testing"
	"time"

	"headgate/test/kit/viplab"
)

// sharedAddress is the virtual IP address (VIP) of the two hosts.
const sharedAddress = "10.77.0.100"

// failoverTimeout is how long the VIP may be unreachable after any failure of its owner.
const failoverTimeout = 10 * time.Second

// pair is two hosts, containers with systemd, that share the VIP. The first host has the higher priority, so it is normally the owner.
// On each host, the unit headgate-vip (the VIP process) manages the VIP, and the unit headgate (the daemon) configures nginx.
type pair struct {
	lab   lab
	pod   *backend
	hosts [2]*host

	initialKernelState [2]string      // each host's kernel settings before the installation
	gatewayRoots       *x509.CertPool // verifies the Gateway's certificate; nil until the test has added the Gateway
	router             *viplab.Router // nil unless the hosts announce their addresses over BGP
}

func TestTwoHostsShareAnAddress(t *testing.T) {
	if runInOwnProcess(t) {
		return
	}
	l := currentLab()
	l.indexRepository(t)
	p := &pair{lab: l, pod: startBackend(t), hosts: [2]*host{newHost(t, l, "edge2", 22), newHost(t, l, "edge3", 23)}}
	startUDPEcho(t)
	p.configure(t, newVersion)
	runStages(t, []stage{
		{"start", p.testStart},
		{"stop of the VIP process", p.testVIPProcessStopped},
		{"drain", p.testDrain},
		{"drain with open connections", p.testDrainWithOpenConnections},
		{"a mistake in the configuration", p.testRestartWithInvalidConfig},
		{"kill -9 of the VIP process", p.testVIPProcessKilled},
		{"networkd configures anew", p.testNetworkdReconfigure},
		{"a load balancer and a Gateway", p.testPoolSurvivesDaemonRestart},
		{"restart and stop of the stream process", p.testStreamRestartAndStop},
		{"reboot", p.testOwnerReboot},
		{"power cut", p.testOwnerPowerLoss},
		{"removal", p.testRemoval},
	})
}

// configure sets both hosts up as docs/start/quick-start.md says.
func (p *pair) configure(t *testing.T, version string) {
	priorities := [2]int{150, 100}
	for i, h := range p.hosts {
		// Record the host's kernel settings and addresses, as soon as its network is up. The last stage compares them after the removal.
		eventually(t, bootTimeout, "the address of "+h.name, func() bool {
			p.initialKernelState[i] = h.mustRun(t, kernelStateScript)
			return strings.Contains(p.initialKernelState[i], h.address)
		})
		h.apt(t, "install headgate="+version)
		h.write(t, "/etc/headgate/manifests/shop.yaml", shopManifests)
		if i == 0 {
			h.mustRun(t, fmt.Sprintf("headgate init --manifests /etc/headgate/manifests --interface host0 --vip %s --member %s",
				sharedAddress, p.hosts[1].address))
		} else {
			h.write(t, "/root/string", p.hosts[0].mustRun(t, "headgate join --show 2>/dev/null"))
			h.mustRun(t, "headgate join - --manifests /etc/headgate/manifests < /root/string")
		}
		written := h.read(t, "/etc/headgate/headgate.yaml") // ends with the section vip, to which the next line appends
		h.write(t, "/etc/headgate/headgate.yaml", written+fmt.Sprintf("  priority: %d\n  preemptDelay: 1s\n", priorities[i]))
	}
}

func (p *pair) testStart(t *testing.T) {
	// Before the start, doctor must either pass, or fail with the advice to start headgate-vip on the other host.
	advice := "systemctl start headgate-vip on " + p.hosts[1].address
	p.hosts[0].mustRun(t, "headgate doctor || headgate doctor | grep -A1 '^FAIL' | grep -q '"+advice+"'")
	for _, h := range p.hosts {
		h.mustRun(t, "systemctl enable --now headgate && systemctl restart headgate-vip")
	}
	t.Logf("the VIP served after %s", awaitServing(t, sharedAddress, bootTimeout).Round(time.Millisecond))
	p.awaitOwner(t, p.hosts[0])
	for _, h := range p.hosts {
		h.mustRun(t, "headgate doctor")
	}
}

func (h *host) hasVIP(t *testing.T) bool {
	t.Helper()
	out, err := h.run(t.Context(), "ip", "-brief", "address", "show", "dev", "host0")
	return err == nil && strings.Contains(out, " "+sharedAddress+"/")
}

// awaitOwner waits until only owner holds the VIP, and both hosts report a healthy VIP status.
// With BGP there is no single owner, so it waits until both hosts announce the VIP instead.
func (p *pair) awaitOwner(t *testing.T, owner *host) {
	t.Helper()
	if p.router != nil {
		p.awaitSessionsAndRoutes(t)
		return
	}
	eventually(t, bootTimeout, "the VIP at "+owner.name+" alone", func() bool {
		for _, h := range p.hosts {
			shouldHaveVIP := h == owner
			if _, err := h.run(t.Context(), "headgate", "vip", "status"); err != nil || h.hasVIP(t) != shouldHaveVIP {
				return false
			}
		}
		return true
	})
}

func (p *pair) testVIPProcessStopped(t *testing.T) {
	assertNoLossDuring(t, sharedAddress, "stop of the owner's VIP process", func() {
		p.hosts[0].mustRun(t, "systemctl stop headgate-vip")
		if p.hosts[0].hasVIP(t) || !p.hosts[1].hasVIP(t) {
			t.Error("the VIP is not at the other host when the stop has returned")
		}
	})
	assertNoLossDuring(t, sharedAddress, "start of the stopped VIP process", func() {
		p.hosts[0].mustRun(t, "systemctl start headgate-vip")
		p.awaitOwner(t, p.hosts[0])
	})
}

func (p *pair) testDrain(t *testing.T) {
	assertNoLossDuring(t, sharedAddress, "drain, restart of the proxy, undrain", func() {
		p.hosts[0].mustRun(t, "headgate drain && systemctl restart headgate-proxy && headgate undrain")
		p.awaitOwner(t, p.hosts[0])
	})
}

// testVIPProcessKilled kills headgate-vip on the owner. Some requests may fail, but the VIP must be served again in time, and must end
// up on exactly one host.
func (p *pair) testVIPProcessKilled(t *testing.T) {
	clients := startLoad(t, sharedAddress)
	clients.awaitRequests(t, loadWorkers) // makes sure that the load is running
	p.hosts[0].mustRun(t, "systemctl kill --signal=KILL --kill-who=main headgate-vip")
	awaitServing(t, sharedAddress, failoverTimeout)
	p.awaitOwner(t, p.hosts[0])
	clients.stop(t, "kill -9 of the owner's VIP process")
}

// testOwnerReboot reboots the owner under load. No new connection may fail.
// Half of the load's workers use a keep-alive connection, and each of them may lose one request when the host goes down.
func (p *pair) testOwnerReboot(t *testing.T) {
	clients := startLoad(t, sharedAddress)
	clients.awaitRequests(t, loadWorkers)
	p.hosts[0].reboot(t, p.lab)
	p.awaitOwner(t, p.hosts[0])
	failed := clients.stop(t, "reboot of the owner")
	if clients.newConnectionFailures() > 0 || failed > loadWorkers/2 {
		t.Errorf("%d requests failed, %d of them on new connections", failed, clients.newConnectionFailures())
	}
	p.awaitPoolServedBy(t, p.hosts[0])
}

// testOwnerPowerLoss powers the first host off. An open connection to the LoadBalancer Service must survive the failover.
//
// The first host then boots without its daemon, so its state may be outdated. It must therefore leave the VIP on the second host. Only when
// the second host is drained by force must the first host take the VIP, and serve its last known state.
func (p *pair) testOwnerPowerLoss(t *testing.T) {
	p.hosts[0].mustRun(t, "systemctl mask --no-reload headgate") // keeps the daemon from starting at the next boot
	heldResponses := p.holdReplicatedConnection(t)
	clients := startLoad(t, sharedAddress)
	clients.awaitRequests(t, loadWorkers)
	p.hosts[0].powerOff()
	t.Logf("served again after %s", awaitServing(t, sharedAddress, failoverTimeout).Round(time.Millisecond))
	if !p.hosts[1].hasVIP(t) {
		t.Error("the VIP is not at the other host")
	}
	failed := clients.stop(t, "power cut of the owner")
	if clients.result.Requests == failed {
		t.Error("nothing was served")
	}
	p.awaitPoolServedBy(t, p.hosts[1])
	p.finishHeldRequests(t, heldResponses)
	assertNoLossDuring(t, sharedAddress, "boot of the former owner", func() {
		p.hosts[0].boot(t, p.lab)
		p.hosts[1].awaitOutput(t, "headgate vip status -o json || true", `"no-daemon"`)
		if p.hosts[0].hasVIP(t) {
			t.Error("the host has taken the VIP back without its daemon")
		}
		eventually(t, bootTimeout, "the VIP at "+p.hosts[0].name+" after a drain of its partner", func() bool {
			_, _ = p.hosts[1].run(t.Context(), "headgate", "drain", "--force", "--wait", "0s") // refused until the first host's proxy has started
			return p.hosts[0].hasVIP(t) && !p.hosts[1].hasVIP(t)
		})
	})
	p.awaitPoolServedBy(t, p.hosts[0])
	if s := p.hosts[0].unitState(t, "headgate"); s != "inactive" {
		t.Errorf("the daemon is %s", s)
	}
	p.hosts[0].mustRun(t, "systemctl unmask headgate && systemctl start headgate")
	p.hosts[0].awaitReady(t)
	p.hosts[1].mustRun(t, "headgate undrain")
	p.awaitOwner(t, p.hosts[0])
}
