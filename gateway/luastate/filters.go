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

// encodeFilters writes a route's filters for nginx, as "steps": {kind: settings}. It adds "optional": true if all filters are optional,
// which means that the route may be served without them until nginx has been reloaded.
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
			// A large access check is stored as a separate object, and the route only references it. An older nginx worker would mistake the
			// reference for an empty check. So add a dummy filter that such a worker does not know, which makes it reject the request.
			j.field(fieldStored).object(func() {})
		}
	})
}

// describeFilters turns the encoded filters of a route into human-readable settings. For each EdgePolicy that the filters come from,
// it also lists the exempt requests, and the owner that attached the policy (such as a Gateway) unless that is the route itself.
//
// pushed is the object "steps" that encodeFilters has written: the JSON of each filter by the name of its kind. Each setting has a name,
// such as "except of shop/login", and a value. Settings.AddSecret adds a value that is compared but never shown.
func describeFilters(pushed fields) (settings filter.Settings) {
	const noDefault = ""
	// These maps are keyed by policy name. They remove duplicates, because every filter of a policy repeats the policy's exceptions.
	exceptions := map[string][]string{}
	owners := map[string]filter.Owner{}
	exemptLists := map[string][]string{} // names of the lists of exempt client networks
	noteOwner := func(o filter.Origin) {
		if o.Owner != filter.OwnerRoute {
			owners[o.Policy] = o.Owner
		}
	}
	for _, name := range slices.Sorted(maps.Keys(pushed)) {
		// all.Kinds is the registry of filter kinds. Unknown kinds are skipped.
		kindIndex := slices.IndexFunc(all.Kinds(), func(k filter.Kind) bool { return k.Name() == name })
		if kindIndex < 0 {
			continue
		}
		kind := all.Kinds()[kindIndex]
		inlined, references := splitReferences(pushed[name])
		// The name of a separately stored check is derived from its content, so it serves as the check's hash.
		for _, reference := range references {
			settings = settings.AddSecret(kind.Policy.Name+" of "+reference.Policy, filter.HashPrefix+reference.Name)
			noteOwner(reference.Origin)
		}
		decoded := decodeAs(kind.Prototype, inlined) // Prototype is the zero value of the filter's Go type
		settings = append(settings, decoded.Describe()...)
		// An Origin identifies a policy that has contributed to the filter.
		for _, origin := range filter.Origins(decoded) {
			noteOwner(origin)
			if text := origin.Exceptions(); text != "" && !slices.Contains(exceptions[origin.Policy], text) {
				exceptions[origin.Policy] = append(exceptions[origin.Policy], text)
			}
			exemptLists[origin.Policy] = append(exemptLists[origin.Policy], origin.ExemptLists()...)
		}
	}
	for _, policy := range slices.Sorted(maps.Keys(exceptions)) {
		settings = settings.Add("except of "+policy, strings.Join(exceptions[policy], "; "), noDefault)
		settings = describeExemptLists(settings, policy, exemptLists[policy])
	}
	for _, policy := range slices.Sorted(maps.Keys(owners)) {
		settings = settings.Add("policy "+policy+" is attached by", owners[policy].String(), noDefault)
	}
	return settings
}

// describeExemptLists appends a hash of the networks in a policy's except list. names identifies the lists of networks by
// their content. It may have duplicates, one per check of the policy.
func describeExemptLists(s filter.Settings, policy string, names []string) filter.Settings {
	if len(names) == 0 {
		return s
	}
	distinct := slices.Compact(slices.Sorted(slices.Values(names)))
	return s.AddSecret("networks in except of "+policy, filter.HashPrefix+strings.Join(distinct, " "))
}

// storedCheckRef is a route's reference to a large check that is pushed, and described, as a separate object (filter.StoreIfLarge).
type storedCheckRef struct {
	filter.Origin
	Name string `json:"stored"`
}

// splitReferences returns a pushed filter without its references, and one reference for each policy that has some.
// A filter with access checks looks like {"list": [...]}. An entry of that list is a reference if it has the field "stored".
func splitReferences(body []byte) (inlined []byte, references []storedCheckRef) {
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

// sharedKeyPrefix is the key prefix of values that several routes share (model.Shared). They use the existing kind "setting",
// because an older proxy rejects unknown kinds.
const sharedKeyPrefix = "setting/"

func sharedBefore(a, b *model.Shared) bool { return a.Name < b.Name }

func sharedObject(s *model.Shared) *Object {
	return newObject(sharedKeyPrefix+s.Name, filter.Encode(s.Value))
}

// sharedTypeAt returns the type of the shared value with the given key, or nil if the key does not belong to a shared value.
func sharedTypeAt(key string) *filter.Shared {
	if name, ok := strings.CutPrefix(key, sharedKeyPrefix); ok {
		for _, kind := range all.Kinds() {
			// The value is either a stored check of this filter kind, or one of the other shared types that the kind declares.
			if prefix := filter.StoredPrefix(kind.Name()); strings.HasPrefix(name, prefix) {
				return &filter.Shared{Prefix: prefix, Prototype: kind.Prototype}
			}
			if at := slices.IndexFunc(kind.Shared, func(s filter.Shared) bool { return strings.HasPrefix(name, s.Prefix) }); at >= 0 {
				return &kind.Shared[at]
			}
		}
	}
	return nil
}
