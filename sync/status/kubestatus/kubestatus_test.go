package kubestatus

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net/http"
	"net/http/httptest"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"
	"unicode/utf8"

	"go.uber.org/goleak"
	networkingv1 "k8s.io/api/networking/v1"
	"k8s.io/apimachinery/pkg/util/validation"
	"k8s.io/client-go/kubernetes"
	"k8s.io/client-go/rest"

	"headgate/gateway/problem"
	"headgate/gateway/snapshot"
)

func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }

func newWriter(t *testing.T, addresses ...string) *Writer {
	t.Helper()
	w, err := New(Config{Client: func() kubernetes.Interface { return nil }, Addresses: addresses, Identity: "host-1"})
	if err != nil {
		t.Fatal(err)
	}
	return w
}

func ingress(name, uid, version string, published ...networkingv1.IngressLoadBalancerIngress) *snapshot.Ingress {
	return &snapshot.Ingress{
		Namespace: "shop", Name: name, UID: uid, ResourceVersion: version,
		StatusAddresses: published,
	}
}

func desiredState(served []string, ingresses ...*snapshot.Ingress) Desired {
	d := Desired{Snapshot: &snapshot.Snapshot{Ingresses: ingresses}}
	for _, name := range served {
		d.ServedIngresses = append(d.ServedIngresses, snapshot.Key{Namespace: "shop", Name: name})
	}
	return d
}

// pendingJobs passes a desired state to the Writer, and returns the sorted names of the writes (jobs) that it would make. For the status of
// the Ingress with the UID 1, the names are "publish 1" and "withdraw 1".
func pendingJobs(w *Writer, tracker *writeTracker, d Desired) []string {
	w.Update(d)
	w.mu.Lock()
	defer w.mu.Unlock()
	var names []string
	events, _ := w.eventJobs(time.Now())
	for _, j := range append(w.ingressStatusJobs(&d, tracker), events...) {
		names = append(names, j.name)
	}
	slices.Sort(names)
	return names
}

// The steps run in order on the same Writer, which remembers the Ingresses that it has served.
func TestStatusJobs(t *testing.T) {
	w, tracker := newWriter(t, "192.0.2.10", "edge.example.org"), newWriteTracker()
	// ours is a status with both of the Writer's addresses. Their order and the extra port must not count as a difference.
	ours := []networkingv1.IngressLoadBalancerIngress{
		{Hostname: "edge.example.org", Ports: []networkingv1.IngressPortStatus{{Port: 80}}}, {IP: "192.0.2.10"},
	}
	other := networkingv1.IngressLoadBalancerIngress{IP: "198.51.100.1"}
	for _, step := range []struct {
		name string
		d    Desired
		want []string
	}{
		{
			"a has an empty status", desiredState([]string{"a", "b"}, ingress("a", "uid-a", "5"), ingress("b", "uid-b", "5", ours...)),
			[]string{"publish uid-a"},
		},
		{
			"b was overwritten", desiredState([]string{"a", "b"}, ingress("a", "uid-a", "6", ours...), ingress("b", "uid-b", "6", other)),
			[]string{"publish uid-b"},
		},
		{"b has only one of our addresses", desiredState([]string{"b"}, ingress("b", "uid-b", "7", ours[1])), []string{"publish uid-b"}},
		// The Writer has never served c, so it leaves the status of c alone.
		{"never ours", desiredState([]string{"b"}, ingress("b", "uid-b", "8", ours...), ingress("c", "uid-c", "1", ours...)), nil},
		// headgate stops serving b. The Writer withdraws its addresses, but only while the status still has them.
		{"no longer ours", desiredState(nil, ingress("b", "uid-b", "9", ours...)), []string{"withdraw uid-b"}},
		{"no longer ours, and others wrote", desiredState(nil, ingress("b", "uid-b", "10", other)), nil},
		// In the previous step, another controller has written the status of b, so the Writer has forgotten b. If the same addresses appear
		// again, they must come from that controller, and must stay.
		{"a withdrawal is not repeated", desiredState(nil, ingress("b", "uid-b", "11", ours...)), nil},
		{"from a manifest file, without a UID", desiredState([]string{"m"}, ingress("m", "", "")), nil},
		{"served but gone", desiredState([]string{"x"}), nil},
	} {
		if got := pendingJobs(w, tracker, step.d); !slices.Equal(got, step.want) {
			t.Errorf("%s: got %q, want %q", step.name, got, step.want)
		}
	}
}

