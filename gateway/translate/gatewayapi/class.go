package gatewayapi

import (
	"cmp"
	"slices"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	gatewayv1 "sigs.k8s.io/gateway-api/apis/v1"
	"sigs.k8s.io/gateway-api/pkg/features"

	"headgate/gateway/snapshot"
)

// noParametersMessage is the error message for a parametersRef in a GatewayClass or a Gateway.
const noParametersMessage = "headgate has no parameters of any kind; write settings into headgate.yaml and remove the reference; " +
	"that also drops any restriction in the parameters, such as a private address"

// controls reports whether a GatewayClass names headgate as its controller.
func (settings Source) controls(class *snapshot.GatewayClass) bool {
	return class != nil && slices.Contains(settings.ControllerNames, string(class.Spec.ControllerName))
}

// readClass re-evaluates a GatewayClass that has changed. It publishes the class's status and its problems.
// It withdraws both if the class was deleted or belongs to another controller.
func (r *reader) readClass(key snapshot.Key) {
	r.markChanged(KindGatewayClass, key)                // Objects that depend on the class must be translated again.
	class := find(r.latestSnapshot.GatewayClasses, key) // nil if the class was deleted
	if !r.controls(class) {
		r.publish(keyOf(KindGatewayClass, key), nil)
		r.statuses.classes.set(key, nil)
		return
	}
	var rejection *fault // why the class is not accepted, or nil
	if class.Spec.ParametersRef != nil {
		rejection = newFault("spec.parametersRef", gatewayv1.GatewayClassReasonInvalidParameters, noParametersMessage)
	}
	// A claim is the translated form of an object. For a class, it only carries the problems.
	classClaim := newClaim(KindGatewayClass, &class.Meta)
	addProblems(classClaim, rejection)
	r.publish(classClaim.Key(), classClaim)
	accepted := conditionTrueUnless(classClaim.Meta, gatewayv1.GatewayClassConditionStatusAccepted, rejection)
	r.statuses.classes.set(key, &Status[gatewayv1.GatewayClassStatus]{Meta: classClaim.Meta, Status: gatewayv1.GatewayClassStatus{
		Conditions:        []metav1.Condition{accepted},
		SupportedFeatures: supportedFeatures(),
	}})
}

// supportedFeatures lists all Gateway API features except the service mesh features, sorted by name. The conformance suite tests
// every listed feature, so it fails if an update of the gateway-api module adds a feature that headgate lacks.
func supportedFeatures() []gatewayv1.SupportedFeature {
	var list []gatewayv1.SupportedFeature
	for f := range features.AllFeatures.Difference(features.MeshCoreFeatures).Difference(features.MeshExtendedFeatures) {
		list = append(list, gatewayv1.SupportedFeature{Name: gatewayv1.FeatureName(f.Name)})
	}
	slices.SortFunc(list, func(a, b gatewayv1.SupportedFeature) int { return cmp.Compare(a.Name, b.Name) })
	return list
}
