package edgepolicy

import (
	"fmt"
	"regexp"
	"slices"
	"strings"

	"headgate/gateway/annotations"
	"headgate/gateway/claim"
	"headgate/gateway/problem"
	"headgate/gateway/snapshot"
	"headgate/internal/spelling"
)

// maxRefs bounds the policies in one annotation.
const maxRefs = 16

var policyName = regexp.MustCompile(`^(?:([a-z0-9-]{1,63})/)?([a-z0-9][a-z0-9.-]{0,252})$`)

// Ref reads "name" or "namespace/name" in a field of an object.
func Ref(by claim.Key, field, text string) claim.PolicyRef {
	ref := claim.PolicyRef{By: by, Field: field}
	if parts := policyName.FindStringSubmatch(text); parts != nil {
		ref.Key = claim.Ref{Namespace: parts[1], Name: parts[2]}.In(by.Namespace)
	} else {
		ref.Invalid = problem.Quote(text) + ` is not the name of a policy; write "name" or "namespace/name", with commas between several`
	}
	return ref
}

// Named lists the policies in the annotations of an object. An annotation with a misspelled name gives an invalid reference.
func Named(by claim.Key, written map[string]string) (refs []claim.PolicyRef) {
	for name := range written {
		if Misspelled(name) && strings.TrimSpace(written[name]) != "" {
			refs = append(refs, claim.PolicyRef{By: by, Field: annotations.Field(name), Invalid: fmt.Sprintf(
				"annotation %s is unknown; write %s", problem.Quote(name), snapshot.PoliciesAnnotation)})
		}
	}
	slices.SortFunc(refs, func(a, b claim.PolicyRef) int { return strings.Compare(a.Field, b.Field) })
	list := strings.TrimSpace(written[snapshot.PoliciesAnnotation])
	if list == "" {
		return refs
	}
	field := annotations.Field(snapshot.PoliciesAnnotation)
	if n := strings.Count(list, ",") + 1; n > maxRefs {
		return append(refs, claim.PolicyRef{By: by, Field: field, Invalid: fmt.Sprintf("the annotation names %d policies; write at most %d", n, maxRefs)})
	}
	for text := range strings.SplitSeq(list, ",") {
		refs = append(refs, Ref(by, field, strings.TrimSpace(text)))
	}
	return refs
}

// Misplaced is the invalid reference of an object that names policies in another field than its annotations.
func Misplaced(by claim.Key, field string) claim.PolicyRef {
	return claim.PolicyRef{By: by, Field: field, Invalid: snapshot.PoliciesAnnotation + " has no effect here; move it to metadata.annotations"}
}

// Misspelled reports whether the name of an annotation is probably meant as snapshot.PoliciesAnnotation.
func Misspelled(name string) bool {
	const right, typos = snapshot.PoliciesAnnotation, 2
	if name == right || len(name) > 2*len(right) {
		return false
	}
	name = strings.ToLower(name)
	if strings.HasPrefix(name, "headgate") && strings.Contains(name, "polic") || name == "nginx.ingress.kubernetes.io/policies" {
		return true
	}
	return max(len(name)-len(right), len(right)-len(name)) <= typos && spelling.Distance(name, right) <= typos
}

// Default is an entry of the key "policies" of the configuration.
type Default struct {
	Use snapshot.Key `json:"Use"`
	// Namespaces are patterns; none means all.
	Namespaces []string `json:"Namespaces,omitempty"`
	// Targets limit the policy to single objects, instead of Namespaces.
	Targets []claim.Target `json:"Targets,omitempty"`
	// Replaces is the access control of other products whose work the policy does. With it, Use may be the zero value.
	Replaces []claim.Replaced `json:"Replaces,omitempty"`
	// WhereNamed limits the policy to the objects that name something in Replaces, instead of Namespaces and Targets.
	WhereNamed bool `json:"WhereNamed,omitempty"`
}

// Ref returns the reference that the entry gives to an object.
func (d Default) Ref() claim.PolicyRef {
	return claim.PolicyRef{Key: d.Use, Replaces: claim.FingerprintsOf(d.Replaces)}
}

// AppliesIn reports whether the entry is for all Ingresses and routes of a namespace.
func (d Default) AppliesIn(namespace string) bool {
	return !d.WhereNamed && len(d.Targets) == 0 && (len(d.Namespaces) == 0 || matchesAny(d.Namespaces, namespace))
}

// Targeting lists the policies of the entries that have a matching target.
func Targeting(all []Default, matches func(claim.Target) bool) (refs []claim.PolicyRef) {
	for _, d := range all {
		if slices.ContainsFunc(d.Targets, matches) {
			refs = append(refs, d.Ref())
		}
	}
	return refs
}

// Defaults lists the policies that the configuration gives to the routes of a namespace.
func Defaults(all []Default, namespace string) (refs []claim.PolicyRef) {
	for _, d := range all {
		if d.AppliesIn(namespace) {
			refs = append(refs, d.Ref())
		}
	}
	return refs
}
