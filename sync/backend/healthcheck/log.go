package healthcheck

import (
	"log/slog"
	"maps"
	"slices"
	"time"
)

// At most linesPerWindow health changes are logged individually in each lineWindow. Further changes are summarized in one line.
const (
	linesPerWindow = 100
	lineWindow     = time.Minute
)

// changeLog is a rate-limited log of endpoints that go down or come back up.
type changeLog struct {
	log    *slog.Logger
	since  time.Time
	lines  int // changes in this window, whether logged or not
	downs  int
	backUp int
}

// record logs that the probe's endpoint has just changed its state, or only counts the change if the limit is reached.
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

// flushIfWindowEnded logs the number of suppressed changes once the window is over, and resets the counts.
func (t *changeLog) beat(now time.Time) {
	if t.lines == 0 || now.Sub(t.since) < lineWindow {
		return
	}
	if t.downs+t.backUp > 0 {
		t.log.Info("more endpoints changed than are logged one by one", "down", t.downs, "upAgain", t.backUp)
	}
	t.lines, t.downs, t.backUp = 0, 0, 0
}
