package repolint

import (
	"bytes"
	"hash/maphash"
	"slices"

	"headgate/gateway/admission"
	"headgate/gateway/snapshot"
	"headgate/migrate/gitops"
)

// variant holds objects that can be in one cluster together.
type variant struct {
	documents []gitops.Document
	byID      map[string]gitops.Document
	origins   map[string]bool
}

func newVariant() *variant {
	return &variant{byID: map[string]gitops.Document{}, origins: map[string]bool{}}
}

// separateVariants keeps units apart that define the same object, such as the overlays for staging and production. All other units
// stay together, so that conflicts between applications are found. The result has at least one variant.
func separateVariants(documents []gitops.Document) []*variant {
	all := []*variant{newVariant()}
	search := variantSearch{
		variants: all[:1:1], seed: maphash.MakeSeed(),
		firstWithoutID: map[string]int{}, firstWithoutOrigin: map[string]int{}, firstWith: map[version]int{},
	}
	for _, unit := range groupByUnit(documents) {
		target, isNew := newVariant(), true
		if !unit[0].Unlisted { // A file that is not deployed can conflict with nothing.
			target, isNew = search.place(unit, target)
		}
		if isNew {
			all = append(all, target)
		}
		for _, d := range unit {
			target.add(d)
		}
	}
	return all
}

// variantSearch finds the first variant that a unit fits into. Its maps hold lower bounds for that variant's index, so that a thousand
// overlays of one base need not be compared in pairs.
type variantSearch struct {
	variants                           []*variant
	firstWithoutID, firstWithoutOrigin map[string]int
	firstWith                          map[version]int
	seed                               maphash.Seed
}

type version struct {
	id   string
	hash uint64 // of the content, or 0 if any content fits
}

// place returns the variant for a unit, which is the empty one if no other fits.
func (s *variantSearch) place(unit []gitops.Document, empty *variant) (_ *variant, isNew bool) {
	at := 0
	for _, d := range unit {
		at = max(at, s.lowerBound(d))
	}
	for at < len(s.variants) && slices.ContainsFunc(unit, s.variants[at].hasOtherVersion) {
		at++
	}
	if isNew = at == len(s.variants); isNew {
		s.variants = append(s.variants, empty)
	}
	for _, d := range unit {
		if first, known := s.firstWith[s.versionOf(d)]; !known || at < first {
			s.firstWith[s.versionOf(d)] = at
		}
	}
	return s.variants[at], isNew
}

// A document fits into a variant that has the same version of it, or into one that has neither its ID nor another result of its file.
func (s *variantSearch) lowerBound(d gitops.Document) int {
	skip := func(bounds map[string]int, key string, has func(*variant) bool) int {
		for bounds[key] < len(s.variants) && has(s.variants[bounds[key]]) {
			bounds[key]++
		}
		return bounds[key]
	}
	id := idOf(d)
	bound := skip(s.firstWithoutID, id, func(v *variant) bool { _, found := v.byID[id]; return found })
	if isJudged(d) {
		bound = max(bound, skip(s.firstWithoutOrigin, d.Origin, func(v *variant) bool { return v.origins[d.Origin] }))
	}
	if first, known := s.firstWith[s.versionOf(d)]; known {
		return min(bound, first)
	}
	return bound
}

func (s *variantSearch) versionOf(d gitops.Document) version {
	if isOftenRepeated(d) {
		return version{id: idOf(d)}
	}
	return version{idOf(d), maphash.Bytes(s.seed, d.JSON)}
}

func groupByUnit(documents []gitops.Document) (units [][]gitops.Document) {
	position := map[string]int{}
	for _, d := range documents {
		if _, found := position[d.Unit]; !found {
			position[d.Unit] = len(units)
			units = append(units, nil)
		}
		units[position[d.Unit]] = append(units[position[d.Unit]], d)
	}
	return units
}

func (v *variant) hasOtherVersion(d gitops.Document) bool {
	if first, found := v.byID[idOf(d)]; found {
		return !isOftenRepeated(d) && !bytes.Equal(first.JSON, d.JSON)
	}
	return isJudged(d) && v.origins[d.Origin]
}

// add keeps a second definition only within one unit, where it is a mistake.
func (v *variant) add(d gitops.Document) {
	if first, found := v.byID[idOf(d)]; found && (first.Unit != d.Unit || isOftenRepeated(d)) {
		return
	}
	v.documents = append(v.documents, d)
	v.byID[idOf(d)] = d
	v.origins[d.Origin] = true
}

func idOf(d gitops.Document) string {
	if kind, known := snapshot.KindNamed(d.Kind); known && !kind.Namespaced {
		return d.Kind + " " + d.Key.Name
	}
	return d.Kind + " " + d.Key.String()
}

func isJudged(d gitops.Document) bool { return slices.Contains(admission.Kinds(), d.Kind) }

func isOftenRepeated(d gitops.Document) bool {
	return d.Kind == "Namespace" || d.Kind == "Secret" || d.Kind == "ConfigMap"
}
