package foreign

import (
	"cmp"
	"fmt"
	"slices"
	"strings"

	"headgate/gateway/claim"
	"headgate/gateway/problem"
)

// Mappings is the part of headgate.yaml that replaces access control of other gateway products ("foreign") with EdgePolicies.
// A mapping is an entry of the list "policies". For example, this entry attaches the EdgePolicy shop/login to every Ingress that uses a
// certain Traefik Middleware, so that the Ingresses need no edit:
//
//	{use: shop/login, replaces: [{object: NAME-OF-THE-MIDDLEWARE, fingerprint: HASH}]}
//
// Each item under "replaces" is a claim.Replaced: a foreign object or annotation, with the hash of the version that the administrator has
// confirmed.
//
// An entry attaches its policy in one of two ways:
//   - Explicitly: the entry lists "targets" or namespaces. Other code attaches the policy to those objects.
//   - By reference: the entry lists neither, as in the example. Its policy applies to each object that uses a replaced item.
type Mappings struct {
	// Entries holds the entries that have targets or replace something.
	Entries Entries `json:"Entries,omitzero"`
	// ServesForeignObjects is set if headgate serves objects that were written for another controller. Their authors are not expected to edit
	// them, so error messages then suggest a mapping instead of an edit.
	ServesForeignObjects bool `json:"Adopting,omitempty"`
	// FollowOldGateway is the setting followOldGateway. It makes headgate watch the old gateway's objects for changes after the migration.
	FollowOldGateway bool `json:"Following,omitempty"`
}

// Mapper applies Mappings to findings, which are the foreign annotations and policies that headgate does not enforce.
// It only decides whether a mapping exists. gateway/compose later calls Objects.Verify to check that the foreign object has not changed.
type Mapper struct {
	Mappings
	Objects *Objects
}

// TargetAliases holds additional names by which the targets of an entry can select a finding's object. For example, an entry that
// targets a GatewayClass also covers the findings on each Gateway of that class.
type TargetAliases struct {
	// Sections lists other names of the listener or rule, besides Finding.Section.
	Sections []string
	// Class is the GatewayClass of a Gateway, or the zero value.
	Class claim.Key
}

// Replace applies the mappings to the findings of one object. unresolved has the findings without a mapping, each with advice on how to add
// one.
//
// refs has the EdgePolicies that apply by reference, which the caller must attach to the object.
func (m Mapper) Replace(findings []Finding, aliases TargetAliases) (unresolved []Finding, refs []claim.PolicyRef) {
	if !m.ServesForeignObjects { // headgate.yaml then replaces nothing, and the messages must not suggest a mapping.
		return findings, nil
	}
	for _, f := range findings {
		var unmapped []claim.Replaced
		for _, item := range m.RequiredMappings(&f) {
			itemRefs, mapped := m.replacementsOf(item, &f, aliases)
			refs = appendUnique(refs, itemRefs...)
			if !mapped {
				unmapped = append(unmapped, item)
			}
		}
		if len(unmapped) > 0 {
			f.Advice = m.advice(&f, unmapped)
			unresolved = append(unresolved, f)
		}
	}
	return unresolved, refs
}

// RequiredMappings lists the items that must all have a mapping to resolve the finding. For a foreign policy or filter, that is the object
// itself. For an annotation that references objects, it is those objects. For any other annotation, it is the annotation with its current
// value. The list is never empty.
func (m Mapper) RequiredMappings(f *Finding) []claim.Replaced {
	if f.Annotation == "" {
		return []claim.Replaced{{Object: f.ForeignObject}}
	}
	var list []claim.Replaced
	if ReferredKind(f.Annotation) != "" {
		for _, object := range m.referencedObjects(f) {
			list = append(list, claim.Replaced{Object: object})
		}
	}
	if len(list) == 0 {
		return []claim.Replaced{{Annotation: f.Annotation, Fingerprint: AnnotationFingerprint(f.Target.Namespace, f.Annotation, f.Value)}}
	}
	return list
}

func (m Mapper) replacementsOf(item claim.Replaced, f *Finding, aliases TargetAliases) (refs []claim.PolicyRef, mapped bool) {
	for _, position := range m.Entries.positionsReplacing(item) {
		entry := m.Entries.list[position]
		if m.entryCoversFinding(position, f, aliases) {
			return nil, true // The entry selects the object by target or namespace, so its policy is attached anyway.
		}
		if entry.AppliesWhereReferenced && !f.needsExplicitTarget() {
			refs = append(refs, entry.Ref())
		}
	}
	return refs, len(refs) > 0
}

// needsExplicitTarget reports whether only an entry with explicit targets can replace the finding. That holds for findings on Services, and
// for foreign policies.
//
// A route does not reference its foreign policy. Instead, the policy names the route. If the replacement applied by reference, deleting the
// foreign policy after the migration would silently leave the route without any policy.
func (f *Finding) needsExplicitTarget() bool { return f.Policy != "" || f.Target.Kind == "Service" }

func (m Mapper) entryCoversFinding(position int, f *Finding, aliases TargetAliases) bool {
	// An entry for a whole namespace applies only to its Ingresses and routes, not to Gateways or Services.
	if m.Entries.list[position].AppliesIn(f.Target.Namespace) {
		return f.Target.Kind == "Ingress" || strings.HasSuffix(f.Target.Kind, "Route")
	}
	isOfEntry := func(t entryTarget) bool { return t.position == position }
	coversSection := func(t entryTarget) bool {
		return isOfEntry(t) && (t.section == "" || t.section == f.Section || slices.Contains(aliases.Sections, t.section))
	}
	return slices.ContainsFunc(m.Entries.targets[aliases.Class], isOfEntry) || slices.ContainsFunc(m.Entries.targets[f.Target], coversSection)
}

// A mapped object may have been deleted since.
func (m Mapper) existsOrIsMapped(object claim.Key) bool {
	return m.Objects.byKey[object] != nil || m.Entries.replacing[claim.Replaced{Object: object}] != nil
}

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
		// headgate can read objects of this kind (Readable), but has not loaded this one. So suggest an entry without a fingerprint. Once the
		// administrator has added that entry, the next error message shows the fingerprint.
		replaces = "object: " + name
	default:
		replaces = fmt.Sprintf("object: %s, fingerprint: %s", name, m.Objects.Fingerprint(name))
	}
	targets := ""
	if f.needsExplicitTarget() {
		targets = fmt.Sprintf("targets: [%q], ", claim.Target{Object: f.Target, Section: f.Section})
	}
	text := fmt.Sprintf("add {use: %s/POLICY, %sreplaces: [{%s}]} to policies in headgate.yaml, where POLICY is an EdgePolicy with "+
		"the same access rules", cmp.Or(first.Object.Namespace, f.Target.Namespace), targets, replaces)
	if len(unmapped) > 1 {
		text += fmt.Sprintf("; the annotation names %d more without an entry", len(unmapped)-1)
	}
	return text
}
