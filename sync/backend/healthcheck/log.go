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
	log            *slog.Logger
	windowStart    time.Time
	changes        int // changes in this window, whether logged or not
	suppressedDown int
	suppressedUp   int
}

// record logs that the probe's endpoint has just changed its state, or only counts the change if the limit is reached.
func (l *changeLog) record(p *probe) {
	if l.changes == 0 {
		l.windowStart = time.Now()
	}
	l.changes++
	if l.changes > linesPerWindow {
		if p.state == down {
			l.suppressedDown++
		} else {
			l.suppressedUp++
		}
		return
	}
	// Several upstreams (Service ports) may share the probe. Name the first, and give their number.
	upstreams := slices.Sorted(maps.Keys(p.upstreams))
	attrs := []any{"upstream", upstreams[0], "peer", p.address.String()}
	if len(upstreams) > 1 {
		attrs = append(attrs, "upstreams", len(upstreams))
	}
	// Fall and Rise are the numbers of consecutive results that have caused the change.
	if p.state == down {
		l.log.Info("endpoint is down: its health check fails", append(attrs, "reason", p.lastFailure.Error(), "failures", p.policy.Fall)...)
		return
	}
	l.log.Info("endpoint is up again", append(attrs, "successes", p.policy.Rise)...)
}

// flushIfWindowEnded logs the number of suppressed changes once the window is over, and resets the counts.
func (l *changeLog) flushIfWindowEnded(now time.Time) {
	if l.changes == 0 || now.Sub(l.windowStart) < lineWindow {
		return
	}
	if l.suppressedDown+l.suppressedUp > 0 {
		l.log.Info("more endpoints changed than are logged one by one", "down", l.suppressedDown, "upAgain", l.suppressedUp)
	}
	l.changes, l.suppressedDown, l.suppressedUp = 0, 0, 0
}
