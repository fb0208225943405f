package traffic

import (
	"maps"
	"time"

	"headgate/gateway/failure"
	"headgate/gateway/model"
)

// A quiet route has too few requests in half a minute to be judged by a share. So the Meter also follows the latest outcome of each route:
// an answer, or a "streak" of requests that have gone without one. The proxy's own redirects and refusals are neither.

const (
	// minUnanswered is the length from which a streak is shown, and minStreak the number of faults from which it raises an alert.
	minUnanswered = 3
	minStreak     = 5
	// streakTime is how long a streak outlives its last failure, and answerSeconds how long an answer shows that a route works.
	streakTime    = 10 * time.Minute
	answerSeconds = 120
)

// run counts failures in a row.
type run struct {
	Count  uint64         `json:"count"`
	Reason failure.Reason `json:"reason"` // of the last one
	Last   time.Time      `json:"last"`
	// IsDismissed hides the run until its next failure.
	IsDismissed bool `json:"isDismissed,omitempty"`
}

func (r *run) extend(group failureGroup, at time.Time) {
	*r = run{Count: r.Count + uint64(group.Count), Reason: group.Reason, Last: at}
}

type streak struct {
	Unanswered run `json:"unanswered"`
	// Faults is the part of Unanswered that a scanner cannot cause on a healthy site.
	Faults run `json:"faults"`
	// WasOutage stays set when an answer resets the counts, and IsOver is set once a poll has had answers and no failure.
	WasOutage bool `json:"wasOutage"`
	IsOver    bool `json:"isOver"`

	hasFailedInPoll bool
}

// addToStreaks must come before the counts of the same poll. The order of the requests within a poll is unknown, so an answer wins.
// The caller holds m.mu.
func (m *Meter) addToStreaks(now time.Time, groups []failureGroup) {
	for label, s := range m.streaks {
		s.hasFailedInPoll = false
		s.WasOutage = s.WasOutage || s.Unanswered.Count >= minStreak // The answers of the previous poll have been counted by now.
		if now.Sub(s.Unanswered.Last).Abs() > streakTime {
			delete(m.streaks, label)
		}
	}
	for _, group := range groups {
		isUnanswered := group.class == failure.Fault || group.Reason == failure.ClientGaveUp
		if !isUnanswered || ParseLabel(group.Route).Object == "" {
			continue
		}
		delete(m.answeredAt, group.Route)
		s := m.streaks[group.Route]
		if s == nil && len(m.streaks) >= maxRemembered {
			continue
		}
		if m.streaks == nil {
			m.streaks = map[string]*streak{}
		}
		if s == nil || s.IsOver {
			s = &streak{}
			m.streaks[group.Route] = s
		}
		at := time.Unix(min(group.Second, now.Unix()), 0).UTC()
		s.hasFailedInPoll = true
		s.Unanswered.extend(group, at)
		// A Service that is scaled to zero on purpose still gets requests from scanners. PodsNotReady covers one whose pods have failed.
		if group.class == failure.Fault && group.Reason != failure.NoEndpoints {
			s.Faults.extend(group, at)
		}
	}
}

// addAnswer allocates only once in a step for a route that keeps answering. The caller holds m.mu.
func (m *Meter) addAnswer(second uint32, label []byte) {
	if s := m.streaks[string(label)]; s != nil {
		s.IsOver = s.WasOutage && !s.hasFailedInPoll
		s.Unanswered.Count, s.Faults.Count = 0, 0
	}
	if second < m.answeredAt[string(label)]+stepSeconds || len(m.answeredAt) >= maxRoutes && m.answeredAt[string(label)] == 0 {
		return
	}
	if route := string(label); ParseLabel(route).Object != "" && uint32(m.polledAt.Unix())-second <= answerSeconds {
		if m.answeredAt == nil {
			m.answeredAt = map[string]uint32{}
		}
		m.answeredAt[route] = second
	}
}

// The difference is unsigned, so answers from the future also expire, after the clock was set back. The caller holds m.mu.
func (m *Meter) expireAnswers(now time.Time) {
	maps.DeleteFunc(m.answeredAt, func(_ string, second uint32) bool { return uint32(now.Unix())-second > answerSeconds })
	if len(m.answeredAt) == 0 {
		m.answeredAt = nil // Go maps never shrink.
	}
}

// forgetOutcomesIfVIPsLeft forgets all outcomes if the host gets no more requests that could correct them. An idle host has none, and does
// not ask for the VIPs.
func (m *Meter) forgetOutcomesIfVIPsLeft(countVIPs func() (served, all int)) {
	m.mu.RLock()
	hasOutcomes := len(m.streaks) > 0 || len(m.answeredAt) > 0
	m.mu.RUnlock()
	served, all := 0, 0
	if hasOutcomes {
		served, all = countVIPs()
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	if isStandby := served == 0 && all > 0; isStandby || hasOutcomes && served < m.servedVIPs {
		m.streaks, m.answeredAt = nil, nil
		clear(m.upstreams.samples)
	}
	m.servedVIPs = served
}

// DismissStreak stops listing a route with a reason whose cause is gone. The counts stay, so the next failure lists the route again.
// Otherwise a pod that is ready for a moment between its crashes would keep a quiet route below the thresholds.
func (m *Meter) DismissStreak(route RouteKey, reason failure.Reason) {
	m.mu.Lock()
	defer m.mu.Unlock()
	for label, s := range m.streaks {
		for _, r := range []*run{&s.Unanswered, &s.Faults} {
			if r.Reason == reason && ParseLabel(label) == route {
				r.IsDismissed = true
			}
		}
	}
}

// Streaks lists the routes with five or more faults since their last answer. The counts of each summary cover its streak.
func (m *Meter) Streaks() []failure.Summary {
	m.mu.RLock()
	defer m.mu.RUnlock()
	return m.summarizeStreaks()
}

// Unanswered lists the routes whose last three or more requests have gone without an answer, whatever the reason.
func (m *Meter) Unanswered() []failure.Summary {
	m.mu.RLock()
	defer m.mu.RUnlock()
	return m.summarizeUnanswered()
}

// IsAnswering reports whether the latest outcome of a route is an answer of the last two minutes. It does not allocate.
func (m *Meter) IsAnswering(host model.HostName, source model.Source) bool {
	var buffer [256]byte
	m.mu.RLock()
	defer m.mu.RUnlock()
	return m.answeredAt[string(AppendLabel(buffer[:0], host, source))] != 0
}

func (m *Meter) summarizeStreaks() []failure.Summary {
	return m.summarizeRuns(minStreak, func(s *streak) run { return s.Faults })
}

func (m *Meter) summarizeUnanswered() []failure.Summary {
	return m.summarizeRuns(minUnanswered, func(s *streak) run {
		if s.Unanswered.IsDismissed { // The earlier faults may have had another cause.
			return s.Faults
		}
		return s.Unanswered
	})
}

// The caller holds m.mu.
func (m *Meter) summarizeRuns(minCount uint64, runOf func(*streak) run) (list []failure.Summary) {
	for label, s := range m.streaks {
		if r := runOf(s); r.Count >= minCount && !r.IsDismissed && m.polledAt.Sub(r.Last) <= streakTime {
			summary := summaryOf(label, r.Reason, r.Last)
			summary.Recent, summary.Failed, summary.Requests = r.Count, r.Count, r.Count
			list = append(list, summary)
		}
	}
	failure.Rank(list)
	return list[:min(len(list), listedFailures)]
}
