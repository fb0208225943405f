package traffic

import (
	"encoding/binary"
	"errors"
	"fmt"
	"math"
	"path/filepath"
	"testing"
	"time"

	"headgate/gateway/model"
)

var (
	noon = time.Date(2026, 1, 1, 12, 0, 0, 0, time.UTC)
	shop = model.Source{Kind: "Ingress", Namespace: "shop", Name: "web", Service: "web", Port: "80"}
)

func atSecond(seconds int) time.Time { return noon.Add(time.Duration(seconds) * time.Second) }

// recordWords is a record of the proxy's traffic report without its label: the traffic of one route in one second.
type recordWords [recordBytes / bytesPerWord]uint32

func (words recordWords) encode(second int, host model.HostName) []byte {
	label := AppendLabel(nil, host, shop)
	words[wordUnixTime], words[wordLabelLength] = uint32(atSecond(second).Unix()), uint32(len(label))
	b, _ := binary.Append(nil, binary.NativeEndian, words)
	return append(b, label...)
}

const bucket10To25Ms, bucket10To30s = 2, 11

// encodeRecord encodes a record with 1000 bytes sent. The successful requests took 10 to 25 ms, and the errors took 10 to 30 s.
func encodeRecord(second int, host model.HostName, requests, serverErrors uint32) []byte {
	return recordWords{
		wordRequests: requests, wordServerErrors: serverErrors, wordAnswers: requests - serverErrors, wordBytesSent: math.Float32bits(1000),
		wordFirstBucket + bucket10To25Ms: requests - serverErrors, wordFirstBucket + bucket10To30s: serverErrors,
	}.encode(second, host)
}

// Two routes get requests for 20 seconds. Then one poll of the proxy fails. The current figures cover a window of the last 40 seconds, so
// by second 60 all those requests have left the window.
func TestFiguresFollowTheWindow(t *testing.T) {
	var m Meter
	for s := 1; s <= 20; s++ {
		m.Add(atSecond(s), append(encodeRecord(s, "a.test", 100, 0), encodeRecord(s, "b.test", 10, 5)...))
	}
	// The percentiles are interpolated within the bucket from 10 to 25 ms.
	want := Figures{Requests: 2000, Rate: 100, P50Ms: 17.5, P99Ms: 24.9, SentBytesPerSecond: 1000}
	if got := m.Route("a.test", shop); got != want {
		t.Errorf("got %+v, want %+v", got, want)
	}
	all := m.Traffic(1)
	if all.Now.Rate != 110 {
		t.Errorf("the total rate is %v, want 110", all.Now.Rate)
	}
	if len(all.Busiest) != 1 || all.Busiest[0].Host != "a.test" {
		t.Errorf("the busiest routes are %+v, want only a.test", all.Busiest)
	}
	failing := all.Failing[0]
	wantKey := RouteKey{Host: "b.test", Kind: "Ingress", Object: "shop/web", Service: "web", Port: "80"}
	if failing.RouteKey != wantKey || failing.ErrorShare != 0.5 || failing.P99Ms != 29600 {
		t.Errorf("the failing route is %+v, want b.test with half errors and a p99 of nearly 30 s", failing)
	}
	m.recordFetchError(atSecond(35), errors.New("no proxy"))
	if got := m.Traffic(1).Unavailable; got != "no proxy" {
		t.Errorf("unavailable: %q", got)
	}
	// The next two polls succeed, but report no requests.
	m.Add(atSecond(55), nil)
	m.Add(atSecond(60), nil)
	all = m.Traffic(1)
	if len(m.routes) > 0 || all.Now != (Figures{}) {
		t.Errorf("got %d routes and %+v, want an empty window", len(m.routes), all.Now)
	}
	lastMinute := all.Hour.Rate[hourSteps-6:]
	withTraffic := lastMinute[1] // seconds 10 to 19
	failedPoll := lastMinute[3]  // seconds 30 to 39
	idle := lastMinute[5]        // seconds 50 to 59
	if *withTraffic != 110 || *idle != 0 {
		t.Errorf("the history has the rates %v and %v, want 110 and 0", *withTraffic, *idle)
	}
	if failedPoll != nil {
		t.Errorf("the failed poll has the rate %v, want a gap", *failedPoll)
	}
}

// The history has one rate per 10 seconds, so 100 requests show as 10, and 50 requests as 5.
func TestTheHourSurvivesARestart(t *testing.T) {
	var before, restarted Meter
	before.Add(atSecond(1), encodeRecord(1, "a.test", 100, 0))
	file := filepath.Join(t.TempDir(), "traffic.json")
	if err := before.save(file); err != nil {
		t.Fatal(err)
	}
	restarted.load(file, atSecond(100))
	restarted.Add(atSecond(100), encodeRecord(15, "a.test", 50, 0)) // the proxy buffered this record while the daemon was down
	all := restarted.Traffic(1)
	// The history ends at second 100, so second 1 is in the tenth step from the end, and second 15 is in the ninth.
	saved, buffered := *all.Hour.Rate[hourSteps-10], *all.Hour.Rate[hourSteps-9]
	if saved != 10 || buffered != 5 {
		t.Errorf("the history has the rates %v and %v, want 10 and 5", saved, buffered)
	}
	if len(all.Busiest) > 0 {
		t.Errorf("old requests count as current: %+v", all.Busiest)
	}
}

// The clock jumps back by two hours, and the next report ends in the middle of its second record. Only the complete record counts, and
// the truncation is reported.
func TestClockSetBackAndTruncatedReport(t *testing.T) {
	var m Meter
	m.Add(atSecond(7200), encodeRecord(7200, "a.test", 100, 0))
	complete := encodeRecord(1, "a.test", 7, 0)
	truncated := encodeRecord(1, "b.test", 1, 0)[:recordBytes+1] // ends after the first byte of the label
	m.Add(atSecond(1), append(complete, truncated...))
	if all := m.Traffic(5); all.Now.Rate != 7 || all.Unavailable == "" {
		t.Errorf("got %+v, want the rate 7 and a reported error", all)
	}
}

// BenchmarkFiftyThousandRoutes measures adding a report ("report") and reading the statistics ("look") while every route has requests.
func BenchmarkFiftyThousandRoutes(b *testing.B) {
	var m Meter
	var report []byte
	for i := range uint32(50_000) {
		report = append(report, encodeRecord(1, model.HostName(fmt.Sprint("host-", i, ".test")), 1+i%100, i%2)...)
	}
	m.Add(atSecond(1), report)
	b.Run("report", func(b *testing.B) {
		for b.Loop() {
			m.Add(atSecond(1), report)
		}
	})
	b.Run("look", func(b *testing.B) {
		for b.Loop() {
			m.Traffic(10)
		}
	})
}
