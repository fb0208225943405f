package kubestatus

import (
	"context"
	"encoding/json"
	"fmt"
	"time"

	corev1 "k8s.io/api/core/v1"
	eventsv1 "k8s.io/api/events/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/types"
)

const (
	// The API server deletes Events after a while (--event-ttl), so the Event of a lasting problem is refreshed periodically.
	// maxRefreshPeriod is half of the default TTL, the same period that client-go's event recorder uses.
	longestPeriod = 30 * time.Minute
	// minRefreshPeriod limits the write rate if the API server has a very short TTL.
	shortestPeriod = 5 * time.Minute

	eventsDenied = `may not create or patch events: add to the ClusterRole of headgate's ServiceAccount: ` +
		`{apiGroups: ["events.k8s.io"], resources: [events], verbs: [create, patch]}`
)

// storedEvent is the state of an Event according to the API server's last response. The zero value means unknown.
type sighting struct {
	count int       // series.count, or 1 for an Event without a series
	last  time.Time // series.lastObservedTime, or else eventTime
}

// forgetStoredState is called when this host becomes the leader, because another leader may have changed the Events in the meantime.
func (n *notes) doubt() {
	for _, one := range n.current {
		one.seen = sighting{}
	}
}

// recordExpiredEvent is called when an Event has vanished before its refresh. If it lasted no longer than about one refresh period,
// the period is halved. Other Events that vanished with it are too old for the halved period, so they do not halve it again.
func (n *notes) missed(written, now time.Time) {
	if now.Sub(written) <= n.period+n.period/4 {
		n.period = max(n.period/2, shortestPeriod)
	}
}

// eventJobs returns the Event writes that are due, new Events before refreshes, and the time of the next refresh. The caller must hold
// w.mu.
func (w *Writer) eventJobs(now time.Time) ([]job, time.Time) {
	return w.eventJobsOf(now, func(*note) bool { return true })
}

// eventJobsMatching is like eventJobs, but only for the Events that wanted accepts.
func (w *Writer) eventJobsOf(now time.Time, wanted func(*note) bool) (jobs []job, next time.Time) {
	var repeated []job
	for _, one := range w.notes.current {
		due := one.seen.last.Add(w.notes.period)
		switch {
		case !one.gone.IsZero() || !wanted(one):
		case one.reported < one.times:
			jobs = append(jobs, w.eventJob(one, one.times))
		case !due.After(now):
			repeated = append(repeated, w.eventJob(one, one.times))
		default:
			next = earlier(next, due)
		}
	}
	for _, one := range w.notes.ends {
		if one.reported < one.times && wanted(one) {
			jobs = append(jobs, w.eventJob(one, one.times))
		}
	}
	return append(jobs, repeated...), next
}

// earlier returns the earlier of two times, ignoring a zero time.
func earlier(a, b time.Time) time.Time {
	if a.IsZero() || (!b.IsZero() && b.Before(a)) {
		return b
	}
	return a
}

func (w *Writer) eventJob(one *note, times int) job {
	if one.name == "" {
		one.name = "event " + one.namespace() + "/" + one.eventName()
	}
	// A recurrence increments the Event's count. Skip that for a Warning that this host has never written, because the previous leader
	// has already counted it.
	returned := times > 1 && one.reported < times && (one.reported > 0 || one.kind == corev1.EventTypeNormal)
	known := one.seen
	return job{
		name:    one.name,
		denied:  eventsDenied,
		anyHost: one.ofThisHost(),
		do: func(ctx context.Context) error {
			seen, err := w.writeEvent(ctx, w.event(one), known, returned)
			if err != nil {
				return err
			}
			w.mu.Lock()
			defer w.mu.Unlock()
			one.seen = seen
			if w.notes.markReported(one, times) {
				w.signal()
			}
			return nil
		},
	}
}

