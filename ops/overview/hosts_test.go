package overview

import (
	"testing"

	"headgate/internal/health"
	"headgate/vip/speaker"
)

func TestAnotherHostHasTheStateThatItReports(t *testing.T) {
	alive := speaker.MemberStatus{Host: "edge-2", Alive: true, Ready: true}
	for name, c := range map[string]struct {
		member speaker.MemberStatus
		report health.State
		want   health.Verdict
	}{
		"healthy":                    {alive, health.OK, health.Verdict{Tone: health.Good, Text: "ok"}},
		"a fault without a grade":    {alive, health.Degraded, health.Verdict{Tone: health.Warn, Text: "degraded"}},
		"an older or stopped daemon": {alive, "", health.Verdict{Tone: health.Neutral, Text: "ok"}},
		"no heartbeats":              {speaker.MemberStatus{Host: "edge-2"}, health.OK, health.Verdict{Tone: health.Bad, Text: "down"}},
	} {
		facts := healthyFacts()
		facts.Group.Members = []speaker.MemberStatus{c.member}
		if c.report != "" {
			facts.Reports = map[string]health.HostReport{"edge-2": {State: c.report}}
		}
		if got := Of(facts).Hosts[1].Verdict; got != c.want {
			t.Errorf("%s: got %+v, want %+v", name, got, c.want)
		}
	}
}
