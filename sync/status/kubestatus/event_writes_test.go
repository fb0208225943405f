package kubestatus

import (
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	coordinationv1 "k8s.io/api/coordination/v1"
	eventsv1 "k8s.io/api/events/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/client-go/kubernetes"
	"k8s.io/client-go/rest"

	"headgate/gateway/problem"
	"headgate/gateway/snapshot"
)

// fakeAPIServer stores a Lease and Events. Like kube-apiserver, it deletes an Event when ttl has passed since its last change. It is
// an http.RoundTripper without a network, so tests can simulate hours on the fake clock of synctest.
type fakeAPIServer struct {
	ttl     time.Duration
	noPatch bool // simulates a role that may create Events, but not patch them

	mu      sync.Mutex // guards the fields below
	lease   *coordinationv1.Lease
	events  map[string]*eventsv1.Event
	expires map[string]time.Time
	writes  []time.Time     // times of all requests for Events, including rejected ones
	names   map[string]bool // names of all Events that were ever created
}

func newFakeAPIServer(ttl time.Duration) *fakeAPIServer {
	return &fakeAPIServer{ttl: ttl, events: map[string]*eventsv1.Event{}, expires: map[string]time.Time{}, names: map[string]bool{}}
}

func (a *fakeAPIServer) RoundTrip(r *http.Request) (*http.Response, error) {
	a.mu.Lock()
	defer a.mu.Unlock()
	var body []byte
	if r.Body != nil {
		body, _ = io.ReadAll(r.Body)
		_ = r.Body.Close()
	}
	var code int
	var response any
	if strings.Contains(r.URL.Path, "/leases") {
		code, response = a.handleLease(r.Method, body)
	} else {
		eventName := r.URL.Path[strings.LastIndex(r.URL.Path, "/")+1:]
		code, response = a.handleEvent(r.Method, eventName, body)
	}
	if reason, failed := response.(metav1.StatusReason); failed {
		response = metav1.Status{
			TypeMeta: metav1.TypeMeta{Kind: "Status", APIVersion: "v1"}, Status: metav1.StatusFailure, Reason: reason, Code: int32(code),
		}
	}
	text, err := json.Marshal(response)
	return &http.Response{
		StatusCode: code, Header: http.Header{"Content-Type": {"application/json"}}, Body: io.NopCloser(bytes.NewReader(text)), Request: r,
	}, err
}

func (a *fakeAPIServer) handleLease(method string, body []byte) (int, any) {
	if method == http.MethodGet {
		if a.lease == nil {
			return http.StatusNotFound, metav1.StatusReasonNotFound
		}
		return http.StatusOK, a.lease
	}
	a.lease = &coordinationv1.Lease{}
	if err := json.Unmarshal(body, a.lease); err != nil {
		panic(err)
	}
	a.lease.TypeMeta = metav1.TypeMeta{Kind: "Lease", APIVersion: "coordination.k8s.io/v1"}
	return http.StatusOK, a.lease
}

func (a *fakeAPIServer) handleEvent(method, name string, body []byte) (int, any) {
	now := time.Now()
	a.writes = append(a.writes, now)
	event := &eventsv1.Event{}
	if method == http.MethodPatch {
		if a.noPatch {
			return http.StatusForbidden, metav1.StatusReasonForbidden
		}
		if !a.expires[name].After(now) { // the Event has expired, or has never existed
			return http.StatusNotFound, metav1.StatusReasonNotFound
		}
		event = a.events[name]
	}
	before, _ := json.Marshal(event)
	if err := json.Unmarshal(body, event); err != nil {
		panic(err)
	}
	if method == http.MethodPost {
		if a.expires[event.Name].After(now) {
			return http.StatusConflict, metav1.StatusReasonAlreadyExists
		}
		event.TypeMeta = metav1.TypeMeta{Kind: "Event", APIVersion: "events.k8s.io/v1"}
	}
	if event.Series != nil && event.Series.Count < 2 { // Kubernetes requires a series to have at least two occurrences
		return http.StatusUnprocessableEntity, metav1.StatusReasonInvalid
	}
	if after, _ := json.Marshal(event); !bytes.Equal(before, after) { // a patch without changes does not restart the TTL
		a.events[event.Name] = event
		a.expires[event.Name] = now.Add(a.ttl)
		a.names[event.Name] = true
	}
	return http.StatusOK, event
}