func TestAWriteIsNotRepeatedBeforeTheSnapshotShowsIt(t *testing.T) {
	w, tracker := newWriter(t, "192.0.2.10"), newWriteTracker()
	d := desiredState([]string{"a"}, ingress("a", "1", "5"))
	// Pretend that version 5 of the Ingress "a" (UID 1) has been patched, and so has an Ingress that no longer exists.
	tracker.patchedIngressVersions["1"] = "5"
	tracker.patchedIngressVersions["gone"] = "7"
	if got := pendingJobs(w, tracker, d); len(got) != 0 {
		t.Errorf("got %q, want no write", got)
	}
	if _, left := tracker.patchedIngressVersions["gone"]; left {
		t.Error("the record of a deleted Ingress must be removed")
	}
	if got := pendingJobs(w, tracker, desiredState([]string{"a"}, ingress("a", "1", "6"))); !slices.Equal(got, []string{"publish 1"}) {
		t.Errorf("a newer version without the addresses must be written: %q", got)
	}
}

// headgate withdraws its address from version 6 of an Ingress. The watch skips version 7, which has the empty status. In version 8,
// another controller has published the same address, which must stay.
func TestAddressesAreWithdrawnOnceThoughTheWatchSkipsTheEmptyStatus(t *testing.T) {
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		w.Header().Set("Content-Type", "application/json")
		_, _ = io.WriteString(w, "{}")
	}))
	defer server.Close()
	w, tracker := newWriter(t, "192.0.2.10"), newWriteTracker()
	w.config.Client = func() kubernetes.Interface { return kubernetes.NewForConfigOrDie(&rest.Config{Host: server.URL}) }
	ours := networkingv1.IngressLoadBalancerIngress{IP: "192.0.2.10"}
	w.Update(desiredState([]string{"a"}, ingress("a", "1", "5", ours)))
	unserved := desiredState(nil, ingress("a", "1", "6", ours))
	w.Update(unserved)
	jobs := w.ingressStatusJobs(&unserved, tracker)
	if len(jobs) != 1 {
		t.Fatalf("got %d jobs, want the withdrawal", len(jobs))
	}
	if err := jobs[0].do(t.Context()); err != nil {
		t.Fatal(err)
	}
	if got := pendingJobs(w, tracker, desiredState(nil, ingress("a", "1", "8", ours))); len(got) != 0 {
		t.Errorf("another controller has published the same address: got %q", got)
	}
}

func TestNoAddressesTouchNoStatus(t *testing.T) {
	w := newWriter(t)
	got := pendingJobs(w, newWriteTracker(),
		desiredState([]string{"a"}, ingress("a", "1", "5", networkingv1.IngressLoadBalancerIngress{IP: "192.0.2.10"})))
	if len(got) != 0 {
		t.Errorf("got %q, want no write", got)
	}
}

func problemWith(uid string, reason problem.Reason, message string) problem.Problem {
	return problem.Problem{Object: problem.Object{Kind: "Ingress", Namespace: "shop", Name: "a", UID: uid}, Reason: reason, Message: message}
}

