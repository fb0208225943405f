package kubestatus

import (
	"crypto/sha256"
	"encoding/hex"
	"fmt"
	"strings"
	"time"
	"unicode/utf8"

	corev1 "k8s.io/api/core/v1"
	eventsv1 "k8s.io/api/events/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/types"

	"headgate/gateway/problem"
	"headgate/gateway/snapshot"
)

const (
	reportingController = "headgate.io/gateway"
	action              = "Serve"
	// reasonResolved is the reason of the Normal Event that reports the end of a problem.
	resolved problem.Reason = "Resolved"

	// The API server's limits, in bytes, for the fields note and reportingInstance of an events.k8s.io/v1 Event.
	noteLimit     = 1024
	instanceLimit = 128

	// retention is how long a resolved problem is remembered, so that a recurrence increments the count of its existing Event. It equals
	// the API server's default lifetime of Events.
	retention = time.Hour
)

// eventKey identifies a problem by its object, reason and message.
type noteKey struct {
	uid     string
	reason  problem.Reason
	message string
}

// trackedEvent is the local state of one Kubernetes Event. It is either a Warning about a problem (a mistake that headgate has found
// in an object), or a Normal Event that reports the problem as resolved.
type note struct {
	key      noteKey
	object   problem.Object
	about    problem.Reason // the problem's reason, even if key.reason is reasonResolved
	kind     string         // corev1.EventTypeNormal or EventTypeWarning
	times    int            // how many times this host has seen the problem begin
	reported int            // the value of occurrences when the Event was last written
	gone     time.Time      // when the problem ended; zero while it lasts

	name string   // cached name of the Event; empty until a write is first queued
	seen sighting // the last known state of the Event in the cluster; zero if unknown
}

// isHostSpecific reports whether this host must write the Event itself, because the elected leader may not see the problem. That
// applies to the results of probes: each host probes from its own address, and from the load balancer addresses that it holds.
func (n *note) ofThisHost() bool {
	return n.about == problem.PodsBlocked || n.about == problem.PodsSilent
}

// eventTracker tracks the Events that should exist. Every host runs one, although mostly only the leader writes. An Event's name is
// derived from its content, so a new leader creates no duplicates.
type notes struct {
	current map[noteKey]*note // Warnings for current and recently resolved problems
	ends    map[noteKey]*note // Normal Events for resolved problems
	period  time.Duration     // how often the Event of a lasting problem is refreshed
}

func newNotes() *notes {
	return &notes{current: map[noteKey]*note{}, ends: map[noteKey]*note{}, period: longestPeriod}
}

// update compares the current problems with the tracked ones, and records which have begun, recurred or ended.
func (n *notes) update(d *Desired, now time.Time) {
	present := map[noteKey]bool{}
	still := map[noteKey]bool{} // like present, but without the messages
	for _, p := range d.Problems {
		if p.Object.UID == "" {
			continue // the object comes from a manifest file, so it cannot have Events
		}
		key := noteKey{p.Object.UID, p.Reason, problem.Text(p.Field, p.Message)}
		present[key] = true
		still[noteKey{p.Object.UID, p.Reason, ""}] = true
		existing := n.current[key]
		switch {
		case existing == nil:
			n.current[key] = &note{key: key, object: p.Object, about: p.Reason, kind: corev1.EventTypeWarning, times: 1}
		case !existing.gone.IsZero():
			existing.times++
			existing.gone = time.Time{}
			delete(n.ends, noteKey{key.uid, resolved, endText(existing)})
		}
	}
	for key, one := range n.current {
		switch {
		case present[key]:
		case one.gone.IsZero():
			one.gone = now
			// Report the resolution only if the problem itself was reported, and the object has no other problem with the same reason. If its
			// Warning is being written right now, markReported adds the resolution later.
			if one.reported > 0 && !still[noteKey{key.uid, key.reason, ""}] {
				n.end(one)
			}
		case now.Sub(one.gone) > retention:
			delete(n.current, key)
		}
	}
	n.forgetEnds(d.Snapshot, now)
}

