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
	// resolved is the Reason of the Normal Event for a Problem that is over.
	resolved problem.Reason = "Resolved"

	// noteLimit and instanceLimit are the API server's (events.k8s.io/v1, in bytes).
	noteLimit     = 1024
	instanceLimit = 128

	// retention is how long a resolved Problem is remembered, so that its return is counted on the same Event. The API server keeps Events as
	// long by default.
	retention = time.Hour
)

// noteKey is what makes a Problem the same Problem.
type noteKey struct {
	uid     string
	reason  problem.Reason
	message string
}

// note is a current or recently resolved Problem, or its resolution.
type note struct {
	key      noteKey
	object   problem.Object
	about    problem.Reason // of the Problem, also in its resolution
	kind     string         // corev1.EventTypeNormal or EventTypeWarning
	times    int            // how often it began, as far as we know
	reported int            // the value of times that an Event reports
	gone     time.Time      // when it ended; zero while it is there

	name string   // of its Event, for job; "" before the first
	seen sighting // of its Event; zero while nothing is known of it
}

// ofThisHost reports whether the host that holds the Lease may be unable to see the Problem, so that this host has to write the Event. Each
// host probes from its own address, and only the owner of a service address can probe from that.
func (n *note) ofThisHost() bool {
	return n.about == problem.PodsBlocked || n.about == problem.PodsSilent
}

// notes track what there is to report. Every host keeps them. An Event's name is derived from its content, so a new leader's attempt to create
// an existing one changes nothing.
type notes struct {
	current map[noteKey]*note
	ends    map[noteKey]*note // Normal Events for what is over
	period  time.Duration     // after which the Event of a lasting Problem is written again
}

func newNotes() *notes {
	return &notes{current: map[noteKey]*note{}, ends: map[noteKey]*note{}, period: longestPeriod}
}

// update takes the Problems of a pass in.
func (n *notes) update(d *Desired, now time.Time) {
	present := map[noteKey]bool{}
	still := map[noteKey]bool{} // object and reason only
	for _, p := range d.Problems {
		if p.Object.UID == "" {
			continue // of a manifest: there is no object to put an Event on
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
			// Report the resolution only if the Problem was reported, and the object has no other of its kind. markReported resolves one whose Event
			// is being written right now.
			if one.reported > 0 && !still[noteKey{key.uid, key.reason, ""}] {
				n.end(one)
			}
		case now.Sub(one.gone) > retention:
			delete(n.current, key)
		}
	}
	n.forgetEnds(d.Snapshot, now)
}

// markReported notes that the Event has been written for the nth occurrence. It returns true if the Problem was resolved meanwhile, which must be
// reported.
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

// forgetEnds drops what is old, or of objects that are gone.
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

// namespace is that of the Event.
func (n *note) namespace() string {
	if n.object.Namespace == "" {
		return metav1.NamespaceDefault // where Events of cluster-scoped objects live
	}
	return n.object.Namespace
}

// eventName is the same on every host. It stays a DNS subdomain of at most 240 bytes, which leaves room for a suffix.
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

// cut shortens to a number of bytes, between two characters.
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
