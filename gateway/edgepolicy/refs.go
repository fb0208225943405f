package edgepolicy

import (
	"fmt"
	"slices"
	"strings"

	"headgate/gateway/annotations"
	"headgate/gateway/claim"
	"headgate/gateway/problem"
	"headgate/gateway/snapshot"
	"headgate/internal/lazyregexp"
	"headgate/internal/spelling"
)

const maxRefs = 16

var policyName = lazyregexp.New(`^(?:([a-z0-9-]{1,63})/)?([a-z0-9][a-z0-9.-]{0,252})$`)

// ParseRef parses a reference to an EdgePolicy, written as "name" or "namespace/name". For malformed text it returns a reference with
// Invalid set, so that the referrer fails closed instead of losing its protection.
func ParseRef(referrer claim.Key, field, text string) claim.PolicyRef {
	ref := claim.PolicyRef{Referrer: referrer, Field: field}
	if parts := policyName.FindStringSubmatch(text); parts != nil {
		ref.Key = claim.Ref{Namespace: parts[1], Name: parts[2]}.In(referrer.Namespace)
	} else {
		ref.Invalid = problem.Quote(text) + ` is not the name of a policy; write "name" or "namespace/name", with commas between several`
	}
	return ref
}

// RefsFromAnnotations returns the policies that an object's annotations reference. An annotation whose name looks like a misspelling
// of the policies annotation produces an invalid reference.
func RefsFromAnnotations(referrer claim.Key, objectAnnotations map[string]string) (refs []claim.PolicyRef) {
	for name := range objectAnnotations {
		if Misspelled(name) && strings.TrimSpace(objectAnnotations[name]) != "" {
			refs = append(refs, claim.PolicyRef{Referrer: referrer, Field: annotations.Field(name), Invalid: fmt.Sprintf(
				"annotation %s is unknown; write %s", problem.Quote(name), snapshot.PoliciesAnnotation)})
		}
	}
	slices.SortFunc(refs, func(a, b claim.PolicyRef) int { return strings.Compare(a.Field, b.Field) }) // The map's order is random.
	list := strings.TrimSpace(objectAnnotations[snapshot.PoliciesAnnotation])
	if list == "" {
		return refs
	}
	field := annotations.Field(snapshot.PoliciesAnnotation)
	if n := strings.Count(list, ",") + 1; n > maxRefs {
		return append(refs, claim.PolicyRef{
			Referrer: referrer, Field: field, Invalid: fmt.Sprintf("the annotation names %d policies; write at most %d", n, maxRefs),
		})
	}
	for text := range strings.SplitSeq(list, ",") {
		refs = append(refs, ParseRef(referrer, field, strings.TrimSpace(text)))
	}
	return refs
}

// MisplacedRef returns an invalid reference for an object that has the policies annotation outside of metadata.annotations.
func MisplacedRef(referrer claim.Key, field string) claim.PolicyRef {
	return claim.PolicyRef{
		Referrer: referrer, Field: field, Invalid: snapshot.PoliciesAnnotation + " has no effect here; move it to metadata.annotations",
	}
}

// Misspelled reports whether an annotation name is probably a misspelling of snapshot.PoliciesAnnotation, "headgate.io/policies".
func Misspelled(name string) bool {
	const correct = snapshot.PoliciesAnnotation
	const maxTypos = 2
	isFarTooLong := len(name) > 2*len(correct)
	if name == correct || isFarTooLong {
		return false
	}
	name = strings.ToLower(name)
	// These are plausible guesses at the name, such as "headgate.io/policy", or the right name with the prefix of ingress-nginx.
	resemblesName := strings.HasPrefix(name, "headgate") && strings.Contains(name, "polic")
	if resemblesName || name == "nginx.ingress.kubernetes.io/policies" {
		return true
	}
	return spelling.DistanceUpTo(name, correct, maxTypos) <= maxTypos
}

// Default is an entry of the list "policies" in headgate.yaml. It attaches a policy to objects that do not reference it themselves.
type Default struct {
	Policy snapshot.Key `json:"Use"`
	// Namespaces holds patterns such as "team-*". An empty list means all namespaces.
	Namespaces []string `json:"Namespaces,omitempty"`
	// Targets selects individual objects. It is an alternative to Namespaces.
	Targets []claim.Target `json:"Targets,omitempty"`
	// Replaces lists the access control settings of another gateway product, such as a Traefik Middleware, that this policy takes the place of
	// after a migration. Each item has a fingerprint of the setting as the administrator has confirmed it. If somebody then edits the
	// Middleware, the fingerprint differs, and the routes fail closed.
	//
	// Policy may be empty. The entry then drops these settings without a replacement.
	Replaces []claim.Replaced `json:"Replaces,omitempty"`
	// AppliesWhereReferenced selects the objects that use an item of Replaces, such as every Ingress with that Middleware. It is an
	// alternative to Namespaces and Targets.
	AppliesWhereReferenced bool `json:"WhereNamed,omitempty"`
}

func (d Default) Ref() claim.PolicyRef {
	return claim.PolicyRef{Key: d.Policy, Replaces: claim.FingerprintsOf(d.Replaces)}
}

// SelectsNamespaces is false for an entry that applies only to its targets, or only where it is referenced.
func (d Default) SelectsNamespaces() bool { return !d.AppliesWhereReferenced && len(d.Targets) == 0 }

func (d Default) AppliesIn(namespace string) bool {
	return d.SelectsNamespaces() && (len(d.Namespaces) == 0 || matchesAny(d.Namespaces, namespace))
}

// RefsForNamespace lists the policies that the configuration gives to the routes of a namespace.
func RefsForNamespace(entries []Default, namespace string) (refs []claim.PolicyRef) {
	for _, d := range entries {
		if d.AppliesIn(namespace) {
			refs = append(refs, d.Ref())
		}
	}
	return refs
}
