// Package problem describes what is wrong with a Kubernetes object, how that affects traffic, and how to fix it.
//
// The Message of a problem is for people only. Code that acts on a problem, such as `headgate check`, the admission webhook and the
// converters, must use the fields Reason, Effect and Missing, so that messages can be reworded safely. test/check/arch enforces this.
package problem

import (
	"cmp"
	"fmt"
	"strings"

	"headgate/gateway/snapshot"
	"headgate/internal/lazyregexp"
)

// Problem says what is wrong with an object. It becomes an Event, a line of "headgate status" and a metric.
type Problem struct {
	Object Object `json:"Object"`
	// Field is the place within the object, such as "spec.rules[0].http.paths[1].path", or "" for the
	// object as a whole.
	Field  string `json:"Field"`
	Reason Reason `json:"Reason"`
	// Message says what is wrong, what is served meanwhile, and how to fix it. It must not contain secrets or elapsed times, and equal
	// inputs must give equal messages.
	Message string `json:"Message"`
	// Warning is true when the object is served anyway.
	Warning bool `json:"Warning"`
	// Effect is what happens to traffic until the problem is fixed.
	Effect Effect `json:"Effect"`
	// Consequence repeats the last part of Message, which describes the Effect, such as "; until then the paths return 503". It may be empty.
	Consequence string `json:"Consequence"`
	// Missing is the referenced object that does not exist, or has no usable content yet. It is zero for all other problems.
	Missing Ref `json:"Missing"`
	// Secret is the Secret whose certificate is at fault, if the problem is about one.
	Secret snapshot.Key `json:"Secret,omitzero"`
}

// New returns a problem of error severity, with the default effect for its reason.
func New(object Object, field string, reason Reason, message string) Problem {
	return Problem{Object: object, Field: field, Reason: reason, Message: message, Effect: reason.defaultEffect()}
}

func (p Problem) AsWarning() Problem {
	p.Warning = true
	p.Effect = Served
	return p
}

func (p Problem) AboutSecret(key snapshot.Key) Problem {
	p.Secret = key
	return p
}

func (p Problem) WaitsFor(kind string, key snapshot.Key) Problem {
	p.Missing = Ref{Kind: kind, Key: key}
	return p
}

// Cause returns the message without its Consequence. Use it when the object is only being checked, not served.
func (p Problem) Cause() string { return strings.TrimSuffix(p.Message, p.Consequence) }

// Ref identifies a referenced object, which may not exist.
type Ref struct {
	Kind string       `json:"Kind"`
	Key  snapshot.Key `json:"Key"`
}

func (r Ref) IsZero() bool { return r.Kind == "" }

// Object names the object that a Problem is about.
type Object struct {
	Kind      string `json:"Kind"` // "Ingress", "Service", "EndpointSlice", "Secret", …
	Namespace string `json:"Namespace"`
	Name      string `json:"Name"`
	UID       string `json:"UID"`    // "" for objects from manifests, and for objects that do not exist
	Origin    string `json:"Origin"` // "shop.yaml:12" for objects from manifests
}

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

func (o Object) String() string {
	s := o.Kind + " " + snapshot.Key{Namespace: o.Namespace, Name: o.Name}.String()
	if o.Origin != "" {
		s += " (" + o.Origin + ")"
	}
	return s
}

// ObjectOf returns the Object for a kind and its metadata.
func ObjectOf(kind string, m *snapshot.Meta) Object {
	return Object{Kind: kind, Namespace: m.Namespace, Name: m.Name, UID: m.UID, Origin: m.Origin}
}

// Compare orders problems by object, then by field, for use with slices.SortFunc.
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

// Text returns "field: message", or only the message if it already begins with the field's name.
func Text(field, message string) string {
	if field == "" || StartsWithField(message, field) {
		return message
	}
	return field + ": " + message
}

// StartsWithField reports whether a message begins with the name of the field. The name of a map entry is its key.
func StartsWithField(message, field string) bool {
	fieldName := field
	if match := mapEntry.FindStringSubmatch(field); match != nil {
		fieldName = match[1]
	}
	firstWord, _, _ := strings.Cut(strings.TrimPrefix(message, "annotation "), " ")
	return strings.Trim(firstWord, `":`) == fieldName
}

var mapEntry = lazyregexp.New(`(?:annotations|data)\[(.+)\]$`)

// Quote quotes a value for a message. It truncates long values, because an annotation can have up to 256 KiB.
func Quote(value string) string {
	const maxBytes = 80
	if len(value) <= maxBytes {
		return fmt.Sprintf("%q", value)
	}
	return fmt.Sprintf("%q…", value[:maxBytes])
}
