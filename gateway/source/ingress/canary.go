package ingress

import "headgate/gateway/annotations"

// asCanary hides the annotations that a canary inherits from its main Ingress. It returns a function that completes the claim once
// the others have been read. For any other Ingress, both do nothing.
func (in *parser) asCanary(reader *annotations.Reader) (complete func()) {
	counting, guarded := reader.OfCanary(in.src.Annotations)
	if counting == nil {
		return func() {}
	}
	trimmed := *in.src
	trimmed.Annotations, trimmed.Spec.TLS = counting, nil
	in.src, in.isCanary = &trimmed, true
	return func() {
		const fixedBytes = 1024 // names of the upstream, the object and the cookies
		in.Canary = in.values.Canary.Claim()
		in.Canary.Guarded, in.Canary.Restricted = guarded, in.restrictsBySnippet()
		in.filters.Bytes += fixedBytes + 2*(len(in.Canary.Value)+len(in.Canary.Pattern))
	}
}
