package foreign

import (
	"encoding/json"
	"slices"

	"headgate/gateway/claim"
	"headgate/gateway/edgepolicy"
)

// Entries is an immutable list of entries of "policies" in headgate.yaml. A migration can write one for each route, so the list is indexed.
// Its JSON form is the plain list, and its zero value is empty.
type Entries struct {
	list []edgepolicy.Default
	// The values of these maps follow the order of the list, which is the order in which the policies apply.
	targets       map[claim.Key][]entryTarget
	replacing     map[claim.Replaced][]int // positions in list; an object's key has no fingerprint
	byTraefikName map[kindAndTraefikName][]claim.Key
}

type entryTarget struct {
	position int // in Entries.list
	section  string
}

// NewEntries keeps the list, which must not change afterwards.
func NewEntries(list []edgepolicy.Default) Entries {
	if len(list) == 0 {
		return Entries{}
	}
	e := Entries{
		list: list, targets: map[claim.Key][]entryTarget{}, replacing: map[claim.Replaced][]int{},
		byTraefikName: map[kindAndTraefikName][]claim.Key{},
	}
	for position, entry := range list {
		for _, t := range entry.Targets {
			e.targets[t.Object] = append(e.targets[t.Object], entryTarget{position, t.Section})
		}
		for _, r := range entry.Replaces {
			if r.Annotation != "" {
				annotation := claim.Replaced{Annotation: r.Annotation, Fingerprint: r.Fingerprint}
				e.replacing[annotation] = append(e.replacing[annotation], position)
				continue
			}
			object := claim.Replaced{Object: r.Object}
			e.replacing[object] = append(e.replacing[object], position)
			if isKubernetesObject := r.Object.Namespace != ""; isKubernetesObject {
				name := kindAndTraefikName{r.Object.Kind, traefikName(r.Object.Key)}
				e.byTraefikName[name] = appendUnique(e.byTraefikName[name], r.Object)
			}
		}
	}
	return e
}

// All returns the list, which must not be changed.
func (e Entries) All() []edgepolicy.Default { return e.list }

func (e Entries) MarshalJSON() ([]byte, error) { return json.Marshal(e.list) }

func (e *Entries) UnmarshalJSON(text []byte) error {
	var list []edgepolicy.Default
	err := json.Unmarshal(text, &list)
	*e = NewEntries(list)
	return err
}

// RefsForObject returns a reference for each entry that targets the object or any of its sections.
func (e Entries) RefsForObject(object claim.Key) []claim.PolicyRef {
	return e.RefsForSections(object, func(string) bool { return true })
}

// RefsForSections returns a reference for each entry that targets a wanted section of the object. The section "" is the whole object.
func (e Entries) RefsForSections(object claim.Key, isWanted func(section string) bool) (refs []claim.PolicyRef) {
	previous := -1
	for _, t := range e.targets[object] {
		if t.position != previous && isWanted(t.section) {
			refs = append(refs, e.list[t.position].Ref())
			previous = t.position
		}
	}
	return refs
}

// positionsReplacing returns the entries that replace an item. An object matches by name. An annotation must also have the hash that the
// administrator has confirmed for its value, unless the entry has the special fingerprint Unchecked.
func (e Entries) positionsReplacing(item claim.Replaced) []int {
	if item.Annotation == "" {
		return slices.Compact(slices.Clone(e.replacing[claim.Replaced{Object: item.Object}]))
	}
	positions := slices.Concat(
		e.replacing[claim.Replaced{Annotation: item.Annotation, Fingerprint: item.Fingerprint}],
		e.replacing[claim.Replaced{Annotation: item.Annotation, Fingerprint: Unchecked}],
	)
	slices.Sort(positions)
	return slices.Compact(positions)
}
