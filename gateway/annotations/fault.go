package annotations

import (
	"fmt"

	"headgate/gateway/problem"
)

// FaultKind says what is wrong with an annotation.
type FaultKind string

// The kinds of faults. Only Invalid keeps the new version of the object from being served.
const (
	Invalid   FaultKind = "invalid"   // the value does not parse, or cannot go with the others
	Unknown   FaultKind = "unknown"   // nobody knows the name
	Idle      FaultKind = "idle"      // it does nothing beside the others
	Defaulted FaultKind = "defaulted" // the value does not parse, and the default is used
)

// Fault is one annotation that cannot be served as it is written.
type Fault struct {
	Name    string // with the prefix, as written
	Kind    FaultKind
	Message string // what is wrong and what to write instead
	// Closes is set if an Invalid one controls access: the paths return 503.
	Closes bool
}

// Field names an annotation, with its prefix, as a field of its object.
func Field(name string) string { return fmt.Sprintf("metadata.annotations[%s]", name) }

// Reason gives the reason under which a fault is reported.
func (k FaultKind) Reason() problem.Reason {
	switch k {
	case Invalid, Defaulted:
		return problem.InvalidAnnotation
	case Idle:
		return problem.UnusedAnnotation
	case Unknown:
	}
	return problem.UnknownAnnotation
}
