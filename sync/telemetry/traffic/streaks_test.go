package traffic

import (
	"fmt"
	"path/filepath"
	"slices"
	"testing"

	"headgate/gateway/failure"
)

// servesOfTwoVIPs returns one poll for each count.
func servesOfTwoVIPs(counts ...int) func(*Meter, int) {
	return func(m *Meter, _ int) {
		for _, served := range counts {
			m.forgetOutcomesIfVIPsLeft(func() (int, int) { return served, 2 })
		}
	}
}

func TestAQuietRouteWhoseRequestsAllFail(t *testing.T) {
	const pause = 120 // seconds between two requests
	label := string(AppendLabel(nil, "a.test", shop))
	redirect := recordWords{wordRequests: 1}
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
		"a stream that stays open": {reason: "connection-refused", requests: 6, then: func(m *Meter, second int) {
			m.Add(atSecond(second+2), recordWords{wordAnswers: 1}.encode(second+2, "a.test"))
		}},
		"clients that gave up": {reason: "client-gave-up", requests: 9},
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
		"the route is gone": {reason: "connection-refused", requests: 5, then: func(m *Meter, _ int) {
			m.DismissStreak(ParseLabel(label), failure.ConnectionRefused)
		}},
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
			clear(m.streaks)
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

// poll reports the requests of one second for a.test: failures with a reason, and answers.
func poll(m *Meter, second int, reason string, failures, answers int) {
	var groups []failureGroup
	if failures > 0 {
		groups = reportedFailures(atSecond(second), string(AppendLabel(nil, "a.test", shop)), reason, failures)
	}
	m.addFailures(atSecond(second), groups)
	m.Add(atSecond(second), encodeRecord(second, "a.test", uint32(failures+answers), uint32(failures)))
}

func TestTheLatestOutcomeDecides(t *testing.T) {
	for reason, isEvidence := range map[string]bool{
		"connection-refused": true, "no-endpoints": true, "client-gave-up": true, "application-5xx": true,
		"backend-busy": false, "rate-limited": false, "client-closed": false,
	} {
		var m Meter
		poll(&m, 0, "", 0, 1)
		for i := 1; i <= minUnanswered; i++ {
			poll(&m, 9*i, reason, 1, 0)
			got := m.Traffic(1)
			if got.HasAnswers == isEvidence || (len(got.Unanswered) == 1) != (isEvidence && i == minUnanswered) {
				t.Errorf("after %d times %s, HasAnswers is %v, and Unanswered %+v", i, reason, got.HasAnswers, got.Unanswered)
			}
		}
		file := filepath.Join(t.TempDir(), "traffic.json")
		if err := m.save(file); err != nil {
			t.Fatal(err)
		}
		var restarted Meter
		restarted.load(file, atSecond(30))
		if got := restarted.Traffic(1); got.HasAnswers || (len(got.Unanswered) == 1) != isEvidence {
			t.Errorf("%s: after a restart, HasAnswers is %v, and Unanswered %+v", reason, got.HasAnswers, got.Unanswered)
		}
		poll(&restarted, 32, "", 0, 1)
		if !restarted.IsAnswering("a.test", shop) || len(restarted.Unanswered()) > 0 {
			t.Errorf("%s: an answer has not ended the streak", reason)
		}
		poll(&restarted, 32+answerSeconds+stepSeconds, "", 0, 0)
		if restarted.IsAnswering("a.test", shop) {
			t.Errorf("%s: the answer has not expired", reason)
		}
	}
}

// A pod that crashes again and again is ready for a moment each time, which must not reset the counts.
func TestPodsThatComeAndGoKeepTheirStreak(t *testing.T) {
	var m Meter
	expect := func(when, wantShown, wantAlert string) {
		t.Helper()
		describe := func(list []failure.Summary) (text string) {
			for _, s := range list {
				text += fmt.Sprint(s.Failed, " ", s.Reason)
			}
			return text
		}
		if shown, alert := describe(m.Unanswered()), describe(m.Streaks()); shown != wantShown || alert != wantAlert {
			t.Errorf("%s: %q is shown, and %q alerts; want %q and %q", when, shown, alert, wantShown, wantAlert)
		}
	}
	route := ParseLabel(string(AppendLabel(nil, "a.test", shop)))
	poll(&m, 0, "no-endpoints", 3, 0)
	m.DismissStreak(route, failure.NoEndpoints)
	expect("the pods are back", "", "")
	poll(&m, 10, "no-endpoints", 1, 0)
	expect("the pods are gone again", "4 no-endpoints", "")
	poll(&m, 20, "connection-refused", 5, 0)
	poll(&m, 30, "no-endpoints", 1, 0)
	m.DismissStreak(route, failure.NoEndpoints)
	expect("pods that have refused connections are back", "5 connection-refused", "5 connection-refused")
}

func TestOnlyAnOutageEndsWithItsFirstAnswer(t *testing.T) {
	type requests struct{ failures, answers int }
	outage := slices.Repeat([]requests{{1, 0}}, minStreak)
	for name, c := range map[string]struct {
		polls []requests
		want  bool
	}{
		"a repair":                     {slices.Concat(outage, []requests{{0, 1}}), true},
		"a repair within a poll":       {slices.Concat(outage, []requests{{9, 9}, {0, 9}}), true},
		"a partial repair":             {slices.Concat(outage, []requests{{9, 9}, {9, 9}}), false},
		"a relapse":                    {slices.Concat(outage, []requests{{0, 1}, {1, 0}, {0, 1}}), false},
		"every second request fails":   {slices.Repeat([]requests{{1, 0}, {0, 1}}, 9), false},
		"a busy route fails in bursts": {slices.Repeat([]requests{{50, 50}, {0, 100}}, 3), false},
	} {
		var m Meter
		for i, r := range c.polls {
			poll(&m, 2*i, "connection-refused", r.failures, r.answers)
		}
		if got := m.Failures()[0].Ended; got != c.want {
			t.Errorf("%s: Ended is %v", name, got)
		}
	}
}
