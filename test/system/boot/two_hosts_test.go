package boot

import (
	"crypto/x509"
	"fmt"
	"strings"
	"testing"
	"time"

	"headgate/test/kit/viplab"
)

// sharedAddress is the virtual IP address (VIP) of the two hosts. One host at a time, the owner, holds it.
const sharedAddress = "10.77.0.100"

// failoverTimeout is how long the VIP may be unreachable after any failure of its owner.
const takeOverLimit = 10 * time.Second

// pair is two booted hosts that share the VIP. The first host has the higher priority, so it is normally the owner.
type pair struct {
	lab   lab
	pod   *backend
	hosts [2]*host

	pristine [2]string      // each host's kernel settings before the installation
	roots    *x509.CertPool // verifies the Gateway's certificate; nil until addPool has run
	router   *viplab.Router // nil unless the hosts announce their addresses over BGP
}

func TestTwoHostsShareAnAddress(t *testing.T) {
	if runApart(t) {
		return
	}
	l := theLab()
	l.index(t)
	p := &pair{lab: l, pod: startBackend(t), hosts: [2]*host{newHost(t, l, "edge2", 22), newHost(t, l, "edge3", 23)}}
	startUDPEcho(t)
	p.configure(t, newVersion)
	runStages(t, []stage{
		{"start", p.start},
		{"stop of the VIP process", p.stop},
		{"drain", p.drain},
		{"drain with open connections", p.drainOpen},
		{"a mistake in the configuration", p.mistake},
		{"kill -9 of the VIP process", p.kill},
		{"networkd configures anew", p.networkd},
		{"a load balancer and a Gateway", p.pool},
		{"restart and stop of the stream process", p.restartStream},
		{"reboot", p.rebootOwner},
		{"power cut", p.powerCut},
		{"removal", p.removed},
	})
}

// configure sets both hosts up as docs/start/two-hosts-with-a-vip.md says.
func (p *pair) configure(t *testing.T, version string) {
	for i, h := range p.hosts {
		eventually(t, bootLimit, "the address of "+h.name, func() bool {
			p.pristine[i] = h.must(t, kernelState)
			return strings.Contains(p.pristine[i], h.address)
		})
		h.apt(t, "install headgate="+version)
		h.write(t, "/etc/headgate/manifests/shop.yaml", objects)
		if i == 0 {
			h.must(t, fmt.Sprintf("headgate init --manifests /etc/headgate/manifests --interface host0 --vip %s --peer %s", sharedAddress, p.hosts[1].address))
		} else {
			h.write(t, "/root/string", p.hosts[0].must(t, "headgate join --show 2>/dev/null"))
			h.must(t, "headgate join - --manifests /etc/headgate/manifests < /root/string")
		}
		written := h.read(t, "/etc/headgate/headgate.yaml") // ends with the section vip, to which the next line appends
		h.write(t, "/etc/headgate/headgate.yaml", written+fmt.Sprintf("  priority: %d\n  preemptDelay: 1s\n", 150-50*i))
	}
}

// testStart starts the units on both hosts, and waits until the first host serves the VIP. `headgate doctor` must then pass.
func (p *pair) start(t *testing.T) {
	// Before the start, doctor may report that the other host is not running yet.
	p.hosts[0].must(t, "headgate doctor || headgate doctor | grep -A1 '^FAIL' | grep -q 'systemctl start headgate-vip on "+p.hosts[1].address+"'")
	for _, h := range p.hosts {
		h.must(t, "systemctl enable --now headgate && systemctl restart headgate-vip")
	}
	t.Logf("the VIP served after %s", serves(t, sharedAddress, bootLimit).Round(time.Millisecond))
	p.settled(t, p.hosts[0])
	for _, h := range p.hosts {
		h.must(t, "headgate doctor")
	}
}

// hasVIP reports whether the VIP is assigned to the host's interface.
func (h *host) has(t *testing.T) bool {
	t.Helper()
	out, err := h.run(t.Context(), "ip", "-brief", "address", "show", "dev", "host0")
	return err == nil && strings.Contains(out, " "+sharedAddress+"/")
}

