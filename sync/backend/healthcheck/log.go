package healthcheck

import (
	"log/slog"
	"maps"
	"slices"
	"time"
)

// Each change of a peer's state is logged, up to this rate. The rest are only counted.
const (
	linesPerWindow = 100
	lineWindow     = time.Minute
)

// changeLog logs changes of state.
type changeLog struct {
	log    *slog.Logger
	since  time.Time // when the window began
	lines  int
	downs  int // not logged individually
	backUp int
}

func (t *changeLog) record(p *probe) {
	if t.lines == 0 {
		t.since = time.Now()
	}
	t.lines++
	if t.lines > linesPerWindow {
		if p.state == down {
			t.downs++
		} else {
			t.backUp++
		}
		return
	}
	users := slices.Sorted(maps.Keys(p.users))
	about := []any{"upstream", users[0], "peer", p.address.String()}
	if len(users) > 1 {
		about = append(about, "upstreams", len(users))
	}
	if p.state == down {
		t.log.Info("endpoint is down: its health check fails", append(about, "reason", p.reason.Error(), "failures", p.policy.Fall)...)
		return
	}
	t.log.Info("endpoint is up again", append(about, "successes", p.policy.Rise)...)
}

// beat ends an expired window.
func (t *changeLog) beat(now time.Time) {
	if t.lines == 0 || now.Sub(t.since) < lineWindow {
		return
	}
	if t.downs+t.backUp > 0 {
		t.log.Info("more endpoints changed than are logged one by one", "down", t.downs, "upAgain", t.backUp)
	}
	t.lines, t.downs, t.backUp = 0, 0, 0
}
