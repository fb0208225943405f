package boot

import (
	"strings"
	"testing"

	"headgate/test/kit/product"
)

// release11 is the newest release that must be stopped before an upgrade.
var release11 = release{"6ceb46cf6a7dd5f0c424d0874a56a9aaeb7cba98", "1.1.0+1799186055.g6ceb46cf6a7d"}

// runWithRelease11 is like runInOwnProcess, and adds the packages of release11 to the child's lab.
// The parent builds them, because the child has no network.
func runWithRelease11(t *testing.T) bool {
	t.Helper()
	dir, err := baseLab.packagesOf(t.Context(), release11)
	product.Must(t, err)
	if runInOwnProcess(t) {
		return true
	}
	product.Must(t, shell(t.Context(), currentLab().repository(), `cp "$1"/* .`, dir))
	return false
}

func TestTheDebReplacesAnOldReleaseOnlyAfterAStop(t *testing.T) {
	if runWithRelease11(t) {
		return
	}
	l := currentLab()
	l.indexRepository(t)
	p := &pair{lab: l, pod: startBackend(t), hosts: [2]*host{newHost(t, l, "edge9", 29), newHost(t, l, "edge10", 30)}}
	startUDPEcho(t)
	p.configure(t, release11.version)
	install := "export DEBIAN_FRONTEND=noninteractive; " + installCommand(newVersion)
	runStages(t, []stage{
		{"the release serves", p.testOldReleaseServes},
		{"the refusal", func(t *testing.T) {
			assertNoLossDuring(t, sharedAddress, "a refused upgrade", func() { p.hosts[0].assertRefuses(t, install) })
			p.hosts[0].mustRun(t, "dpkg-query -W -f '$${Status}' headgate | grep -qx 'install ok installed' && headgate status")
		}},
		{"stop, upgrade, start", func(t *testing.T) {
			for _, h := range p.hosts {
				h.stopAllUnits(t, install)
			}
			for _, h := range p.hosts {
				h.upgradeAndStart(t, install)
			}
			p.awaitOwner(t, p.hosts[0])
			p.awaitPoolServedBy(t, p.hosts[0])
			awaitServing(t, sharedAddress, bootTimeout)
		}},
	})
}

func TestTheRPMReplacesAnOldReleaseOnlyAfterAStop(t *testing.T) {
	if runWithRelease11(t) {
		return
	}
	startBackend(t)
	r := newRPMHost(t, currentLab(), "edge12", 32)
	r.dnf(t, "install headgate-"+release11.version)
	const install = "dnf --assumeyes upgrade headgate"
	runStages(t, []stage{
		{"the release serves", r.testStart},
		{"the refusal", func(t *testing.T) {
			assertNoLossDuring(t, r.address, "a refused upgrade", func() { r.assertRefuses(t, install) })
			r.mustRun(t, "rpm -q headgate-"+release11.version+" && headgate status")
		}},
		{"stop, upgrade, start", func(t *testing.T) {
			r.stopAllUnits(t, install)
			r.upgradeAndStart(t, install)
			awaitServing(t, r.address, bootTimeout)
			r.assertNoFailedUnits(t)
		}},
	})
}

func (h *host) assertRefuses(t *testing.T, install string) {
	t.Helper()
	out := h.mustFail(t, install+" </dev/null 2>&1")
	for _, wayOut := range []string{"stop headgate on all hosts", "upgrade all hosts to 1.2"} {
		if !strings.Contains(out, wayOut) {
			t.Errorf("the refusal lacks %q:\n%s", wayOut, out)
		}
	}
	if got := h.mustRun(t, "headgate version"); !strings.Contains(got, release11.version) {
		t.Errorf("after the refusal, the binary is %s", got)
	}
}

// stopAllUnits also checks that a single running unit is enough for a refusal.
func (h *host) stopAllUnits(t *testing.T, install string) {
	t.Helper()
	h.mustRun(t, "systemctl stop headgate headgate-vip headgate-stream")
	h.assertRefuses(t, install)
	h.mustRun(t, "systemctl stop headgate-proxy && headgate vip cleanup --routes")
}

// upgradeAndStart follows the steps in docs/upgrade-notes.md.
func (h *host) upgradeAndStart(t *testing.T, install string) {
	t.Helper()
	assertConfigUnchanged := h.recordConfigState(t)
	defer assertConfigUnchanged()
	h.mustRun(t, install+" </dev/null 2>&1 && systemctl start headgate headgate-vip")
	h.awaitVersion(t, newVersion)
}
