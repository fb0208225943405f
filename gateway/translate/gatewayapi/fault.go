package gatewayapi

import (
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"headgate/gateway/claim"
	"headgate/gateway/problem"
	"headgate/gateway/snapshot"
	"headgate/internal/textfile"
)

// maxMessageBytes limits a condition's message, so that a whole status stays far below the API server's size limit.
const maxMessageBytes = 1024

// fault is an error in a Gateway API object. It is reported twice with the same reason: as a condition in the object's status,
// and as a problem in Events and `headgate status`. A nil *fault means that there is no error.
type fault struct {
	field, reason, message string
	missing                problem.Ref
	stillServed            bool
}

func (f *fault) causedByMissing(kind string, key snapshot.Key) *fault {
	f.missing = problem.Ref{Kind: kind, Key: key}
	return f
}

func (f *fault) toProblem(c *claim.Claim) problem.Problem {
	p := c.Problem(f.field, problem.Reason(f.reason), f.message)
	p.Missing = f.missing
	if f.stillServed {
		p.Effect = problem.Served
	}
	return p
}

func newFault[R ~string](field string, reason R, message string) *fault {
	return &fault{field: field, reason: string(reason), message: message}
}

func (f *fault) String() string {
	if f.field == "" {
		return f.message
	}
	return f.field + ": " + f.message
}

func addProblems(c *claim.Claim, faults ...*fault) {
	for _, f := range faults {
		if f != nil {
			c.Problems = append(c.Problems, f.toProblem(c))
		}
	}
}

func conditionTrueUnless[T ~string](meta *snapshot.Meta, name T, f *fault) metav1.Condition {
	if f == nil {
		// By Gateway API's convention, the reason of a true condition is its own type, such as "Accepted".
		return metav1.Condition{Type: string(name), Status: metav1.ConditionTrue, ObservedGeneration: meta.Generation, Reason: string(name)}
	}
	c := conditionTrue(meta, name, f)
	c.Status = metav1.ConditionFalse
	return c
}

// conditionTrue builds a status condition that is True, with the reason and message of f. That suits condition types for which True
// reports an error, such as Conflicted.
func conditionTrue[T ~string](meta *snapshot.Meta, name T, f *fault) metav1.Condition {
	message := textfile.Shorten(f.String(), maxMessageBytes)
	return metav1.Condition{
		Type: string(name), Status: metav1.ConditionTrue, ObservedGeneration: meta.Generation, Reason: f.reason, Message: message,
	}
}
