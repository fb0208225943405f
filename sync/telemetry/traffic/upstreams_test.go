package traffic

import (
	"fmt"
	"maps"
	"testing"
	"time"
)

func TestAnErrorAfterTheLastAnswerEndsAnswering(t *testing.T) {
	for samples, want := range map[Samples]bool{
		{Tries: 1}:                  false,
		{Answers: 1, LastAnswer: 5}: true,
		{Answers: 1, LastAnswer: 5, Errors: 1, LastError: 5}: true,
		{Answers: 9, LastAnswer: 5, Errors: 1, LastError: 6}: false,
	} {
		if got := samples.IsAnswering(); got != want {
			t.Errorf("%+v: got %v, want %v", samples, got, want)
		}
	}
}

func TestUpstreamReportsAreSummedAndExpire(t *testing.T) {
	now := time.Unix(1_700_000_000, 0)
	line := func(at time.Time, seconds float64) string {
		return fmt.Sprintf(`upstreams {"second":%d,"retries":{"shop/web/80#a":2},"timeouts":{"shop/web/80#a":1},`+
			`"samples":{"shop/web/80":{"a:1":[%v,2,3,2,1]}}}`+"\n", at.Unix(), seconds)
	}
	// The last report has waited in the proxy's queue while the daemon was down.
	lines := []byte(line(now, 1) + line(now, 3) + line(now.Add(-time.Hour), 100))
	if groups := decodeFailures(lines); len(groups) > 0 {
		t.Errorf("the reports count as failures: %v", groups)
	}
	var m Meter
	m.Add(now, nil)
	for _, label := range []string{"a.test\nshop/a\nweb\n80", "b.test\nblog/b\nshop/web\n80", "c.test\n\n\n"} {
		m.addRecord(stepOf(now), uint32(now.Unix()), []byte(label), &counts{Requests: 10})
	}
	m.addUpstreamReports(now, lines)
	samples := m.Samples("shop/web/80")
	if got := samples["a:1"]; len(samples) != 1 || got.Tries != 6 || got.Answers != 4 || got.Errors != 2 || *got.LatencyMs() != 1000 {
		t.Errorf("got %+v, want 6 tries with 4 answers, 2 errors and 1000 ms, for one endpoint only", samples)
	}
	want := map[string]ServiceRetries{"shop/web": {Requests: 20, Retries: 4, ConnectTimeouts: 2}}
	if got := m.Retries(1); !maps.Equal(got, want) {
		t.Errorf("got %v, want %v", got, want)
	}
	m.addUpstreamReports(now.Add(2*time.Minute), nil)
	if len(m.Samples("shop/web/80")) > 0 || m.Retries(1) != nil {
		t.Error("the figures have not expired after two minutes")
	}
}