// An Event is written when a problem begins, recurs or ends, but not while it stays the same.
func TestEventJobsFollowTransitions(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w, tracker := newWriter(t), newWriteTracker()
		withProblems := func(problems ...problem.Problem) Desired {
			d := desiredState(nil, ingress("a", "1", "5"))
			d.Problems = problems
			return d
		}
		// markAllWritten pretends that the API server has stored all pending Events. An Event is pending while its problem has begun more often
		// (occurrences) than has been reported.
		markAllWritten := func() {
			w.mu.Lock()
			defer w.mu.Unlock()
			for _, list := range []map[eventKey]*trackedEvent{w.trackedEvents.warnings, w.trackedEvents.resolutions} {
				for _, tracked := range list {
					tracked.reportedOccurrences = tracked.occurrences
					tracked.stored = storedEvent{count: tracked.occurrences, lastObserved: time.Now()}
				}
			}
		}
		expectJobCount := func(name string, want int, d Desired) {
			t.Helper()
			if got := pendingJobs(w, tracker, d); len(got) != want {
				t.Errorf("%s: got %q, want %d", name, got, want)
			}
		}
		p := problemWith("1", problem.HostConflict, "m")
		expectJobCount("begins", 1, withProblems(p))
		expectJobCount("still unwritten", 1, withProblems(p))
		markAllWritten()
		expectJobCount("written", 0, withProblems(p))
		// An object from a manifest file has no UID.
		expectJobCount("an object from a manifest file gets no Event", 0, withProblems(p, problemWith("", problem.HostConflict, "m")))
		expectJobCount("the same message for another field", 1,
			withProblems(p, problem.Problem{Object: p.Object, Field: "spec", Reason: p.Reason, Message: "m"}))
		markAllWritten()
		// A resolution is written only when the object's last problem with that reason has ended.
		expectJobCount("one of two problems with the same reason ends", 0, withProblems(p))
		expectJobCount("all end", 1, withProblems())
		// The unwritten resolution is dropped, so the only job is the new Warning.
		expectJobCount("recurs before its end was written", 1, withProblems(p))
		markAllWritten()
		expectJobCount("ends again", 1, withProblems())
		markAllWritten()
		expectJobCount("stays away", 0, withProblems())
		<-time.After(resolvedRetention + time.Minute) // longer than a resolved problem is remembered
		expectJobCount("is forgotten", 0, withProblems())
		if len(w.trackedEvents.warnings)+len(w.trackedEvents.resolutions) != 0 {
			t.Errorf("%d warnings and %d resolutions are left, want none", len(w.trackedEvents.warnings), len(w.trackedEvents.resolutions))
		}
		expectJobCount("begins, and is not written", 1, withProblems(p))
		expectJobCount("ends before it was written", 0, withProblems())
		expectJobCount("begins again", 1, withProblems(p))
		markAllWritten()
		gone := desiredState(nil)
		expectJobCount("the object is gone", 0, gone)
	})
}

// If a problem ends while its Warning is being written, users will still see the Warning. So its resolution must be reported too.
func TestAProblemThatEndsWhileItsEventIsWritten(t *testing.T) {
	const occurrences = 1
	key := eventKey{uid: "1", reason: problem.BackendNotFound, message: "no web"}
	events := newEventTracker()
	withProblem := Desired{Snapshot: &snapshot.Snapshot{Ingresses: []*snapshot.Ingress{ingress("a", "1", "1")}}}
	withoutProblem := withProblem
	withProblem.Problems = []problem.Problem{problemWith("1", problem.BackendNotFound, "no web")}
	events.update(&withProblem, time.Unix(1, 0))
	tracked := events.warnings[key] // the write of this Warning begins here
	events.update(&withoutProblem, time.Unix(2, 0))
	if len(events.resolutions) != 0 {
		t.Fatalf("a resolution for an unreported problem: %v", events.resolutions)
	}
	resolutionAdded := events.markReported(tracked, occurrences) // the write ends, after the problem has ended
	if !resolutionAdded || len(events.resolutions) != 1 {
		t.Fatalf("the problem was reported after it ended: got the resolutions %v, want one", events.resolutions)
	}
	if events.markReported(tracked, occurrences) {
		t.Error("the resolution was added twice")
	}

	// No resolution is reported while the object has another problem with the same reason.
	events = newEventTracker()
	withProblem.Problems = append(withProblem.Problems, problemWith("1", problem.BackendNotFound, "no api"))
	events.update(&withProblem, time.Unix(1, 0))
	tracked = events.warnings[key]
	withProblem.Problems = withProblem.Problems[1:] // "no web" ends, and "no api" remains
	events.update(&withProblem, time.Unix(2, 0))
	resolutionAdded = events.markReported(tracked, occurrences)
	if resolutionAdded || len(events.resolutions) != 0 {
		t.Errorf("got the resolutions %v, want none while a problem with the same reason remains", events.resolutions)
	}
}

