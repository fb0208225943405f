package traffic

import (
	"bytes"
	"context"
	"errors"
	"maps"
	"net/http"
	"net/http/httptest"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"headgate/group/gossip"
)

// A nil Meter stands for a host with an older release, which does not support requests for traffic statistics.
type fakeChannel map[string]*Meter

func (c fakeChannel) Members(context.Context) ([]string, error) {
	return slices.Collect(maps.Keys(c)), nil
}

func (c fakeChannel) Call(_ context.Context, host string, text []byte) ([]byte, error) {
	if c[host] == nil {
		return nil, gossip.ErrOlderRelease
	}
	w := httptest.NewRecorder()
	group := &Group{Meter: c[host]}
	request := httptest.NewRequest(http.MethodPost, "/", bytes.NewReader(text))
	group.Handler().ServeHTTP(w, request)
	if w.Body.Len() > gossip.MaxQueryBytes {
		return nil, errors.New("the answer is too long")
	}
	return w.Body.Bytes(), nil
}

func noneDown(context.Context) map[string]time.Time { return nil }

// For an hour, the edge host a serves 100 requests per second for a.test. The edge host b serves 50 per second for a.test, and 50 per
// second for b.test. All requests for b.test fail.
func TestGroupSumsTrafficOfAllHosts(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var meterA, meterB Meter
		const hour = 3605 // seconds; slightly more than an hour, to fill the whole history
		for s := 1; s <= hour; s++ {
			meterA.Add(atSecond(s), encodeRecord(s, "a.test", 100, 0))
			meterB.Add(atSecond(s), append(encodeRecord(s, "a.test", 50, 0), encodeRecord(s, "b.test", 50, 50)...))
		}
		<-time.After(time.Until(atSecond(hour)))
		others := fakeChannel{"b": &meterB}
		g := &Group{Meter: &meterA, Host: "a", Channel: others, DownHosts: noneDown}
		near := func(got, want float64) bool { return got > want*0.96 && got < want*1.04 }

		all := g.Traffic(t.Context(), 10)
		if !near(all.Now.Rate, 200) || all.Now.ErrorShare != 0.25 {
			t.Errorf("got %+v, want 200 requests per second, of which a quarter fail", all.Now)
		}
		if early, last := *all.Hour.Rate[1], *all.Hour.Rate[hourSteps-1]; early != 200 || last != 200 {
			t.Errorf("the history runs from %v to %v, want 200 throughout", early, last)
		}
		if !near(all.Busiest[0].Rate, 150) {
			t.Errorf("the busiest route is %+v, want 150 requests per second", all.Busiest[0])
		}
		if all.Failing[0].Host != "b.test" {
			t.Errorf("the failing route is %+v, want b.test", all.Failing[0])
		}
		whole, onlyB, _ := g.TrafficAndPart(t.Context(), 10, "b")
		if whole.Now != all.Now || whole.Only != "" || onlyB.Only != "b" {
			t.Errorf("want the whole group beside host b: %+v and %+v", whole, onlyB)
		}
		if onlyB.Now != meterB.Traffic(1).Now || len(onlyB.Hosts) != 2 {
			t.Errorf("want the figures of host b, and a list of both hosts: %+v", onlyB)
		}
		if _, _, err := g.TrafficAndPart(t.Context(), 10, "c"); !errors.Is(err, ErrUnknownHost) {
			t.Errorf("an unknown host: %v", err)
		}

		// After host b has left, its traffic is missing from the current figures, but stays in the history.
		delete(others, "b")
		<-time.After(readInterval) // After this time, the Group asks the other hosts again.
		all = g.Traffic(t.Context(), 10)
		if !near(all.Now.Rate, 100) || len(all.Failing) > 0 {
			t.Errorf("after b has left, want only the traffic of a: %+v", all)
		}
		if rate := *all.Hour.Rate[1]; rate != 200 {
			t.Errorf("after b has left, the history has the rate %v, want 200", rate)
		}

		others["old"] = nil
		<-time.After(readInterval)
		all = g.Traffic(t.Context(), 10)
		if oldHost := all.Hosts[2]; oldHost.Unavailable == "" || all.Unavailable != "" {
			t.Errorf("want the old host to be unavailable, but not the group: %+v", all)
		}
	})
}