// writeEvent creates the Event, or refreshes it if it already exists. known is its last known state.
func (w *Writer) writeEvent(ctx context.Context, event *eventsv1.Event, known sighting, returned bool) (sighting, error) { //nolint:revive // flag-parameter: a property of the problem
	if known.count > 0 {
		seen, err := w.repeatEvent(ctx, event, known.count+1)
		if !apierrors.IsNotFound(err) {
			return seen, err
		}
		w.mu.Lock()
		w.notes.missed(known.last, time.Now())
		w.mu.Unlock()
	}
	seen, err := w.createEvent(ctx, event)
	if !apierrors.IsAlreadyExists(err) {
		return seen, err
	}
	// A previous leader created the Event, or this host did before a restart. Read it, and refresh it only if it is old or has recurred.
	seen, err = w.patchEvent(ctx, event, map[string]any{})
	if apierrors.IsForbidden(err) {
		return w.anotherEvent(ctx, event, err)
	}
	if err != nil || (!returned && time.Since(seen.last) < w.period()) {
		return seen, err
	}
	return w.repeatEvent(ctx, event, seen.count+1)
}

func (w *Writer) period() time.Duration {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.notes.period
}

func (w *Writer) createEvent(ctx context.Context, event *eventsv1.Event) (sighting, error) {
	if err := wait(ctx, w.events); err != nil {
		return sighting{}, err
	}
	seen := sighting{1, event.EventTime.Time}
	_, err := w.config.Client().EventsV1().Events(event.Namespace).Create(ctx, event, metav1.CreateOptions{FieldManager: fieldManager})
	if err == nil || apierrors.IsNotFound(err) || apierrors.HasStatusCause(err, corev1.NamespaceTerminatingCause) {
		return seen, nil // a deleted or terminating namespace needs no Event, so that counts as a success
	}
	return sighting{}, fmt.Errorf("creating Event %s/%s: %w", event.Namespace, event.Name, err)
}

// refreshEvent updates an Event's count and time, which restarts its TTL.
func (w *Writer) repeatEvent(ctx context.Context, event *eventsv1.Event, count int) (sighting, error) {
	seen, err := w.patchEvent(ctx, event, map[string]any{
		"series": eventsv1.EventSeries{Count: int32(min(count, 1<<20)), LastObservedTime: metav1.NowMicro()}, //nolint:gosec // bounded
	})
	if apierrors.IsForbidden(err) {
		return w.anotherEvent(ctx, event, err)
	}
	return seen, err
}

// patchEvent patches an Event and returns its new state. An empty patch serves to read the Event, because headgate's role does not
// allow "get".
func (w *Writer) patchEvent(ctx context.Context, event *eventsv1.Event, change map[string]any) (sighting, error) {
	if err := wait(ctx, w.events); err != nil {
		return sighting{}, err
	}
	patch, err := json.Marshal(change)
	if err != nil {
		return sighting{}, fmt.Errorf("encoding Event %s/%s: %w", event.Namespace, event.Name, err)
	}
	now, err := w.config.Client().EventsV1().Events(event.Namespace).
		Patch(ctx, event.Name, types.MergePatchType, patch, metav1.PatchOptions{FieldManager: fieldManager})
	if err != nil {
		return sighting{}, fmt.Errorf("patching Event %s/%s: %w", event.Namespace, event.Name, err)
	}
	seen := sighting{1, now.EventTime.Time}
	if now.Series != nil {
		seen = sighting{max(1, int(now.Series.Count)), now.Series.LastObservedTime.Time}
	}
	if local := time.Now(); seen.last.After(local) {
		seen.last = local // another host with a faster clock wrote that time
	}
	return seen, nil
}

// createPeriodicEvent is the fallback if the role may create Events but not patch them. It creates one new Event per refresh period,
// under a name that is the same on every host.
func (w *Writer) anotherEvent(ctx context.Context, event *eventsv1.Event, denied error) (sighting, error) {
	w.patchless.Do(func() {
		w.log.Warn("events may not be patched: a lasting Problem gets a new Event each time instead", "advice", eventsDenied, "err", denied)
	})
	another := *event
	another.Name = fmt.Sprintf("%s.%x", event.Name, event.EventTime.Truncate(w.period()).Unix())
	seen, err := w.createEvent(ctx, &another)
	if apierrors.IsAlreadyExists(err) {
		return sighting{1, event.EventTime.Time}, nil
	}
	return seen, err
}
