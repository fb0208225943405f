package gatewayapi

import (
	"strings"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"headgate/gateway/claim"
	"headgate/gateway/problem"
	"headgate/gateway/snapshot"
)

// maxMessageBytes keeps a status with all its conditions far below what the API server stores.
const maxMessageBytes = 1024

// fault is why a condition does not hold. It becomes that condition and a problem, with the same reason. nil means no fault.
type fault struct {
	field, reason, message string
	// missing becomes problem.Problem.Missing.
	missing problem.Ref
	// stillServed is set if the object goes on serving in spite of the fault.
	stillServed bool
}

// waitsFor records the missing object that causes the fault, and returns the fault.
func (f *fault) waitsFor(kind string, key snapshot.Key) *fault {
	f.missing = problem.Ref{Kind: kind, Key: key}
	return f
}

// problemOf converts the fault into a problem of a claim.
func (f *fault) problemOf(c *claim.Claim) problem.Problem {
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

// addProblems adds the faults that are not nil to a claim.
func addProblems(c *claim.Claim, faults ...*fault) {
	for _, f := range faults {
		if f != nil {
			c.Problems = append(c.Problems, f.problemOf(c))
		}
	}
}

// holdsUnless makes a condition that is true without a fault.
func holdsUnless[T ~string](meta *snapshot.Meta, name T, f *fault) metav1.Condition {
	if f == nil {
		return holdsBecause(meta, name, newFault("", name, ""))
	}
	c := holdsBecause(meta, name, f)
	c.Status = metav1.ConditionFalse
	return c
}

// holdsBecause makes a condition that is true.
func holdsBecause[T ~string](meta *snapshot.Meta, name T, f *fault) metav1.Condition {
	message := f.String()
	if len(message) > maxMessageBytes {
		message = strings.ToValidUTF8(message[:maxMessageBytes], "") + "…"
	}
	return metav1.Condition{Type: string(name), Status: metav1.ConditionTrue, ObservedGeneration: meta.Generation, Reason: f.reason, Message: message}
}
