// Package problem describes what is wrong with an object, what that means for traffic, and how to fix it.
//
// The sources and gateway/compose find problems, and sync/status publishes them as Events and conditions. The Message of a
// problem is for people only. Code that acts on a problem, such as `headgate check`, the admission webhook and the converters,
// reads the fields Reason, Effect and Missing, so that any message can be reworded safely. test/check/arch enforces this.
package problem

import (
	"cmp"
	"fmt"
	"regexp"
	"strings"

	"headgate/gateway/snapshot"
)

// Problem says what is wrong with an object. It becomes an Event, a line of
// "headgate status" and a metric.
type Problem struct {
	Object Object `json:"Object"`
	// Field is the place within the object, such as "spec.rules[0].http.paths[1].path", or "" for the
	// object as a whole.
	Field  string `json:"Field"`
	Reason Reason `json:"Reason"`
	// Message says what is wrong, what is served meanwhile and what to write instead. It holds no
	// secret and no time that passes: equal inputs give equal messages.
	Message string `json:"Message"`
	// Warning is true when the object is served anyway.
	Warning bool `json:"Warning"`
	// Effect is what happens to traffic until the problem is fixed.
	Effect Effect `json:"Effect"`
	// Consequence is the end of Message that puts the effect into words, such as "; until then the paths return 503". It may be empty.
	Consequence string `json:"Consequence"`
	// Missing is the referenced object that does not exist, or has no usable content yet. It is zero for all other problems.
	Missing Ref `json:"Missing"`
}

// New returns an error with the usual effect of its reason.
func New(object Object, field string, reason Reason, message string) Problem {
	return Problem{Object: object, Field: field, Reason: reason, Message: message, Effect: reason.usualEffect()}
}

// AsWarning returns the problem as one that does not keep the object from being served.
func (p Problem) AsWarning() Problem {
	p.Warning = true
	p.Effect = Served
	return p
}

// WaitsFor returns the problem with Missing set.
func (p Problem) WaitsFor(kind string, key snapshot.Key) Problem {
	p.Missing = Ref{Kind: kind, Key: key}
	return p
}

// Cause returns the message without its consequence, for places where no traffic is served.
func (p Problem) Cause() string { return strings.TrimSuffix(p.Message, p.Consequence) }

// Ref identifies an object that need not exist.
type Ref struct {
	Kind string       `json:"Kind"`
	Key  snapshot.Key `json:"Key"`
}

// IsZero reports whether the reference is empty.
func (r Ref) IsZero() bool { return r.Kind == "" }

// Object names the object that a Problem is about.
type Object struct {
	Kind      string `json:"Kind"` // "Ingress", "Service", "EndpointSlice", "Secret", …
	Namespace string `json:"Namespace"`
	Name      string `json:"Name"`
	UID       string `json:"UID"`    // "" for objects from manifests, and for objects that do not exist
	Origin    string `json:"Origin"` // "shop.yaml:12" for objects from manifests
}

// String returns all parts of the problem on one line, for tests.
func (p Problem) String() string {
	level := "error"
	if p.Warning {
		level = "warning"
	}
	at := p.Object.String()
	if p.Field != "" {
		at += " " + p.Field
	}
	return fmt.Sprintf("%s %s: %s: %s", level, at, p.Reason, p.Message)
}

// String gives "Kind namespace/name", and the origin where there is one.
func (o Object) String() string {
	s := o.Kind + " " + snapshot.Key{Namespace: o.Namespace, Name: o.Name}.String()
	if o.Origin != "" {
		s += " (" + o.Origin + ")"
	}
	return s
}

// ObjectOf names an object of the snapshot.
func ObjectOf(kind string, m *snapshot.Meta) Object {
	return Object{Kind: kind, Namespace: m.Namespace, Name: m.Name, UID: m.UID, Origin: m.Origin}
}

// Compare orders problems by object, then by field; it fits slices.SortFunc.
func Compare(a, b Problem) int {
	return cmp.Or(
		cmp.Compare(a.Object.Kind, b.Object.Kind),
		cmp.Compare(a.Object.Namespace, b.Object.Namespace),
		cmp.Compare(a.Object.Name, b.Object.Name),
		cmp.Compare(a.Object.UID, b.Object.UID),
		cmp.Compare(a.Object.Origin, b.Object.Origin),
		cmp.Compare(a.Field, b.Field),
		cmp.Compare(a.Reason, b.Reason),
		cmp.Compare(a.Message, b.Message),
		cmp.Compare(a.Effect, b.Effect),
		cmp.Compare(a.Consequence, b.Consequence),
		cmp.Compare(a.Missing.Kind, b.Missing.Kind),
		a.Missing.Key.Compare(b.Missing.Key),
	)
}

// Text joins a field and a message, so that the field is named once.
func Text(field, message string) string {
	if field == "" || Names(message, field) {
		return message
	}
	return field + ": " + message
}

// Names reports whether a message begins with the name of its field. For an entry of a map, such as
// "metadata.annotations[a/b]", that is the key: "annotation a/b is unknown".
func Names(message, field string) bool {
	if m := mapEntry.FindStringSubmatch(field); m != nil {
		field = m[1]
	}
	first, _, _ := strings.Cut(strings.TrimPrefix(message, "annotation "), " ")
	return strings.Trim(first, `":`) == field
}

var mapEntry = regexp.MustCompile(`(?:annotations|data)\[(.+)\]$`)

// Quote quotes a value for a message and cuts it short: an annotation may be 256 KiB long.
func Quote(value string) string {
	const most = 80
	if len(value) <= most {
		return fmt.Sprintf("%q", value)
	}
	return fmt.Sprintf("%q…", value[:most])
}
