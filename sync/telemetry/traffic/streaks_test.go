package traffic

import (
	"fmt"
	"slices"
	"testing"
)

// servesOfTwoVIPs returns one poll for each count.
func servesOfTwoVIPs(counts ...int) func(*Meter, int) {
	return func(m *Meter, _ int) {
		for _, served := range counts {
			m.endStreaksIfVIPsLeft(func() (int, int) { return served, 2 })
		}
	}
}

func TestAQuietRouteWhoseRequestsAllFail(t *testing.T) {
	const pause = 120 // seconds between two requests
	label := string(AppendLabel(nil, "a.test", shop))
	redirect := recordWords{wordRequests: 1, wordOwnRedirects: 1}
	for name, c := range map[string]struct {
		reason   string
		requests int
		then     func(m *Meter, second int)
		want     bool
	}{
		"five faults":    {reason: "connection-refused", requests: 5, want: true},
		"four faults":    {reason: "connection-refused", requests: 4},
		"refusals":       {reason: "maintenance", requests: 9},
		"scaled to zero": {reason: "no-endpoints", requests: 9},
		"four faults, and streams": {reason: "connection-refused", requests: 4, then: func(m *Meter, second int) {
			const line = `{"second":%d,"route":%q,"reason":"connection-refused","count":6,"streams":6}`
			m.addFailures(atSecond(second+2), decodeFailures(fmt.Appendf(nil, line, atSecond(second+2).Unix(), label)))
		}},
		"one success": {reason: "connection-refused", requests: 5, then: func(m *Meter, second int) {
			m.Add(atSecond(second+2), encodeRecord(second+2, "a.test", 1, 0))
		}},
		"a success elsewhere": {reason: "connection-refused", requests: 5, want: true, then: func(m *Meter, second int) {
			m.Add(atSecond(second+2), encodeRecord(second+2, "b.test", 1, 0))
		}},
		"a redirect to HTTPS": {reason: "connection-refused", requests: 5, want: true, then: func(m *Meter, second int) {
			m.Add(atSecond(second+2), redirect.encode(second+2, "a.test"))
		}},
		"a redirect elsewhere": {reason: "connection-refused", requests: 5, then: func(m *Meter, second int) {
			m.Add(atSecond(second+2), slices.Concat(redirect.encode(second+2, "b.test"), encodeRecord(second+2, "a.test", 1, 0)))
		}},
		"the route is gone": {reason: "connection-refused", requests: 5, then: func(m *Meter, _ int) { m.EndStreak(ParseLabel(label)) }},
		"nine minutes later": {reason: "connection-refused", requests: 5, want: true, then: func(m *Meter, second int) {
			m.addFailures(atSecond(second+540), nil)
		}},
		"eleven minutes later": {reason: "connection-refused", requests: 5, then: func(m *Meter, second int) {
			m.addFailures(atSecond(second+660), nil)
		}},
		"the VIP has left":         {reason: "connection-refused", requests: 5, then: servesOfTwoVIPs(0)},
		"one of two VIPs has left": {reason: "connection-refused", requests: 5, then: servesOfTwoVIPs(2, 1)},
		"a VIP has arrived":        {reason: "connection-refused", requests: 5, want: true, then: servesOfTwoVIPs(1, 2)},
		"a VIP has left between two streaks": {reason: "connection-refused", requests: 5, want: true, then: func(m *Meter, second int) {
			servesOfTwoVIPs(2)(m, second)
			m.EndStreak(ParseLabel(label))
			servesOfTwoVIPs(1)(m, second)
			m.addFailures(atSecond(second+2), reportedFailures(atSecond(second+2), label, "connection-refused", 5))
			servesOfTwoVIPs(1)(m, second)
		}},
	} {
		var m Meter
		second := 0
		for range c.requests {
			second += pause
			m.addFailures(atSecond(second), reportedFailures(atSecond(second), label, c.reason, 1))
			m.Add(atSecond(second), encodeRecord(second, "a.test", 1, 1))
		}
		if c.then != nil {
			c.then(&m, second)
		}
		if got := m.Streaks(); (len(got) == 1) != c.want {
			t.Errorf("%s: got the streaks %+v", name, got)
		}
		// A standby shows the streaks of the host that has the traffic.
		var other hostStats
		if err := other.applyResponse(m.statsResponse(statsRequest{Format: countsFormat})); err != nil {
			t.Fatal(err)
		}
		if got := mergeHostStats([]*hostStats{{}, &other}, 10).Streaks; (len(got) == 1 && got[0].Advice != "") != c.want {
			t.Errorf("%s: the group has the streaks %+v", name, got)
		}
	}
}
