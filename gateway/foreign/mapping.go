package foreign

import (
	"cmp"
	"fmt"
	"slices"
	"strings"

	"headgate/gateway/claim"
	"headgate/gateway/edgepolicy"
	"headgate/gateway/problem"
)

// Mappings is the part of the configuration that attaches EdgePolicies to unchanged objects, in place of foreign access control.
type Mappings struct {
	// Entries are those of the key "policies" that have targets or replace something.
	Entries []edgepolicy.Default `json:"Entries,omitempty"`
	// Adopting is set if the configuration serves objects of another controller. Their authors are not expected to edit them, so a
	// problem then advises a mapping instead of an edit.
	Adopting bool `json:"Adopting,omitempty"`
	// Following is the key followOldGateway; see Follow.
	Following bool `json:"Following,omitempty"`
}

// Mapper applies Mappings to findings. It decides whether something is mapped. Whether a mapped object has changed since is checked
// by gateway/compose, with Objects.Verify, for each policy that it attaches.
type Mapper struct {
	Mappings
	Objects *Objects
}

// Place describes where a finding is, for the comparison with the targets of an entry.
type Place struct {
	// Sections are the names under which a target may select the listener or rule, besides Finding.Section.
	Sections []string
	// Class is the GatewayClass of a Gateway, or the zero value.
	Class claim.Key
}

// Replace removes the findings that the configuration replaces, and adds advice to the others. It also returns the policies that the
// caller must attach: those of entries without targets, which apply wherever their foreign object is named.
func (m Mapper) Replace(findings []Finding, at Place) (rest []Finding, refs []claim.PolicyRef) {
	if !m.Adopting {
		return findings, nil
	}
	for _, f := range findings {
		var unmapped []claim.Replaced
		for _, needed := range m.Needs(&f) {
			found, mapped := m.replacementsOf(needed, &f, at)
			refs = appendNew(refs, found...)
			if !mapped {
				unmapped = append(unmapped, needed)
			}
		}
		if len(unmapped) > 0 {
			f.Advice = m.advice(&f, unmapped)
			rest = append(rest, f)
		}
	}
	return rest, refs
}

// Needs lists what must be mapped before a finding is resolved. The list is never empty.
func (m Mapper) Needs(f *Finding) []claim.Replaced {
	if f.Annotation == "" {
		return []claim.Replaced{{Object: f.Object}}
	}
	var list []claim.Replaced
	if ReferredKind(f.Annotation) != "" {
		for _, object := range m.referredBy(f) {
			list = append(list, claim.Replaced{Object: object})
		}
	}
	if len(list) == 0 {
		return []claim.Replaced{{Annotation: f.Annotation, Fingerprint: AnnotationFingerprint(f.On.Namespace, f.Annotation, f.Value)}}
	}
	return list
}

// replacementsOf prefers entries whose targets cover the finding to those that apply wherever the object is named.
func (m Mapper) replacementsOf(needed claim.Replaced, f *Finding, at Place) (refs []claim.PolicyRef, mapped bool) {
	matches := func(r claim.Replaced) bool {
		if needed.Annotation == "" {
			return r.Object == needed.Object
		}
		return r.Annotation == needed.Annotation && (r.Fingerprint == needed.Fingerprint || r.Fingerprint == Unchecked)
	}
	for _, entry := range m.Entries {
		switch {
		case !slices.ContainsFunc(entry.Replaces, matches):
		case covers(entry, f, at):
			return nil, true
		case entry.WhereNamed && !f.needsTarget():
			refs = append(refs, entry.Ref())
		}
	}
	return refs, len(refs) > 0
}

// needsTarget reports whether only an entry with targets can replace the finding. A foreign policy names its targets itself, so a
// replacement that followed it would be gone, and the routes open, as soon as the policy is deleted.
func (f *Finding) needsTarget() bool { return f.Policy != "" || f.On.Kind == "Service" }

// covers reports whether an entry attaches its policy to all requests that a finding is for.
func covers(entry edgepolicy.Default, f *Finding, at Place) bool {
	if entry.AppliesIn(f.On.Namespace) {
		return f.On.Kind == "Ingress" || strings.HasSuffix(f.On.Kind, "Route")
	}
	return slices.ContainsFunc(entry.Targets, func(t claim.Target) bool {
		coversSection := t.Section == "" || t.Section == f.Section || slices.Contains(at.Sections, t.Section)
		return t.Object == at.Class || t.Object == f.On && coversSection
	})
}

// knows reports whether an object exists, or is mapped and may have been deleted since.
func (m Mapper) knows(object claim.Key) bool {
	return m.Objects.byKey[object] != nil || slices.ContainsFunc(m.Entries, func(entry edgepolicy.Default) bool {
		return slices.ContainsFunc(entry.Replaces, func(r claim.Replaced) bool { return r.Object == object })
	})
}

// advice spells out the entry for the first of the things that are not mapped.
func (m Mapper) advice(f *Finding, unmapped []claim.Replaced) string {
	first := unmapped[0]
	name := claim.Target{Object: first.Object}.String()
	var replaces string
	switch {
	case first.Annotation != "":
		replaces = fmt.Sprintf("annotation: %s, fingerprint: %s", problem.Quote(first.Annotation), first.Fingerprint)
	case !ValidObject(name):
		return "correct the name " + problem.Quote(first.Object.Name)
	case m.Objects.byKey[first.Object] == nil && Readable(first.Object):
		replaces = "object: " + name // it may exist unread; once the entry is there, the problem names the fingerprint
	default:
		replaces = fmt.Sprintf("object: %s, fingerprint: %s", name, m.Objects.Fingerprint(name))
	}
	targets := ""
	if f.needsTarget() {
		targets = fmt.Sprintf("targets: [%q], ", claim.Target{Object: f.On, Section: f.Section})
	}
	text := fmt.Sprintf("add {use: %s/POLICY, %sreplaces: [{%s}]} to policies in headgate.yaml, where POLICY is an EdgePolicy with "+
		"the same access rules", cmp.Or(first.Object.Namespace, f.On.Namespace), targets, replaces)
	if len(unmapped) > 1 {
		text += fmt.Sprintf("; the annotation names %d more without an entry", len(unmapped)-1)
	}
	return text
}
