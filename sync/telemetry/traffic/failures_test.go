package traffic

import (
	"fmt"
	"log/slog"
	"strings"
	"testing"
	"time"
)

// reportedFailures decodes a report of the proxy about count failed requests for the endpoint 10.0.0.1:80, with five empty sample requests.
// The report starts with a malformed line, which must be skipped.
func reportedFailures(at time.Time, route, reason string, count int) []failureGroup {
	const line = `{"second":%d,"route":%q,"reason":%q,"endpoints":{"10.0.0.1:80":true},"count":%d,"samples":[{},{},{},{},{}]}`
	return decodeFailures(fmt.Appendf(nil, "not JSON\n"+line+"\n", at.Unix(), route, reason, count))
}

// A failure counts as current for about half a minute, and as recent for five minutes.
func TestFailuresAgeAndExpire(t *testing.T) {
	var m Meter
	start := time.Now()
	m.addFailures(start, reportedFailures(start, "a.test", "connection-refused", 7))
	for _, step := range []struct {
		later time.Duration
		want  string
	}{
		{later: 0, want: "7 current, 7 recent"},
		{later: time.Minute, want: "0 current, 7 recent"},
		{later: 6 * time.Minute, want: ""}, // the failure is forgotten
	} {
		// Empty reports advance the Meter's clock.
		m.addFailures(start.Add(step.later), nil)
		m.Add(start.Add(step.later), nil)
		got := ""
		for _, s := range m.Failures() {
			got += fmt.Sprintf("%d current, %d recent", s.Failed, s.Recent)
		}
		if got != step.want {
			t.Errorf("after %s: got %q, want %q", step.later, got, step.want)
		}
		hasLastError := m.LastError("10.0.0.1:80") != nil
		wantLastError := step.want != ""
		if hasLastError != wantLastError {
			t.Errorf("after %s: the endpoint has a last error: %t, want %t", step.later, hasLastError, wantLastError)
		}
	}
}

// A host without traffic of its own shows the summed failures of the other hosts. The real outage (no-endpoints) must rank above the
// far more frequent no-route failures. The host "old" runs a release that cannot respond.
func TestAStandbySeesTheFailuresOfItsGroup(t *testing.T) {
	var standby, first, second Meter
	now := time.Now()
	for _, m := range []*Meter{&first, &second} {
		m.addFailures(now, reportedFailures(now, "a.test", "no-endpoints", 10))
		for i := range 100 { // With their long names, these routes do not all fit into one message between hosts.
			m.addFailures(now, reportedFailures(now, fmt.Sprint(strings.Repeat("x", 900), i), "no-route", 1000))
		}
		m.Add(now, nil)
	}
	g := &Group{Meter: &standby, Host: "standby", Channel: fakeChannel{"first": &first, "second": &second, "old": nil}, DownHosts: noneDown}
	all := g.Traffic(t.Context(), 10)
	if len(all.Failures) == 0 {
		t.Fatalf("got %+v", all)
	}
	if got := all.Failures[0]; got.Reason != "no-endpoints" || got.Failed != 20 || got.Advice == "" {
		t.Errorf("the first failure is %+v, want no-endpoints with advice and 10 failures from each of two hosts", got)
	}
}

// A scanner causes 1000 failures on 100 host names, and then an outage causes 10 more. The outage must still be logged, and one line
// must count the failures that were left out.
//
// In each period, the log has two limits. The number of lines for each class of reasons is limited to linesPerClass, which stops the
// scanner. Each pair of route and reason has the lower limit linesPerRouteAndReason, which applies to the outage.
func TestAScannerCannotFloodTheLogOrHideAnOutage(t *testing.T) {
	var out strings.Builder
	l := failureLog{log: slog.New(slog.NewTextHandler(&out, nil))}
	now := time.Now()
	for i := range 100 {
		l.write(now, reportedFailures(now, fmt.Sprint("host", i), "no-route", 10))
	}
	l.write(now, reportedFailures(now, "a.test", "no-endpoints", 10))
	l.write(now.Add(logPeriod), nil) // ends the period, which logs the number of omitted failures
	const totalFailures = 100*10 + 10
	omitted := totalFailures - linesPerClass - linesPerRouteAndReason
	for text, want := range map[string]int{
		"reason=no-route":             linesPerClass,
		"reason=no-endpoints":         linesPerRouteAndReason,
		fmt.Sprint("count=", omitted): 1,
	} {
		if got := strings.Count(out.String(), text); got != want {
			t.Errorf("%d lines have %q, want %d", got, text, want)
		}
	}
}
