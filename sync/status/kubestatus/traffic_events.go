package kubestatus

import (
	"context"
	"fmt"
	"maps"
	"time"

	corev1 "k8s.io/api/core/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"

	"headgate/gateway/problem"
	"headgate/internal/textfile"
)

// Any client can cause Events about failing requests, so they are rate-limited. The limits apply per edge host, over a sliding window
// of trafficPeriod.
const (
	trafficPeriod             = 10 * time.Minute
	trafficEventsPerNamespace = 60
	trafficEventsPerHost      = 300
	// trafficRetry is the pause after a write has failed.
	trafficRetry = 30 * time.Second
)

// TrafficEvent is a Kubernetes Event about something that only the host which receives the traffic can see, such as a route whose
// requests keep failing.
type TrafficEvent struct {
	Object problem.Object
	Reason problem.Reason
	// Cause distinguishes Events with the same object and reason. Message is not suitable for that, because it contains changing numbers.
	Cause   string
	Message string
	// LowPriority Events may use only half of each limit, so that they cannot crowd out the Events of an outage.
	LowPriority bool
}

func (e TrafficEvent) key() eventKey { return eventKey{e.Object.UID, e.Reason, e.Cause} }

type writtenEvent struct {
	namespace string
	at        time.Time
}

type trafficBudget map[eventKey]writtenEvent

func (b trafficBudget) expire(now time.Time) {
	maps.DeleteFunc(b, func(_ eventKey, written writtenEvent) bool { return now.Sub(written.at) >= trafficPeriod })
}

func (b trafficBudget) tryConsume(e TrafficEvent, now time.Time) bool {
	hostLimit, namespaceLimit := trafficEventsPerHost, trafficEventsPerNamespace
	if e.LowPriority {
		hostLimit /= 2
		namespaceLimit /= 2
	}
	if _, repeated := b[e.key()]; repeated || len(b) >= hostLimit {
		return false
	}
	inNamespace := 0
	for _, written := range b {
		if written.namespace == e.Object.Namespace {
			inNamespace++
		}
	}
	if inNamespace >= namespaceLimit {
		return false
	}
	b[e.key()] = writtenEvent{e.Object.Namespace, now}
	return true
}

// ReportTraffic writes the Events that are new and within the limits. Every host calls it for its own traffic, whether or not it is the
// leader. It blocks while it writes, and only one goroutine may call it.
func (w *Writer) ReportTraffic(ctx context.Context, events []TrafficEvent) {
	now := time.Now()
	if w.config.Client() == nil || now.Sub(w.trafficFailedAt) < trafficRetry {
		return
	}
	w.trafficBudget.expire(now)
	for _, e := range events {
		if !w.trafficBudget.tryConsume(e, now) {
			continue
		}
		err := w.writeTrafficEvent(ctx, e, now)
		switch {
		case err == nil, apierrors.IsAlreadyExists(err): // This host or another one has written the Event.
		case apierrors.IsForbidden(err):
			// A retry would not help. The cause may be the quota of one namespace, so do not pause the Events of other namespaces.
			w.log.Warn("the API server refuses an Event about failing requests", "err", err)
		default:
			w.log.Debug("an Event about failing requests was not written: retrying", "err", err)
			delete(w.trafficBudget, e.key()) // so that the retry does not count as a duplicate
			w.trafficFailedAt = now
			return
		}
	}
}

// writeTrafficEvent always creates a new Event, because the message (Note) of an existing Event cannot be changed. The Event's name ends
// with the start of the current trafficPeriod. So all hosts choose the same name, and the Event is created only once even if several hosts
// receive traffic.
func (w *Writer) writeTrafficEvent(ctx context.Context, e TrafficEvent, now time.Time) error {
	ctx, cancel := context.WithTimeout(ctx, callTimeout)
	defer cancel()
	// buildEvent derives the name and the Note from the key, which has Cause in place of a message. That is right for the name, which must be
	// the same on all hosts. The Note is replaced below.
	event := w.buildEvent(&trackedEvent{key: e.key(), object: e.Object, eventType: corev1.EventTypeWarning})
	event.Name = fmt.Sprintf("%s.%x", event.Name, now.Truncate(trafficPeriod).Unix())
	event.Note = textfile.Shorten(e.Message, noteLimit)
	_, err := w.createEvent(ctx, event)
	return err
}