func TestEventsRespectAPIServerLimits(t *testing.T) {
	w := newWriter(t)
	w.config.Identity = strings.Repeat("h", 300)
	long := strings.Repeat("ü", 2000)
	seen := map[string]bool{}
	for _, o := range []problem.Object{
		{Kind: "Ingress", Namespace: "shop", Name: strings.Repeat("a.", 126) + "b", UID: "1"}, // the longest valid name
		{Kind: "IngressClass", Name: "headgate", UID: "2"},
		{Kind: "Secret", Namespace: "shop", Name: "tls", UID: "3"},
	} {
		e := w.buildEvent(&trackedEvent{key: eventKey{uid: o.UID, reason: problem.HostConflict, message: long}, object: o, eventType: "Warning"})
		if errs := validation.IsDNS1123Subdomain(e.Name); len(errs) > 0 || seen[e.Name] {
			t.Errorf("name %q: %v", e.Name, errs)
		}
		seen[e.Name] = true
		if len(e.Note) > noteLimit || len(e.ReportingInstance) > instanceLimit || !utf8.ValidString(e.Note) {
			t.Errorf("note of %d bytes, instance of %d", len(e.Note), len(e.ReportingInstance))
		}
		if e.Namespace == "" || e.Regarding.APIVersion == "" || string(e.Regarding.UID) != o.UID {
			t.Errorf("the Event lacks a namespace or a complete reference to its object: %+v", e)
		}
	}
	clusterScoped := &trackedEvent{
		key:    eventKey{uid: "2", reason: "R", message: "m"},
		object: problem.Object{Kind: "IngressClass", Name: "x", UID: "2"},
	}
	if got := w.buildEvent(clusterScoped).Namespace; got != "default" {
		t.Errorf("the Event of a cluster-scoped object is in namespace %s, want default", got)
	}
}

func TestWriteTrackerBatchesAndBacksOff(t *testing.T) {
	tracker := newWriteTracker()
	now := time.Now()
	var jobs []job
	for i := range batchSize + 10 {
		jobs = append(jobs, job{name: fmt.Sprint(i)})
	}
	due, next := tracker.dueJobs(jobs, now)
	if len(due) != batchSize || !next.Equal(now) {
		t.Errorf("%d due, next in %v", len(due), next.Sub(now))
	}
	firstJob := jobs[:1]
	for i, want := range []time.Duration{firstRetry, 2 * firstRetry, 4 * firstRetry} {
		if times := tracker.recordFailure("0", now); times != i+1 {
			t.Errorf("%d times", times)
		}
		if due, next := tracker.dueJobs(firstJob, now); len(due) != 0 || next.Sub(now) != want {
			t.Errorf("after %d failures: %d due, next in %v", i+1, len(due), next.Sub(now))
		}
	}
	for range 100 {
		tracker.recordFailure("0", now)
	}
	if _, next := tracker.dueJobs(firstJob, now); next.Sub(now) != longestRetry {
		t.Errorf("at the end: %v", next.Sub(now))
	}
	tracker.pruneFailures(nil)
	if due, next := tracker.dueJobs(firstJob, now); len(due) != 1 || !next.IsZero() {
		t.Errorf("a forgotten failure: %d due, next %v", len(due), next)
	}
	tracker.recordFailure("0", now)
	tracker.recordSuccess("0")
	if due, _ := tracker.dueJobs(firstJob, now); len(due) != 1 {
		t.Error("a success ends the back-off")
	}
	if !tracker.firstTime("a") || tracker.firstTime("a") || !tracker.firstTime("b") {
		t.Error("firstTime must be true once for each text")
	}
}