// visibleEvents returns the count of each Event that has not expired, by its note.
func (a *fakeAPIServer) visibleEvents() map[string]int {
	a.mu.Lock()
	defer a.mu.Unlock()
	counts := map[string]int{}
	for name, event := range a.events {
		if !a.expires[name].After(time.Now()) {
			continue
		}
		// An Event without a Series has occurred once.
		counts[event.Note]++
		if event.Series != nil {
			counts[event.Note] = int(event.Series.Count)
		}
	}
	return counts
}

// takeWriteCounts returns the number of Event requests since the last call, and the highest number within one minute.
func (a *fakeAPIServer) takeWriteCounts() (total, peakPerMinute int) {
	a.mu.Lock()
	defer a.mu.Unlock()
	first := 0 // the index of the oldest request in the sliding one-minute window
	for i, at := range a.writes {
		for at.Sub(a.writes[first]) >= time.Minute {
			first++
		}
		peakPerMinute = max(peakPerMinute, i-first+1)
	}
	total = len(a.writes)
	a.writes = nil
	return total, peakPerMinute
}

func (a *fakeAPIServer) startWriter(t *testing.T, name string, problems ...problem.Problem) (w *Writer, stop func()) {
	t.Helper()
	client, err := kubernetes.NewForConfig(&rest.Config{
		Host: "http://api.test", Transport: a, QPS: -1,
		ContentConfig: rest.ContentConfig{ContentType: "application/json", AcceptContentTypes: "application/json"},
	})
	if err != nil {
		t.Fatal(err)
	}
	w, err = New(Config{Client: func() kubernetes.Interface { return client }, Identity: name})
	if err != nil {
		t.Fatal(err)
	}
	ctx, cancel := context.WithCancel(t.Context())
	ended := make(chan error, 1)
	go func() { ended <- w.Run(ctx) }()
	w.Update(desiredWithProblems(problems...))
	return w, func() {
		cancel()
		if err := <-ended; err != nil {
			t.Error(err)
		}
	}
}

func advanceClock(d time.Duration) { <-time.After(d) }

func desiredWithProblems(problems ...problem.Problem) Desired {
	const uid, resourceVersion = "1", "1"
	return Desired{Snapshot: &snapshot.Snapshot{Ingresses: []*snapshot.Ingress{ingress("a", uid, resourceVersion)}}, Problems: problems}
}

// Events expire, but `kubectl describe` must keep showing a problem for as long as it lasts.
func TestALastingProblemStaysVisible(t *testing.T) {
	for name, c := range map[string]struct {
		ttl     time.Duration
		noPatch bool
	}{
		"the default TTL":                {ttl: time.Hour},
		"a TTL below the refresh period": {ttl: 20 * time.Minute},
		"a role that may only create":    {ttl: time.Hour, noPatch: true},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				server := newFakeAPIServer(c.ttl)
				server.noPatch = c.noPatch
				_, stop := server.startWriter(t, "host-1", problemWith("1", problem.BackendNotFound, "no web"))
				defer stop()
				advanceClock(time.Minute)
				minutesHidden := 0
				for range 12 * 60 {
					advanceClock(time.Minute)
					if server.visibleEvents()["no web"] == 0 {
						minutesHidden++
					}
				}
				// If the TTL is shorter than the refresh period, the Event expires once. The Writer notices that at its first refresh, and from then on
				// refreshes more often.
				allowed := 0
				if c.ttl < maxRefreshPeriod {
					allowed = 11 // from the expiry at 20 minutes to the refresh at 30, plus a minute of tolerance
				}
				if minutesHidden > allowed {
					t.Errorf("hidden for %d of 720 minutes, want at most %d", minutesHidden, allowed)
				}
				if total, _ := server.takeWriteCounts(); total > 100 {
					t.Errorf("%d writes in 12 hours for one Problem", total)
				}
			})
		})
	}
}

