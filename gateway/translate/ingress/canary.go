package ingress

import (
	"headgate/gateway/annotations"
	"headgate/gateway/filter/canary"
)

// prepareCanary prepares the parsing of a canary Ingress, which receives a share of the traffic of a main Ingress. A canary inherits most
// annotations and its TLS settings from the main Ingress, so its own are removed here. Call the returned function after the remaining
// annotations have been read. If the Ingress is not a canary, neither step does anything.
func (in *parser) prepareCanary(reader *annotations.Reader) (complete func()) {
	// OfCanary returns the annotations that take effect on a canary. hasAccessControl is true if one of the removed ones restricts access.
	effectiveAnnotations, hasAccessControl := reader.OfCanary(in.src.Annotations)
	if effectiveAnnotations == nil { // The Ingress is not a canary.
		return func() {}
	}
	// in.src is the Ingress that is being parsed. Replace it with a copy, so that the original stays unchanged.
	trimmed := *in.src
	trimmed.Annotations = effectiveAnnotations
	trimmed.Spec.TLS = nil
	in.src = &trimmed
	in.isCanary = true
	return func() {
		canary.Mark(in.filterInput()) // sets in.Canary from the canary annotations
		// Only the main Ingress's access control takes effect. Record whether the canary has its own, in annotations or in an
		// nginx snippet, so that a later stage can compare the two.
		in.Canary.HasAccessControl = hasAccessControl
		in.Canary.SnippetRestrictsAccess = in.restrictsBySnippet()
	}
}