func TestNewValidatesConfigAndSetsDefaults(t *testing.T) {
	client := func() kubernetes.Interface { return nil }
	for name, c := range map[string]Config{
		"no client":    {},
		"address":      {Client: client, Addresses: []string{"http://x"}},
		"port":         {Client: client, Addresses: []string{"192.0.2.1:80"}},
		"zone":         {Client: client, Addresses: []string{"fe80::1%eth0"}},
		"lease times":  {Client: client, LeaseDuration: time.Second, RenewDeadline: 2 * time.Second},
		"retry period": {Client: client, RetryPeriod: time.Minute},
	} {
		if _, err := New(c); err == nil {
			t.Errorf("%s: no error", name)
		}
	}
	w, err := New(Config{Client: client, Addresses: []string{"192.0.2.1", "::ffff:192.0.2.2", "2001:DB8::1", "edge.example.org"}})
	if err != nil {
		t.Fatal(err)
	}
	raw, err := json.Marshal(w.addresses)
	want := `[{"ip":"192.0.2.1"},{"ip":"192.0.2.2"},{"ip":"2001:db8::1"},{"hostname":"edge.example.org"}]`
	if err != nil || string(raw) != want {
		t.Errorf("addresses %s, %v", raw, err)
	}
	c := w.config
	if c.LeaseDuration != 30*time.Second || c.RenewDeadline != 20*time.Second || c.RetryPeriod != 4*time.Second {
		t.Errorf("the Lease's times are %v, %v and %v, want 30s, 20s and 4s", c.LeaseDuration, c.RenewDeadline, c.RetryPeriod)
	}
	if c.LeaseNamespace != "headgate-system" || c.LeaseName != "edge-status" {
		t.Errorf("the Lease is %s/%s, want headgate-system/edge-status", c.LeaseNamespace, c.LeaseName)
	}
	if w.Identity() == "" {
		t.Error("the Writer has no default identity")
	}
}

// The Writer from newWriter never gets a client. Run must wait without becoming the leader, and return when its context ends.
func TestRunWaitsForAClientAndEnds(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newWriter(t, "192.0.2.10")
		ctx, cancel := context.WithTimeout(t.Context(), time.Hour)
		defer cancel()
		w.Update(desiredState(nil))
		if err := w.Run(ctx); err != nil {
			t.Error(err)
		}
		if w.leader.leads() {
			t.Error("the host leads")
		}
	})
}

