package luastate

import (
	"encoding/json"
	"maps"
	"reflect"
	"slices"
	"strings"

	"headgate/gateway/filter"
	"headgate/gateway/filter/all"
	"headgate/gateway/model"
)

// encodeFilters writes a route's filters for nginx, as "steps": {kind: settings}. It adds "optional": true if all filters are optional.
func encodeFilters(j *jsonWriter, filters []model.Filter) {
	if model.AllOptional(filters) {
		j.trueField(fieldOptional)
	}
	j.field(fieldSteps).object(func() {
		for _, f := range filters {
			j.field(f.Kind())
			j.buf = filter.Append(j.buf, f)
		}
		if hasStoredChecks(filters) {
			// An older nginx worker would mistake a reference to a stored check for an empty check. This unknown filter makes it fail closed.
			j.field(fieldStored).object(func() {})
		}
	})
}

// describeFilters turns the encoded filters of a route into human-readable settings. It also lists each policy's exceptions,
// and who attached the policy if that was not the route.
func describeFilters(pushed fields) (settings filter.Settings) {
	exceptions := map[string][]string{} // by policy; each of its checks repeats them
	owners := map[string]filter.Owner{}
	exemptLists := map[string][]string{}
	noteOwner := func(o filter.Origin) {
		if o.Owner != filter.OwnerRoute {
			owners[o.Policy] = o.Owner
		}
	}
	for _, name := range slices.Sorted(maps.Keys(pushed)) {
		if kindIndex := slices.IndexFunc(all.Kinds(), func(k filter.Kind) bool { return k.Name() == name }); kindIndex >= 0 {
			inlined, references := splitReferences(pushed[name])
			for _, reference := range references {
				settings = settings.Secret(all.Kinds()[kindIndex].Policy.Name+" of "+reference.Policy, filter.HashPrefix+reference.Name)
				noteOwner(reference.Origin)
			}
			f := decodeAs(all.Kinds()[kindIndex].Zero, inlined)
			settings = append(settings, f.Describe()...)
			for _, o := range filter.Origins(f) {
				noteOwner(o)
				if text := o.Exceptions(); text != "" && !slices.Contains(exceptions[o.Policy], text) {
					exceptions[o.Policy] = append(exceptions[o.Policy], text)
				}
				exemptLists[o.Policy] = append(exemptLists[o.Policy], o.ExemptLists()...)
			}
		}
	}
	for _, policy := range slices.Sorted(maps.Keys(exceptions)) {
		settings = settings.Add("except of "+policy, strings.Join(exceptions[policy], "; "), "")
		settings = describeExemptLists(settings, policy, exemptLists[policy])
	}
	for _, policy := range slices.Sorted(maps.Keys(owners)) {
		settings = settings.Add("policy "+policy+" is attached by", owners[policy].String(), "")
	}
	return settings
}

// describeExemptLists appends a hash of the networks in a policy's except list. names may have duplicates, one per check of the policy.
func describeExemptLists(s filter.Settings, policy string, names []string) filter.Settings {
	if len(names) == 0 {
		return s
	}
	distinct := slices.Compact(slices.Sorted(slices.Values(names)))
	return s.Secret("networks in except of "+policy, filter.HashPrefix+strings.Join(distinct, " "))
}

// storedCheckRef is a route's reference to a large check that is pushed, and described, as a separate object (filter.StoreIfLarge).
type storedCheckRef struct {
	filter.Origin
	Name string `json:"stored"`
}

// splitReferences returns a pushed filter without its references, and one reference for each policy that has some.
func splitReferences(body []byte) (copied []byte, references []storedCheckRef) {
	var check struct {
		List []json.RawMessage `json:"list"`
	}
	_ = json.Unmarshal(body, &check) // other filters have no such list
	check.List = slices.DeleteFunc(check.List, func(entry json.RawMessage) bool {
		var r storedCheckRef
		if json.Unmarshal(entry, &r) != nil || r.Name == "" {
			return false
		}
		references = append(references, r)
		return true
	})
	if len(references) == 0 {
		return body, nil
	}
	return filter.Encode(check), slices.CompactFunc(references, func(a, b storedCheckRef) bool { return a.Policy == b.Policy })
}

// decodeAs decodes JSON into a new value of the same type as zero.
func decodeAs(zero filter.Describer, body []byte) filter.Describer {
	value := reflect.New(reflect.TypeOf(zero)).Interface()
	_ = json.Unmarshal(body, value) // another release may use other field types; such fields stay zero
	return value.(filter.Describer)
}

// sharedPointer is the key prefix of values that several routes share (model.Shared). They use the existing kind "setting",
// because an older proxy rejects unknown kinds.
const sharedPointer = "setting/"

func sharedBefore(a, b *model.Shared) bool { return a.Name < b.Name }

func sharedObject(s *model.Shared) *Object {
	return newObject(sharedPointer+s.Name, filter.Encode(s.Value))
}

// sharedTypeAt returns the type of the shared value with the given key, or nil if the key does not belong to a shared value.
func sharedTypeAt(pointer string) *filter.Shared {
	if name, ok := strings.CutPrefix(pointer, sharedPointer); ok {
		for _, kind := range all.Kinds() {
			if prefix := filter.StoredPrefix(kind.Name()); strings.HasPrefix(name, prefix) {
				return &filter.Shared{Prefix: prefix, Zero: kind.Zero}
			}
			if at := slices.IndexFunc(kind.Shared, func(s filter.Shared) bool { return strings.HasPrefix(name, s.Prefix) }); at >= 0 {
				return &kind.Shared[at]
			}
		}
	}
	return nil
}
