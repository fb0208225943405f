package fitness_test

import (
	"strings"
	"testing"
	"time"

	"headgate/vip/fitness"
	"headgate/vip/grade"
)

// answerAfter returns the answer of the first host, once the states and the answer at the other's public address have lasted for d.
func answerAfter(d time.Duration, public fitness.Answer, states ...string) fitness.Answer {
	var check fitness.HealthCheck
	start, ask := time.Unix(1e9, 0), func() []fitness.Answer { return []fitness.Answer{public} }
	check.Decide(start, viewOf(states...), ask)
	return check.Decide(start.Add(d), viewOf(states...), ask)
}

func failsAfter(d time.Duration, states ...string) bool {
	return answerAfter(d, "", states...) == fitness.Withdrawn
}

func allStates() (states []string) {
	for _, state := range []string{"ok", "disk", "source", "daemon-lost", "network", "proxy"} {
		states = append(states, state, "drained+"+state)
	}
	return states
}

func TestTheHealthCheckWaitsAndIgnoresTheDaemon(t *testing.T) {
	for _, c := range []struct {
		own   string
		after time.Duration
		fails bool
	}{
		{"ok", time.Hour, false},
		{"source", 9 * time.Second, false},
		{"source", 10 * time.Second, true},
		{"drained+ok", 3 * time.Second, true},
		{"daemon-lost", time.Hour, false},
		{"no-daemon", time.Hour, false},
		{"starting", time.Hour, false},
		{"drained+daemon-lost", 3 * time.Second, true},
	} {
		if got := failsAfter(c.after, c.own, "ok"); got != c.fails {
			t.Errorf("%s for %v: the check fails: %t, want %t", c.own, c.after, got, c.fails)
		}
	}
}

func TestTheHealthCheckNeverFailsOnAllHosts(t *testing.T) {
	for _, a := range allStates() {
		if failsAfter(time.Hour, a, "dead") {
			t.Errorf("%s: the check fails although no other host is heard", a)
		}
		for _, b := range allStates() {
			if failsAfter(time.Hour, a, b) && failsAfter(time.Hour, b, a) {
				t.Errorf("%s and %s: the check fails on both hosts", a, b)
			}
		}
	}
}

func TestAHostThatHearsNobodyComparesItselfAtThePublicAddresses(t *testing.T) {
	for _, c := range []struct {
		own          string
		public, want fitness.Answer
		after        time.Duration
	}{
		{"source", "current", fitness.Withdrawn, 10 * time.Second},
		{"source", "current", "", 9 * time.Second},
		{"drained+ok", "current", "", 9 * time.Second},
		{"drained+ok", "current", fitness.Withdrawn, 10 * time.Second},
		{"source", "stale", "stale", time.Hour},
		{"source", "<html>", "stale", time.Hour},
		{"network", "", "", time.Hour},
		{"ok", "current", "current", time.Hour},
	} {
		if got := answerAfter(c.after, c.public, c.own, "dead"); got != c.want {
			t.Errorf("%s beside %q for %v: the answer is %q, want %q", c.own, c.public, c.after, got, c.want)
		}
	}
}

func TestHostsThatDoNotHearEachOtherNeverBothFail(t *testing.T) {
	for _, a := range allStates() {
		for _, b := range allStates() {
			var checks [2]fitness.HealthCheck
			var answers [2]fitness.Answer
			for second := range int64(60) {
				before := answers
				for i, own := range []string{a, b} {
					ask := func() []fitness.Answer { return []fitness.Answer{before[1-i]} }
					answers[i] = checks[i].Decide(time.Unix(1e9+second, 0), viewOf(own, "dead"), ask)
				}
				if answers == [2]fitness.Answer{fitness.Withdrawn, fitness.Withdrawn} {
					t.Fatalf("%s and %s: the check fails on both hosts after %d s", a, b, second)
				}
			}
			otherProxy := strings.Replace(b, "daemon-lost", "ok", 1) // The health path ignores the daemon.
			if got, want := answers[0] == fitness.Withdrawn, failsAfter(time.Hour, a, otherProxy); got != want {
				t.Errorf("%s beside %s: the check fails: %t, but %t if they hear each other", a, b, got, want)
			}
		}
	}
}

func TestNobodyIsAskedWithoutAReason(t *testing.T) {
	for _, states := range [][]string{{"ok", "dead"}, {"daemon-lost", "dead"}, {"source", "source"}, {"source", "ok", "dead"}} {
		new(fitness.HealthCheck).Decide(time.Unix(1e9, 0), viewOf(states...), func() []fitness.Answer {
			t.Errorf("%v: the other hosts are asked", states)
			return nil
		})
	}
}

func TestARestartedHostMissesMembersThatItHasNeverHeard(t *testing.T) {
	for own, want := range map[string]fitness.Answer{"source": fitness.Withdrawn, "ok": "current"} {
		check, start := fitness.HealthCheck{OtherHosts: 1}, time.Unix(1e9, 0)
		ask := func() []fitness.Answer { return []fitness.Answer{"current"} }
		check.Decide(start, viewOf(own), ask)
		if got := check.Decide(start.Add(fitness.SettleTime), viewOf(own), ask); got != want {
			t.Errorf("%s: the answer is %q, want %q", own, got, want)
		}
	}
}

func TestAStoppedDaemonDoesNotTipTheComparisonOfEqualHosts(t *testing.T) {
	var check fitness.HealthCheck
	view, start := viewOf("disk", "disk"), time.Unix(1e9, 0)
	view.Grade = view.Grade.With(grade.DaemonLost, "")
	check.Decide(start, view, nil)
	if got := check.Decide(start.Add(time.Hour), view, nil); got == fitness.Withdrawn {
		t.Error("the check fails")
	}
}
