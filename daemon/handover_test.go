package daemon

import (
	"testing"
	"time"

	"headgate/api/vipclient"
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

func TestAShortLossOfTheLinkClosesNoIdleConnection(t *testing.T) {
	healthy := grade.Healthy()
	down := healthy.With(grade.NodesUnreachable, "")
	var watch handoverWatch
	now := time.Now()
	reloadsWithin := func(d time.Duration, own grade.Assessment) (reloads int) {
		formerOwner := vipclient.Status{Status: speaker.Status{
			Grade: own, Members: []speaker.MemberStatus{{Grade: healthy}}, VIPs: []speaker.VIPStatus{{Takeovers: 1}},
		}}
		for end := now.Add(d); now.Before(end); now = now.Add(handoverInterval) {
			if watch.isReloadDue(formerOwner, now) {
				reloads++
			}
		}
		return reloads
	}
	for flap := range 3 {
		if reloads := reloadsWithin(4*time.Second, down) + reloadsWithin(time.Second, healthy); reloads != 0 {
			t.Fatalf("short fault %d caused %d reloads, want none", flap, reloads)
		}
	}
	if reloads := reloadsWithin(time.Minute, down); reloads != 1 {
		t.Errorf("a lasting fault caused %d reloads, want 1", reloads)
	}
}
