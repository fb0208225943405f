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
	// longestPeriod is that of client-go's own recorder: half of what the API server keeps Events for by default (--event-ttl).
	longestPeriod = 30 * time.Minute
	// shortestPeriod bounds what a server that forgets sooner can make us write.
	shortestPeriod = 5 * time.Minute

	eventsDenied = `may not create or patch events: add to the ClusterRole of headgate's ServiceAccount: ` +
		`{apiGroups: ["events.k8s.io"], resources: [events], verbs: [create, patch]}`
)

// sighting is an Event as the API server had it when it last answered.
type sighting struct {
	count int       // how often it was observed, as in its series
	last  time.Time // when it was last observed
}

// doubt forgets what is known of Events, because another leader may have written them since.
func (n *notes) doubt() {
	for _, one := range n.current {
		one.seen = sighting{}
	}
}

// missed notes that an Event written at a time is gone. If the server drops Events sooner than we repeat them, the period is shortened. A
// deletion of many at once counts only once.
func (n *notes) missed(written, now time.Time) {
	if now.Sub(written) <= n.period+n.period/4 {
		n.period = max(n.period/2, shortestPeriod)
	}
}

// eventJobs are the Events that are to be written now, new ones first, and when the next is due. It is called with w.mu held.
func (w *Writer) eventJobs(now time.Time) ([]job, time.Time) {
	return w.eventJobsOf(now, func(*note) bool { return true })
}

// eventJobsOf is eventJobs for some of the notes.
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

// earlier takes a zero time for none.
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
	// A Problem that came back is counted, unless another host wrote its Event and so has counted it.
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

// writeEvent makes the API server have the Event, observed lately.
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
	// A former leader wrote it, or this host before a restart. A recent one need not be repeated.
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
		return seen, nil // or the namespace is gone, or on its way
	}
	return sighting{}, fmt.Errorf("creating Event %s/%s: %w", event.Namespace, event.Name, err)
}

// repeatEvent reports that an Event was observed once more; the API server keeps it for another while then.
func (w *Writer) repeatEvent(ctx context.Context, event *eventsv1.Event, count int) (sighting, error) {
	seen, err := w.patchEvent(ctx, event, map[string]any{
		"series": eventsv1.EventSeries{Count: int32(min(count, 1<<20)), LastObservedTime: metav1.NowMicro()}, //nolint:gosec // bounded
	})
	if apierrors.IsForbidden(err) {
		return w.anotherEvent(ctx, event, err)
	}
	return seen, err
}

// patchEvent changes an Event and gives what it is then. An empty change reads it, which the role may not allow otherwise.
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
		seen.last = local // by the clock of another host
	}
	return seen, nil
}

// anotherEvent is for roles that may create Events and not patch them: one more each period, with the same name on every host.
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