// awaitOwner waits until only owner holds the VIP, and both hosts report a healthy VIP status.
// With BGP there is no single owner, so it waits until both hosts announce the VIP instead.
func (p *pair) settled(t *testing.T, at *host) {
	t.Helper()
	if p.router != nil {
		p.allAnnounce(t)
		return
	}
	eventually(t, bootLimit, "the VIP at "+at.name+" alone", func() bool {
		for _, h := range p.hosts {
			if _, err := h.run(t.Context(), "headgate", "vip", "status"); err != nil || h.has(t) != (h == at) {
				return false
			}
		}
		return true
	})
}

func (p *pair) stop(t *testing.T) {
	during(t, sharedAddress, "stop of the owner's VIP process", func() {
		p.hosts[0].must(t, "systemctl stop headgate-vip")
		if p.hosts[0].has(t) || !p.hosts[1].has(t) {
			t.Error("the VIP is not at the other host when the stop has returned")
		}
	})
	during(t, sharedAddress, "start of the stopped VIP process", func() {
		p.hosts[0].must(t, "systemctl start headgate-vip")
		p.settled(t, p.hosts[0])
	})
}

func (p *pair) drain(t *testing.T) {
	during(t, sharedAddress, "drain, restart of the proxy, undrain", func() {
		p.hosts[0].must(t, "headgate drain && systemctl restart headgate-proxy && headgate undrain")
		p.settled(t, p.hosts[0])
	})
}

// testVIPProcessKilled kills headgate-vip on the owner. Some requests may fail, but the VIP must be served again in time, and must end
// up on exactly one host.
func (p *pair) kill(t *testing.T) {
	l := startLoad(t, sharedAddress)
	l.await(t, askers)
	p.hosts[0].must(t, "systemctl kill --signal=KILL --kill-who=main headgate-vip")
	serves(t, sharedAddress, takeOverLimit)
	p.settled(t, p.hosts[0])
	l.stop(t, "kill -9 of the owner's VIP process")
}

// testOwnerReboot reboots the owner under load. No new connection may fail.
// Half of the load's workers use a keep-alive connection, and each of them may lose one request when the host goes down.
func (p *pair) rebootOwner(t *testing.T) {
	l := startLoad(t, sharedAddress)
	l.await(t, askers)
	p.hosts[0].reboot(t, p.lab)
	p.settled(t, p.hosts[0])
	failed := l.stop(t, "reboot of the owner")
	if l.freshFailures() > 0 || failed > askers/2 {
		t.Errorf("%d requests failed, %d of them on new connections", failed, l.freshFailures())
	}
	p.servesPool(t, p.hosts[0])
}

// testOwnerPowerLoss powers the owner off. An open connection to the LoadBalancer Service must survive the failover.
// The host then boots without its daemon, so its state may be outdated. It must leave the VIP on the other host until that host is
// drained, and then serve its last known state.
func (p *pair) powerCut(t *testing.T) {
	p.hosts[0].must(t, "systemctl mask --no-reload headgate")
	open := p.holdCopied(t)
	l := startLoad(t, sharedAddress)
	l.await(t, askers)
	p.hosts[0].cut()
	t.Logf("served again after %s", serves(t, sharedAddress, takeOverLimit).Round(time.Millisecond))
	if !p.hosts[1].has(t) {
		t.Error("the VIP is not at the other host")
	}
	failed := l.stop(t, "power cut of the owner")
	if l.result.Requests == failed {
		t.Error("nothing was served")
	}
	p.servesPool(t, p.hosts[1])
	p.finish(t, open)
	during(t, sharedAddress, "boot of the former owner", func() {
		p.hosts[0].boot(t, p.lab)
		p.hosts[1].says(t, "headgate vip status -o json || true", `"no-daemon"`)
		if p.hosts[0].has(t) {
			t.Error("the host has taken the VIP back without its daemon")
		}
		eventually(t, bootLimit, "the VIP at "+p.hosts[0].name+" after a drain of its partner", func() bool {
			_, _ = p.hosts[1].run(t.Context(), "headgate", "drain", "--wait", "0s") // refused until the other host's proxy has started
			return p.hosts[0].has(t) && !p.hosts[1].has(t)
		})
	})
	p.servesPool(t, p.hosts[0])
	if s := p.hosts[0].state(t, "headgate"); s != "inactive" {
		t.Errorf("the daemon is %s", s)
	}
	p.hosts[0].must(t, "systemctl unmask headgate && systemctl start headgate")
	p.hosts[0].ready(t)
	p.hosts[1].must(t, "headgate undrain")
	p.settled(t, p.hosts[0])
}
