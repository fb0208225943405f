package traffic

import (
	"maps"
	"time"

	"headgate/gateway/failure"
)

// A quiet route has too few requests in half a minute to count as failing. So the Meter also follows its "streak": the faults since the
// last response with a status below 500, other than a permanent redirect by the proxy itself.

const (
	minStreak = 5
	// streakTime is how long a streak outlives its last fault.
	streakTime = 10 * time.Minute
)

type streak struct {
	faults uint64
	reason failure.Reason // of the last fault
	last   time.Time
}

// addToStreaks must come before the counts of the same poll. The order of the requests within a poll is unknown, so a success wins.
// The caller holds m.mu.
func (m *Meter) addToStreaks(now time.Time, groups []failureGroup) {
	maps.DeleteFunc(m.streaks, func(_ string, s streak) bool { return now.Sub(s.last).Abs() > streakTime })
	for _, group := range groups {
		// A Service that is scaled to zero on purpose still gets requests from scanners. PodsNotReady covers one whose pods have failed.
		if group.class != failure.Fault || group.Reason == failure.NoEndpoints || group.Overflow || ParseLabel(group.Route).Object == "" {
			continue
		}
		// A success counts only when it ends, so a stream whose retry has succeeded would not end the streak.
		faults := uint64(group.Count - group.Streams)
		s, known := m.streaks[group.Route]
		if faults == 0 || !known && len(m.streaks) >= maxRemembered {
			continue
		}
		if m.streaks == nil {
			m.streaks = map[string]streak{}
		}
		m.streaks[group.Route] = streak{s.faults + faults, group.Reason, time.Unix(min(group.Second, now.Unix()), 0).UTC()}
	}
}

// endStreaksIfVIPsLeft ends all streaks if the host gets no more requests that could. It asks for the VIPs only while there are streaks.
func (m *Meter) endStreaksIfVIPsLeft(countVIPs func() (served, all int)) {
	m.mu.RLock()
	hasStreaks := len(m.streaks) > 0
	m.mu.RUnlock()
	served, all := 0, 0
	if hasStreaks {
		served, all = countVIPs()
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	if isStandby := served == 0 && all > 0; isStandby || served < m.servedVIPs {
		m.streaks = nil
	}
	m.servedVIPs = served
}

// EndStreak is for a route that is gone, and so gets no request that could end its streak.
func (m *Meter) EndStreak(route RouteKey) {
	m.mu.Lock()
	defer m.mu.Unlock()
	maps.DeleteFunc(m.streaks, func(label string, _ streak) bool { return ParseLabel(label) == route })
}

// Streaks lists the routes whose last five or more requests have all failed for a fault. The counts of each summary cover its streak.
func (m *Meter) Streaks() []failure.Summary {
	m.mu.RLock()
	defer m.mu.RUnlock()
	return m.summarizeStreaks()
}

// The caller holds m.mu.
func (m *Meter) summarizeStreaks() (list []failure.Summary) {
	for label, s := range m.streaks {
		if s.faults >= minStreak {
			summary := summaryOf(label, s.reason, s.last)
			summary.Recent, summary.Failed, summary.Requests = s.faults, s.faults, s.faults
			list = append(list, summary)
		}
	}
	failure.Rank(list)
	return list[:min(len(list), listedFailures)]
}
