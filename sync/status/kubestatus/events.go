package kubestatus

import (
	"crypto/sha256"
	"encoding/hex"
	"fmt"
	"strings"
	"time"

	corev1 "k8s.io/api/core/v1"
	eventsv1 "k8s.io/api/events/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/types"

	"headgate/gateway/problem"
	"headgate/gateway/snapshot"
	"headgate/internal/textfile"
)

const (
	reportingController                = "headgate.io/gateway"
	action                             = "Serve"
	reasonResolved      problem.Reason = "Resolved"

	// The API server's limits, in bytes, for the fields note and reportingInstance of an events.k8s.io/v1 Event.
	noteLimit     = 1024
	instanceLimit = 128

	// resolvedRetention is how long a resolved problem is remembered, so that a recurrence increments the count of its existing Event.
	// It equals the API server's default lifetime of Events.
	resolvedRetention = time.Hour
)

type eventKey struct {
	uid     string
	reason  problem.Reason
	message string
}

func (k eventKey) withoutMessage() eventKey { return eventKey{uid: k.uid, reason: k.reason} }

func (k eventKey) resolutionKey() eventKey {
	return eventKey{uid: k.uid, reason: reasonResolved, message: fmt.Sprintf("%s is over: %s", k.reason, k.message)}
}

// trackedEvent is the local state of a Warning about a problem, or of a "resolution": a Normal Event that reports the end of the problem.
type trackedEvent struct {
	key                 eventKey
	object              problem.Object
	problemReason       problem.Reason // the problem's reason, even if key.reason is reasonResolved
	eventType           string
	occurrences         int       // how many times this host has seen the problem begin
	reportedOccurrences int       // the value of occurrences when the Event was last written
	resolvedAt          time.Time // when the problem ended; zero while it lasts

	jobName string      // cached name of the queued job that writes the Event; empty before the first job
	stored  storedEvent // the last known state of the Event in the cluster; zero if unknown
}

// The leader may not see these problems: each host probes from its own IP and from the load balancer IPs that it holds, so a pod can be
// unreachable from only one host.
func (e *trackedEvent) isHostSpecific() bool {
	return e.problemReason == problem.PodsBlocked || e.problemReason == problem.PodsSilent || e.problemReason == problem.PortTaken
}

// eventTracker tracks the Events that should exist. Every host runs one, although mostly only the leader writes. An Event's name is
// derived from its content, so a new leader creates no duplicates.
type eventTracker struct {
	warnings      map[eventKey]*trackedEvent // Warnings for current and recently resolved problems
	resolutions   map[eventKey]*trackedEvent
	refreshPeriod time.Duration
}

func newEventTracker() *eventTracker {
	return &eventTracker{warnings: map[eventKey]*trackedEvent{}, resolutions: map[eventKey]*trackedEvent{}, refreshPeriod: maxRefreshPeriod}
}

func (t *eventTracker) update(d *Desired, now time.Time) {
	present := map[eventKey]bool{}
	presentReasons := map[eventKey]bool{}
	for _, p := range d.Problems {
		if p.Object.UID == "" {
			continue // the object comes from a manifest file, so it cannot have Events
		}
		key := eventKey{uid: p.Object.UID, reason: p.Reason, message: problem.Text(p.Field, p.Message)}
		present[key] = true
		presentReasons[key.withoutMessage()] = true
		existing := t.warnings[key]
		switch {
		case existing == nil:
			t.warnings[key] = &trackedEvent{key: key, object: p.Object, problemReason: p.Reason, eventType: corev1.EventTypeWarning, occurrences: 1}
		case !existing.resolvedAt.IsZero():
			existing.occurrences++
			existing.resolvedAt = time.Time{}
			delete(t.resolutions, key.resolutionKey())
		}
	}
	for key, tracked := range t.warnings {
		switch {
		case present[key]:
		case tracked.resolvedAt.IsZero():
			tracked.resolvedAt = now
			// Only a reported problem needs a resolution. If its Warning is being written right now, markReported adds the resolution later.
			wasReported := tracked.reportedOccurrences > 0
			// If the object still has a problem with the same reason, probably only the message has changed.
			sameReasonRemains := presentReasons[key.withoutMessage()]
			if wasReported && !sameReasonRemains {
				t.addResolution(tracked)
			}
		case now.Sub(tracked.resolvedAt) > resolvedRetention:
			delete(t.warnings, key)
		}
	}
	t.pruneResolutions(d.Snapshot, now)
}

