package api

import (
	"context"
	"fmt"
	"log/slog"
	"math"
	"net/http/httptest"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"headgate/api/audit"
)

func TestPagingEndDoesNotOverflow(t *testing.T) {
	if n := (Paging{Limit: maxLimit, Offset: math.MaxInt}).End(); n < 0 {
		t.Errorf("End() is %d", n)
	}
}

func TestPaginate(t *testing.T) {
	items := []string{"Shop web", "shop cart", "blog web"}
	searchText := func(item string) string { return item }
	// The expected pages are printed as {[items] total next}. For example, "{[Shop web] 2 1}" is a page with one of 2 matching items, whose
	// next page starts at offset 1. On the last page, next is 0.
	for paging, want := range map[Paging]string{
		{}:                               "{[Shop web shop cart blog web] 3 0}",
		{Q: "WEB shop"}:                  "{[Shop web] 1 0}",
		{Q: "web", Limit: 1}:             "{[Shop web] 2 1}",
		{Q: "web", Limit: 1, Offset: 1}:  "{[blog web] 2 0}",
		{Limit: 10, Offset: math.MaxInt}: "{[] 3 0}",
	} {
		if got := fmt.Sprint(Paginate(paging, items, searchText)); got != want {
			t.Errorf("%+v: %s, want %s", paging, got, want)
		}
	}
	if page := Paginate(Paging{Limit: 5000}, make([]int, 5000), nil); page.Next != maxLimit {
		// The first page starts at offset 0, so the offset of the next page is its size.
		t.Errorf("a page has %d items, want at most %d", page.Next, maxLimit)
	}
}

func TestRequestDecodingAndErrors(t *testing.T) {
	type input struct {
		N    int  `query:"n"`
		Dry  bool `query:"dry"`
		Body struct{ Host string }
	}
	echo := Write("echo", "POST /echo", "", func(_ context.Context, in input) (string, error) { return fmt.Sprint(in), nil })
	s := NewServer([]Operation{echo}, NewEvents(), audit.New(slog.New(slog.DiscardHandler), nil))
	// want is the start of the response, written as "STATUS BODY". The echo operation prints its input as {N Dry {Host}}.
	for _, c := range []struct{ method, path, body, want string }{
		{"POST", "/echo?n=3&dry", `{"host": "a"}`, `200 "{3 true {a}}"`},
		{"POST", "/echo?n=-1", "", `400 {"error":"n: `},
		{"POST", "/echo?n=9223372036854775808", "", `400 {"error":"n: `}, // math.MaxInt64 + 1
		{"POST", "/echo?dry=All", "", `400 {"error":"dry: `},
		{"POST", "/echo?n=1;dry", "", `400 {"error":"the query`},
		{"POST", "/echo", `{"name": "a"}`, `400 {"error":"the body`}, // an unknown field
		{"POST", "/echo", `{} {}`, `400 {"error":"the body`},
		{"POST", "/echo", strings.Repeat(" ", maxBodyBytes+1), `413 {"error"`},
		{"GET", "/echo", "", `405 {"error":"this path does not take GET: use POST"`},
		{"GET", "/other", "", `404 {"error"`},
		{"GET", "/events?types=other", "", `400 {"error":"types: `},
	} {
		w := httptest.NewRecorder()
		s.Serve(w, httptest.NewRequest(c.method, Prefix+c.path, strings.NewReader(c.body)), Caller{Role: Admin})
		if got := fmt.Sprint(w.Code, " ", w.Body); !strings.HasPrefix(got, c.want) {
			t.Errorf("%s %s: %s, want %s", c.method, c.path, got, c.want)
		}
	}
}

// readEventStream returns what an event stream receives within 10.5 s of synctest's fake time.
// types selects the event types to receive, and "" selects all of them.
func readEventStream(t *testing.T, s *Server, types string, lastEventID uint64) string {
	ctx, cancel := context.WithTimeout(t.Context(), 10500*time.Millisecond)
	defer cancel()
	w := httptest.NewRecorder()
	r := httptest.NewRequestWithContext(ctx, "GET", Prefix+"/events?types="+types, nil)
	r.Header.Set("Last-Event-ID", fmt.Sprint(lastEventID))
	s.Serve(w, r, Caller{Role: Viewer})
	return w.Body.String()
}

func TestStreamResumesOrResets(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		events := NewEvents()
		s := NewServer([]Operation{Event[int]("a", ""), Event[int]("b", "")}, events, nil)
		// Publish more events than the history holds, with alternating types. The clients below ask only for the type "a".
		for i := range eventHistorySize + 10 {
			if i%2 == 0 {
				events.Publish("a", i)
			} else {
				events.Publish("b", i)
			}
		}
		newestID := events.newestID()
		for _, c := range []struct {
			lastEventID            uint64
			wantEvents, wantResets int // wantEvents includes the reset events
		}{
			{lastEventID: 0, wantEvents: 0},            // a new client gets no old events
			{lastEventID: newestID - 4, wantEvents: 2}, // only every second event has the type "a"
			{lastEventID: newestID - eventHistorySize, wantEvents: eventHistorySize / 2},
			{lastEventID: newestID - eventHistorySize - 1, wantEvents: 1, wantResets: 1}, // too old
			{lastEventID: newestID + 1, wantEvents: 1, wantResets: 1},                    // unknown
		} {
			text := readEventStream(t, s, "a", c.lastEventID)
			if got := strings.Count(text, "event: "); got != c.wantEvents {
				t.Errorf("after %d of %d: %d events, want %d", c.lastEventID, newestID, got, c.wantEvents)
			}
			if got := strings.Count(text, "event: reset"); got != c.wantResets {
				t.Errorf("after %d of %d: %d resets, want %d", c.lastEventID, newestID, got, c.wantResets)
			}
		}
	})
}

// The test opens the maximum number of streams, and all of them watch one polled value that changes once. Together, they must cause only
// one poll per second. That makes 11 polls in their 10.5 s, and no poll after they have ended. One more stream must be rejected.
func TestStreamsShareAPolledValueAndAreBounded(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var calls atomic.Int32
		// The value is false for the first five polls, and true afterwards.
		isLate := func(context.Context) (bool, error) { return calls.Add(1) > 5, nil }
		s := NewServer([]Operation{Poll("late", "", time.Second, isLate)}, NewEvents(), nil)
		for range maxStreams {
			go func() {
				if text := readEventStream(t, s, "", 0); strings.Count(text, "event: late") != 2 {
					t.Errorf("want each of two values once:\n%s", text)
				}
			}()
		}
		synctest.Wait()
		if text := readEventStream(t, s, "", 0); !strings.Contains(text, "streams are open") {
			t.Errorf("one stream too many gets %s", text)
		}
		time.Sleep(time.Hour) // fake time, so this returns at once
		if calls.Load() != 11 {
			t.Errorf("%d calls, want 11", calls.Load())
		}
	})
}
