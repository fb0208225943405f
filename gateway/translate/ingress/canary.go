package ingress

import (
	"headgate/gateway/annotations"
	"headgate/gateway/filter/canary"
)

// asCanary hides the annotations that a canary inherits from its main Ingress. It returns a function that completes the claim once
// the others have been read. For any other Ingress, both do nothing.
func (in *parser) asCanary(reader *annotations.Reader) (complete func()) {
	counting, guarded := reader.OfCanary(in.src.Annotations)
	if counting == nil {
		return func() {}
	}
	trimmed := *in.src
	trimmed.Annotations = counting
	trimmed.Spec.TLS = nil
	in.src = &trimmed
	in.isCanary = true
	return func() {
		canary.Mark(in.forFilters())
		in.Canary.Guarded = guarded
		in.Canary.Restricted = in.restrictsBySnippet()
	}
}