// markReported records that an Event has been written with this number of occurrences. If the problem was resolved while its first
// Event was being written, it adds the resolution and returns true.
func (t *eventTracker) markReported(tracked *trackedEvent, occurrences int) bool {
	wasFirstWarning := tracked.reportedOccurrences == 0 && tracked.eventType == corev1.EventTypeWarning
	tracked.reportedOccurrences = max(tracked.reportedOccurrences, occurrences)
	isResolved := !tracked.resolvedAt.IsZero()
	if !wasFirstWarning || !isResolved {
		return false
	}
	for key, other := range t.warnings {
		sameObjectAndReason := key.withoutMessage() == tracked.key.withoutMessage()
		if sameObjectAndReason && other.resolvedAt.IsZero() {
			return false
		}
	}
	t.addResolution(tracked)
	return true
}

func (t *eventTracker) pruneResolutions(s *snapshot.Snapshot, now time.Time) {
	if len(t.resolutions) == 0 {
		return
	}
	kinds := snapshot.Kinds()
	for key, tracked := range t.resolutions {
		if !objectExists(kinds, s, tracked.object) || now.Sub(tracked.resolvedAt) > resolvedRetention {
			delete(t.resolutions, key)
		}
	}
}

func (t *eventTracker) addResolution(tracked *trackedEvent) {
	key := tracked.key.resolutionKey()
	t.resolutions[key] = &trackedEvent{
		key: key, object: tracked.object, problemReason: tracked.problemReason, eventType: corev1.EventTypeNormal,
		occurrences: tracked.occurrences, resolvedAt: tracked.resolvedAt,
	}
}

func objectExists(kinds []snapshot.Kind, s *snapshot.Snapshot, o problem.Object) bool {
	for i := range kinds {
		if kinds[i].Name == o.Kind {
			found := kinds[i].Find(s, snapshot.Key{Namespace: o.Namespace, Name: o.Name})
			return found != nil && found.Metadata().UID == o.UID
		}
	}
	return false
}

func (w *Writer) buildEvent(tracked *trackedEvent) *eventsv1.Event {
	return &eventsv1.Event{
		Namespace: tracked.namespace(), Name: tracked.eventName(),
		EventTime:           metav1.NowMicro(),
		ReportingController: reportingController,
		ReportingInstance:   textfile.Shorten(w.config.Identity, instanceLimit),
		Action:              action,
		Reason:              string(tracked.key.reason),
		Regarding:           objectReference(tracked.object),
		Note:                textfile.Shorten(tracked.key.message, noteLimit),
		Type:                tracked.eventType,
	}
}

func (e *trackedEvent) namespace() string {
	if e.object.Namespace == "" {
		return metav1.NamespaceDefault // where Events of cluster-scoped objects live
	}
	return e.object.Namespace
}

// eventName returns a name that is the same on every host. It is a DNS subdomain of at most 240 bytes, which leaves room for a suffix.
func (e *trackedEvent) eventName() string {
	hash := sha256.New()
	for _, part := range []string{e.key.uid, string(e.key.reason), e.key.message} {
		_, _ = fmt.Fprintf(hash, "%d %s", len(part), part) // the length keeps different splits of the same text from colliding
	}
	const maxPrefixLength = 200
	prefix := e.object.Name[:min(len(e.object.Name), maxPrefixLength)]
	digest := hex.EncodeToString(hash.Sum(nil)[:8])
	return strings.TrimRight(prefix, ".-") + ".headgate." + digest // The cut name may end in "." or "-", which is invalid before a dot.
}

func objectReference(o problem.Object) corev1.ObjectReference {
	version := "v1"
	if kind, known := snapshot.KindNamed(o.Kind); known {
		version = kind.APIVersion()
	}
	return corev1.ObjectReference{Kind: o.Kind, APIVersion: version, Namespace: o.Namespace, Name: o.Name, UID: types.UID(o.UID)}
}