// Only the leader refreshes an Event. A new leader must neither refresh a recent Event nor reset its count.
func TestEventsOverRestartsAndLeaders(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		server := newFakeAPIServer(time.Hour)
		p := problemWith("1", problem.BackendNotFound, "no web")
		_, stopOne := server.startWriter(t, "host-1", p)
		advanceClock(time.Minute)
		_, stopTwo := server.startWriter(t, "host-2", p)
		advanceClock(2 * time.Hour)
		count := server.visibleEvents()["no web"]
		if count != 5 {
			t.Errorf("observed %d times in two hours, want 5: once at the start, and then every half hour by one host", count)
		}
		server.takeWriteCounts()
		for range 3 { // restarts, each with a change of the leader
			stopOne()
			advanceClock(2 * time.Minute)
			_, stopOne = server.startWriter(t, "host-1", p)
			advanceClock(time.Minute)
			stopTwo()
			advanceClock(2 * time.Minute)
			_, stopTwo = server.startWriter(t, "host-2", p)
			advanceClock(time.Minute)
		}
		if newCount := server.visibleEvents()["no web"]; newCount != count {
			t.Errorf("restarts within half an hour made a count of %d into %d", count, newCount)
		}
		// In 12 hours, the Event is refreshed 24 times, give or take one.
		advanceClock(12 * time.Hour)
		if newCount := server.visibleEvents()["no web"]; newCount < count+23 || newCount > count+25 {
			t.Errorf("12 hours later: observed %d times after %d, want one more each half hour", newCount, count)
		}
		stopOne()
		stopTwo()
		if len(server.names) != 1 {
			t.Errorf("%d Events for one Problem", len(server.names))
		}
	})
}

// Many lasting problems must all stay visible, without flooding the API server with writes.
func TestManyLastingProblemsAreNoStorm(t *testing.T) {
	const problemCount = 1500
	const maxWritesPerMinute = 11 * 60 // just above the Writer's rate limit, which allows 600 Events a minute plus a burst of 50
	synctest.Test(t, func(t *testing.T) {
		server := newFakeAPIServer(time.Hour)
		problems := make([]problem.Problem, problemCount)
		for i := range problems {
			problems[i] = problemWith("1", problem.BackendNotFound, fmt.Sprintf("no web-%d", i))
		}
		w, stop := server.startWriter(t, "host-1", problems...)
		advanceClock(20 * time.Minute) // enough time to write all Events for the first time
		for hour := range 3 {
			if shown := len(server.visibleEvents()); shown != problemCount {
				t.Errorf("after %d hours %d of %d Problems are visible", hour, shown, problemCount)
			}
			// Each Event is refreshed twice an hour, so three writes for each problem leave some tolerance.
			if total, peakPerMinute := server.takeWriteCounts(); total > 3*problemCount || peakPerMinute > maxWritesPerMinute {
				t.Errorf("after %d hours: %d writes, up to %d a minute", hour, total, peakPerMinute)
			}
			advanceClock(time.Hour)
		}
		// A new Event takes priority over refreshes.
		w.Update(desiredWithProblems(append(problems, problemWith("1", problem.BackendNotFound, "news"))...))
		advanceClock(time.Minute)
		if server.visibleEvents()["news"] != 1 {
			t.Error("a new Problem is not visible after a minute")
		}
		stop()
		// A new leader does not know the state of any Event, and must still keep them all visible.
		_, stop = server.startWriter(t, "host-2", problems...)
		defer stop()
		for range 12 {
			advanceClock(10 * time.Minute)
			if shown := len(server.visibleEvents()); shown < problemCount {
				t.Errorf("after a change of the leader %d of %d Problems are visible", shown, problemCount)
			}
		}
		if _, peakPerMinute := server.takeWriteCounts(); peakPerMinute > maxWritesPerMinute {
			t.Errorf("up to %d writes a minute after a change of the leader", peakPerMinute)
		}
	})
}

// An Ingress without a class stays served if it was served before. A host that joins later cannot know which Ingresses those are, so the
// leader lists them in an annotation of the Lease.
func TestTheLeaseListsIngressesWithoutAClass(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		server := newFakeAPIServer(time.Hour)
		annotation := func() string {
			server.mu.Lock()
			defer server.mu.Unlock()
			return server.lease.Annotations[snapshot.ClasslessAnnotation]
		}
		w, stop := server.startWriter(t, "host-1")
		defer stop()
		synctest.Wait()
		if got := annotation(); got != "" {
			t.Errorf("%q is noted at first, want an empty list", got)
		}
		d := desiredWithProblems()
		d.Classless = []snapshot.Key{{Namespace: "shop", Name: "a"}, {Namespace: "shop", Name: "b"}}
		w.Update(d)
		advanceClock(defaultRetryPeriod + time.Second) // wait for the next renewal of the Lease
		if got := annotation(); got != "shop/a shop/b" {
			t.Errorf("the annotation is %q, want both Ingresses", got)
		}
	})
}