// markReported records that an Event has been written with this number of occurrences. If the problem was resolved while its first
// Event was being written, it adds the resolution and returns true.
func (n *notes) markReported(one *note, times int) bool {
	first := one.reported == 0
	one.reported = max(one.reported, times)
	if !first || one.kind != corev1.EventTypeWarning || one.gone.IsZero() {
		return false
	}
	for key, other := range n.current {
		if key.uid == one.key.uid && key.reason == one.key.reason && other.gone.IsZero() {
			return false
		}
	}
	n.end(one)
	return true
}

// pruneResolutions drops the resolutions that are older than retention, or whose object was deleted.
func (n *notes) forgetEnds(s *snapshot.Snapshot, now time.Time) {
	if len(n.ends) == 0 {
		return
	}
	kinds := snapshot.Kinds()
	for key, one := range n.ends {
		if !exists(kinds, s, one.object) || now.Sub(one.gone) > retention {
			delete(n.ends, key)
		}
	}
}

func (n *notes) end(one *note) {
	key := noteKey{one.key.uid, resolved, endText(one)}
	n.ends[key] = &note{key: key, object: one.object, about: one.about, kind: corev1.EventTypeNormal, times: one.times, gone: one.gone}
}

func endText(one *note) string {
	return fmt.Sprintf("%s is over: %s", one.key.reason, one.key.message)
}

func exists(kinds []snapshot.Kind, s *snapshot.Snapshot, o problem.Object) bool {
	for i := range kinds {
		if kinds[i].Name == o.Kind {
			found := kinds[i].Find(s, snapshot.Key{Namespace: o.Namespace, Name: o.Name})
			return found != nil && found.Metadata().UID == o.UID
		}
	}
	return false
}

func (w *Writer) event(one *note) *eventsv1.Event {
	return &eventsv1.Event{
		ObjectMeta:          metav1.ObjectMeta{Namespace: one.namespace(), Name: one.eventName()},
		EventTime:           metav1.NowMicro(),
		ReportingController: reportingController,
		ReportingInstance:   cut(w.config.Identity, instanceLimit),
		Action:              action,
		Reason:              string(one.key.reason),
		Regarding:           regarding(one.object),
		Note:                cut(one.key.message, noteLimit),
		Type:                one.kind,
	}
}

// namespace returns the namespace in which the Event is created.
func (n *note) namespace() string {
	if n.object.Namespace == "" {
		return metav1.NamespaceDefault // where Events of cluster-scoped objects live
	}
	return n.object.Namespace
}

// eventName returns a name that is the same on every host. It is a DNS subdomain of at most 240 bytes, which leaves room for a suffix.
func (n *note) eventName() string {
	hash := sha256.New()
	for _, part := range []string{n.key.uid, string(n.key.reason), n.key.message} {
		_, _ = fmt.Fprintf(hash, "%d %s", len(part), part)
	}
	object := n.object.Name
	return strings.TrimRight(object[:min(len(object), 200)], ".-") + ".headgate." + hex.EncodeToString(hash.Sum(nil)[:8])
}

func regarding(o problem.Object) corev1.ObjectReference {
	version := "v1"
	if kind, known := snapshot.KindNamed(o.Kind); known {
		version = kind.APIVersion()
	}
	return corev1.ObjectReference{Kind: o.Kind, APIVersion: version, Namespace: o.Namespace, Name: o.Name, UID: types.UID(o.UID)}
}

// truncate shortens s to at most limit bytes, including an ellipsis, without splitting a UTF-8 character.
func cut(s string, limit int) string {
	if len(s) <= limit {
		return s
	}
	const more = "…"
	end := limit - len(more)
	for end > 0 && !utf8.RuneStart(s[end]) {
		end--
	}
	return s[:end] + more
}
