package fitness_test

import (
	"fmt"
	"strings"
	"testing"

	"headgate/vip/election"
	"headgate/vip/fitness"
	"headgate/vip/grade"
	"headgate/vip/speaker"
)

// viewOf returns what the first host sees. A state is "ok", "dead" or the name of a fact, and may begin with "drained+".
func viewOf(states ...string) (s speaker.Status) {
	for i, state := range states {
		state, drained := strings.CutPrefix(state, "drained+")
		assessment := grade.Healthy()
		if state != "ok" {
			assessment = assessment.With(map[bool]grade.Fact{true: grade.NoHeartbeats, false: grade.Fact(state)}[state == "dead"], "")
		}
		name, ready := election.Host(fmt.Sprint("e", i+1)), state != "proxy"
		if i == 0 {
			s = speaker.Status{Host: name, Ready: ready, Draining: drained, Grade: assessment}
		} else {
			member := speaker.MemberStatus{Host: name, Alive: state != "dead", Ready: ready, Draining: drained, Grade: assessment}
			s.Members = append(s.Members, member)
		}
	}
	return s
}

func TestWhichHostsGetClients(t *testing.T) {
	for states, want := range map[string]string{
		"ok ok":                 "e1 e2",
		"ok dead":               "e1",
		"ok drained+ok":         "e1",
		"source ok":             "e2",
		"disk source":           "e1",
		"source source":         "e1 e2",
		"ok network ok":         "e1 e3",
		"drained+ok dead":       "e1",
		"drained+ok drained+ok": "e1 e2",
		"drained+ok source":     "e1 e2", // The drained host may be about to stop, and the other may have lost its tunnel.
		"drained+ok network":    "e1",
		"proxy dead":            "e2", // Only the link between the hosts may have failed.
		"network network":       "e1 e2",
	} {
		group := fitness.GroupOf(viewOf(strings.Fields(states)...))
		var wanted []string
		for _, h := range group {
			if group.Wants(h) {
				wanted = append(wanted, h.Name)
			}
		}
		if got := strings.Join(wanted, " "); got != want {
			t.Errorf("%s: clients go to %q, want %q", states, got, want)
		}
	}
}