func TestProblemLog(t *testing.T) {
	var out bytes.Buffer
	l := NewProblemLog(slog.New(slog.NewTextHandler(&out, nil)))
	observe := func(problems ...problem.Problem) string {
		out.Reset()
		l.Observe(problems)
		return out.String()
	}
	file := problem.Problem{Object: problem.Object{Kind: "File", Origin: "shop.yaml:3"}, Reason: problem.UnreadableInput, Message: "broken"}
	if got := observe(file); !strings.Contains(got, "shop.yaml:3") || !strings.Contains(got, "reason=UnreadableInput") ||
		!strings.Contains(got, "level=WARN") {
		t.Errorf("a new problem must be logged as a warning with its origin and reason: %s", got)
	}
	if got := observe(file); got != "" {
		t.Errorf("a lasting problem must not be logged again: %s", got)
	}
	if got := observe(); !strings.Contains(got, "problem is over") {
		t.Errorf("the end of a problem must be logged: %s", got)
	}
	conflict := problemWith("1", problem.HostConflict, "with a")
	reworded := conflict
	reworded.Message = "with b"
	observe(conflict)
	if got := observe(reworded); strings.Contains(got, "is over") || !strings.Contains(got, `message="with b"`) {
		t.Errorf("a new message must be logged without ending the problem: %s", got)
	}
	elsewhere := reworded
	elsewhere.Object.Origin = "shop.yaml:4"
	if got := observe(elsewhere); strings.Contains(got, "is over") {
		t.Errorf("a problem that moves to another line must not end: %s", got)
	}
	if got := observe(); strings.Count(got, "problem is over") != 1 {
		t.Errorf("a reworded problem must end once: %s", got)
	}
	var many []problem.Problem
	for i := range 3 * maxLines {
		many = append(many, problemWith("1", problem.HostConflict, fmt.Sprint(i)))
	}
	// Only maxLines (100) of the 300 problems are logged. One more line counts the rest.
	if got := observe(many...); strings.Count(got, "\n") != maxLines+1 || !strings.Contains(got, "unsaid=200") {
		t.Errorf("%d lines", strings.Count(got, "\n"))
	}
	if got := observe(); strings.Count(got, "\n") != maxLines { // only the logged problems get a line about their end
		t.Errorf("%d lines at the end", strings.Count(got, "\n"))
	}
	NewProblemLog(nil).Observe(many) // A nil logger must not cause a panic.
}

// When a host shuts down, it may clear the addresses from the statuses only if it was the leader. It asks wasLeaderAtShutdown, but by then
// the shutdown has already called stopLeading. So the answer must stay true after stopLeading. Only losing the Lease (markLost) resets it.
func TestLeadership(t *testing.T) {
	var l leadership
	cancelled, cancel := context.WithCancelCause(t.Context())
	cancel(errors.New("over"))
	if l.startLeading(cancelled) || l.wasLeaderAtShutdown() {
		t.Error("leadership must not start with a cancelled context")
	}
	if !l.startLeading(t.Context()) || !l.wasLeaderAtShutdown() {
		t.Error("a term must begin")
	}
	if !l.stopLeading() || l.stopLeading() {
		t.Error("a term ends once")
	}
	if !l.wasLeaderAtShutdown() {
		t.Error("after a shutdown, wasLeaderAtShutdown must stay true")
	}
	l.markLost()
	if l.wasLeaderAtShutdown() {
		t.Error("after losing the Lease, wasLeaderAtShutdown must be false")
	}
}

// Publish replaces the addresses of a running Writer, unless one of the new addresses is invalid.
func TestPublishReplacesTheAddresses(t *testing.T) {
	w, tracker := newWriter(t, "192.0.2.10"), newWriteTracker()
	ours := networkingv1.IngressLoadBalancerIngress{IP: "192.0.2.10"}
	d := desiredState([]string{"a"}, ingress("a", "1", "5", ours))
	if got := pendingJobs(w, tracker, d); len(got) != 0 {
		t.Fatalf("got %q, want no write", got)
	}
	if err := w.Publish(Publishing{Addresses: []string{"192.0.2.11"}, ClearOnStop: true}); err != nil {
		t.Fatal(err)
	}
	if got := pendingJobs(w, tracker, d); !slices.Equal(got, []string{"publish 1"}) {
		t.Errorf("got %q, want the new address to be published", got)
	}
	if err := w.Publish(Publishing{Addresses: []string{"no address"}}); err == nil {
		t.Error("an invalid address is accepted")
	}
	if addresses, clearOnStop := w.publishingSettings(); len(addresses) != 1 || addresses[0].IP != "192.0.2.11" || !clearOnStop {
		t.Errorf("a refused change is in force: %v, %v", addresses, clearOnStop)
	}
}
