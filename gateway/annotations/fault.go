package annotations

import (
	"fmt"

	"headgate/gateway/problem"
)

// FaultKind says what is wrong with an annotation.
type FaultKind string

// The kinds of faults. Only Invalid keeps the new version of the object from being served.
const (
	Invalid     FaultKind = "invalid"     // the value does not parse, or cannot go with the others
	Unsupported FaultKind = "unsupported" // ingress-nginx knows it, headgate does not serve it yet
	Unknown     FaultKind = "unknown"     // nobody knows the name
	Idle        FaultKind = "idle"        // it does nothing beside the others
	Defaulted   FaultKind = "defaulted"   // the value does not parse, and the default is used
)

// Meanwhile says how an Ingress is served while one of its annotations is not.
type Meanwhile string

// The ways to serve it. Withhold closes its paths (503): without the annotation they would be open to those whom it
// keeps out.
const (
	ServeWithout Meanwhile = ""
	Withhold     Meanwhile = "withhold"
)

// Fault is one annotation that cannot be served as it is written.
type Fault struct {
	Name    string // with the prefix, as written
	Kind    FaultKind
	Message string // what is wrong and what to write instead
	// Meanwhile is set for Unsupported, and for an Invalid one that says who may come in: that one is Withhold.
	Meanwhile Meanwhile
}

// Field names an annotation, with its prefix, as a field of its object.
func Field(name string) string { return fmt.Sprintf("metadata.annotations[%s]", name) }

// Reason gives the reason under which a fault is reported.
func (k FaultKind) Reason() problem.Reason {
	switch k {
	case Invalid, Defaulted:
		return problem.InvalidAnnotation
	case Unsupported:
		return problem.Unsupported
	case Idle:
		return problem.UnusedAnnotation
	case Unknown:
	}
	return problem.UnknownAnnotation
}