// The owner serves 100 requests per second until it is cut off, and the standby serves them from then on.
func TestAFailoverShowsNoOutage(t *testing.T) {
	const lookAt, cutOffAt, end = 205, 405, 605 // seconds
	for name, c := range map[string]struct{ lookedBefore, stillListed bool }{
		"first look": {}, "first look, not yet forgotten": {stillListed: true},
		"second look": {lookedBefore: true}, "second look, not yet forgotten": {lookedBefore: true, stillListed: true},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				var owner, standby Meter
				others, down := fakeChannel{"owner": &owner}, map[string]time.Time{}
				g := &Group{Meter: &standby, Host: "standby", Channel: others, DownHosts: func(context.Context) map[string]time.Time { return down }}
				for s := 1; s <= end; s++ {
					<-time.After(time.Until(atSecond(s)))
					serving, idle := &owner, &standby
					if s > cutOffAt {
						serving, idle = idle, serving
					}
					serving.Add(atSecond(s), encodeRecord(s, "a.test", 100, 0))
					idle.Add(atSecond(s), nil)
					if s == lookAt && c.lookedBefore {
						g.Traffic(t.Context(), 10)
					}
				}
				expectRates := func(gapFrom, gapTo int) {
					all := g.Traffic(t.Context(), 10)
					for s := 15; s < end; s += stepSeconds {
						rate := all.Hour.Rate[int(atSecond(s).Sub(all.Hour.Start).Seconds())/stepSeconds]
						if wantGap := s >= gapFrom && s <= gapTo; wantGap != (rate == nil) || rate != nil && *rate != 100 {
							t.Fatalf("second %d is wrong: want a gap from %d to %d, and otherwise 100 requests per second", s, gapFrom, gapTo)
						}
					}
				}

				down["owner"], others["owner"] = atSecond(cutOffAt), nil
				if !c.stillListed {
					delete(others, "owner")
				}
				if c.lookedBefore {
					expectRates(lookAt, cutOffAt)
				} else {
					expectRates(0, cutOffAt)
				}

				clear(down)
				others["owner"] = &owner
				<-time.After(readInterval)
				expectRates(0, 0)
			})
		})
	}
}

func TestPercentilesOfLongRequestsReachOtherHosts(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var idle, busy Meter
		slow := recordWords{wordRequests: 100, wordFirstBucket + bucket10To30s: 20, 60, 10, 10}
		for s := 1; s <= 25; s++ {
			idle.Add(atSecond(s), nil)
			busy.Add(atSecond(s), slices.Concat(slow.encode(s, "a.test"), encodeRecord(s, "b.test", 1, 0)))
		}
		<-time.After(time.Until(atSecond(25)))
		g := &Group{Meter: &idle, Host: "idle", Channel: fakeChannel{"busy": &busy}, DownHosts: noneDown}
		all := g.Traffic(t.Context(), 10)
		// Of 100 requests, 20 took up to 30 s, and the median is in the middle of the next 60.
		if route := all.Busiest[0]; route.Requests != 2500 || route.P50Ms != 75_000 || route.P99Ms != 600_000 {
			t.Errorf("the slow route is %+v", route)
		}
		if len(all.Busiest) != 2 || all.Busiest[1].P99Ms > 25 {
			t.Errorf("the routes are %+v", all.Busiest)
		}
		if last := *all.Hour.P99Ms[hourSteps-1]; all.Now.P99Ms != 600_000 || last != 600_000 {
			t.Errorf("the p99 is %v now, and %v in the history", all.Now.P99Ms, last)
		}
	})
}
