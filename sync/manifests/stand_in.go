package manifests

import (
	"cmp"
	"encoding/json"
	"fmt"
	"maps"
	"slices"
	"strings"

	"k8s.io/apimachinery/pkg/util/validation"
	gatewayv1 "sigs.k8s.io/gateway-api/apis/v1"

	"headgate/gateway/snapshot"
)

const policyKind = "BackendTLSPolicy"

// standIn takes the place of a BackendTLSPolicy that has no good version. Without one, its Services would get plain text.
type standIn struct {
	*object
	text text
}

// standInFor notes a document that cannot be read, if it is a policy and names Services.
func (r *reading) standInFor(name string, d document, h header) {
	if !strings.EqualFold(h.Kind, policyKind) {
		return
	}
	o := &object{id: identity{policyKind, snapshot.Key{Namespace: cmp.Or(h.Metadata.Namespace, "default"), Name: h.Metadata.Name}}}
	if len(validation.IsDNS1123Subdomain(o.id.key.Name)) > 0 {
		o.id.key.Name = fmt.Sprintf("unnamed-%.4x", sum(d))
	}
	policy := &snapshot.BackendTLSPolicy{Meta: snapshot.Meta{Key: o.id.key, Origin: at(name, d.line)}, Unreadable: true}
	for i, t := range namedServices(d.json) {
		if i == 0 {
			policy.TargetNamespace = t.Namespace
		}
		if cmp.Or(t.Namespace, policy.Namespace) == cmp.Or(policy.TargetNamespace, policy.Namespace) {
			t.Group, t.Kind = "", "Service"
			policy.Spec.TargetRefs = append(policy.Spec.TargetRefs, t.LocalPolicyTargetReferenceWithSectionName)
		}
	}
	if o.value = policy; len(policy.Spec.TargetRefs) > 0 && len(validation.IsDNS1123Label(policy.Namespace)) == 0 {
		r.standIns = append(r.standIns, standIn{o, text{o.id, d.line, d.json}})
	}
}

type target struct {
	gatewayv1.LocalPolicyTargetReferenceWithSectionName
	Namespace string
}

// namedServices looks at each field of the spec, because the mistake may be in the name of the right one. It takes what fits, in any
// case of letters, and ignores the errors about the rest.
func namedServices(raw []byte) []target {
	var policy struct{ Spec map[string]json.RawMessage }
	_ = json.Unmarshal(raw, &policy)
	var all []target
	for _, field := range slices.Sorted(maps.Keys(policy.Spec)) {
		var one target
		var list []target
		_, _ = json.Unmarshal(policy.Spec[field], &one), json.Unmarshal(policy.Spec[field], &list)
		all = append(append(all, one), list...)
	}
	return slices.DeleteFunc(all, func(t target) bool {
		return t.Name == "" || t.Kind != "" && !strings.EqualFold(string(t.Kind), "Service")
	})
}

// keepStandIns carries over those whose policy may still be in the file, but names no Service any more.
func (r *reading) keepStandIns(before []standIn) {
	for _, s := range before {
		replaced := slices.ContainsFunc(r.standIns, func(next standIn) bool { return next.id == s.id }) ||
			slices.ContainsFunc(r.objects, func(o *object) bool { return o.id == s.id })
		if !replaced && (r.nameless || slices.Contains(r.failed, s.id)) {
			r.standIns = append(r.standIns, s)
		}
	}
}
