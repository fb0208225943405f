package publish

import (
	"log/slog"
	"testing"
	"time"

	"headgate/config"
	"headgate/internal/health"
	"headgate/sync/status/kubestatus"
	"headgate/vip/fitness"
)

type lab struct {
	tracker
	t       *testing.T
	now     time.Time
	entries []config.HostAddress
}

func newLab(t *testing.T, hosts ...string) *lab {
	return &lab{
		tracker: tracker{self: "e1", log: slog.New(slog.DiscardHandler)}, t: t, now: time.Unix(1e9, 0),
		entries: config.Publish{Hosts: hosts}.HostAddresses(),
	}
}

func serving(name string) fitness.Host { return fitness.Host{Name: name, Heard: true, Serves: true} }

// expect observes the hosts once a second, and compares the last state of the address "b".
func (l *lab) expect(seconds int, want kubestatus.HostAddress, members ...fitness.Host) (warnings health.List) {
	l.t.Helper()
	var states map[string]kubestatus.HostAddress
	for range seconds {
		l.now = l.now.Add(time.Second)
		states, warnings = l.observe(l.now, l.entries, members)
	}
	want.Host = states["b"].Host
	if states["b"] != want {
		l.t.Errorf("after %d s: got %+v, want %+v", seconds, states["b"], want)
	}
	return warnings
}

func TestAChangeMustLastUnlessItIsADrain(t *testing.T) {
	l := newLab(t, "e1=a", "e2=b")
	l.expect(10, kubestatus.HostAddress{}, serving("e1"), serving("e2"))
	l.expect(1, kubestatus.HostAddress{IsSettled: true}, serving("e1"), serving("e2"))
	l.expect(10, kubestatus.HostAddress{IsUnwanted: true}, serving("e1"), fitness.Host{Name: "e2"})
	l.expect(1, kubestatus.HostAddress{IsUnwanted: true, IsSettled: true}, serving("e1"), fitness.Host{Name: "e2"})
	l.expect(60, kubestatus.HostAddress{}) // The VIP process does not answer.
	drained := fitness.Host{Name: "e2", Heard: true, Serves: true, Drained: true}
	l.expect(1, kubestatus.HostAddress{IsUnwanted: true, IsSettled: true}, serving("e1"), drained)
}

func TestOnlyAHostThatWasAMemberIsWithdrawn(t *testing.T) {
	l := newLab(t, "e1=a", "e2=b")
	if warnings := l.expect(60, kubestatus.HostAddress{}, serving("e1"), serving("edge2")); !warnings.Has(health.UnknownHostName) {
		t.Errorf("no warning about the name e2: %v", warnings)
	}
	l.expect(1, kubestatus.HostAddress{}, serving("e1"), serving("e2"))

	restarted := newLab(t, "e1=a", "e2=b")
	restarted.knownNames = l.knownNames
	if warnings := restarted.expect(11, kubestatus.HostAddress{IsUnwanted: true, IsSettled: true}, serving("e1")); len(warnings) > 0 {
		t.Errorf("a dead host causes %v", warnings)
	}
}

func TestAnAddressOfSeveralHostsStaysWhileOneServes(t *testing.T) {
	l := newLab(t, "e1=a", "e2=b", "e3=b")
	l.expect(11, kubestatus.HostAddress{IsSettled: true}, serving("e1"), fitness.Host{Name: "e2"}, serving("e3"))
	l.expect(11, kubestatus.HostAddress{IsUnwanted: true, IsSettled: true}, serving("e1"))
}
