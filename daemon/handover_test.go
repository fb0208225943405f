package daemon

import (
	"testing"

	"headgate/vip/grade"
	"headgate/vip/speaker"
)

func TestIdleClientsAreSentOnlyToAHealthierPartner(t *testing.T) {
	healthy := grade.Healthy()
	stale := healthy.With(grade.SourceUnreadable, "")
	for name, c := range map[string]struct {
		own, partner grade.Assessment
		want         bool
	}{
		"only this host is stale":  {stale, healthy, true},
		"this host's link is down": {stale.With(grade.NodesUnreachable, ""), healthy.With(grade.NoHeartbeats, ""), false},
		"the API server pauses":    {stale, stale, false},
		"the daemon restarts":      {healthy.With(grade.Starting, ""), healthy, false},
	} {
		status := speaker.Status{Grade: c.own, Members: []speaker.MemberStatus{{Grade: c.partner}}}
		if got := hasHealthierPartner(status); got != c.want {
			t.Errorf("%s: the partner counts as healthier: %t, want %t", name, got, c.want)
		}
	}
}
