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

// encodeFilters writes a route's filters into the route's JSON for nginx, as "steps": {kind: settings}.
//
// A filter may need a reload of nginx before it can run. If the route can do without all of its filters until then, as it can without a
// cache, encodeFilters adds "optional": true. The proxy then serves the route in the meantime.
func encodeFilters(j *jsonWriter, filters []model.Filter) {
	if model.AllOptional(filters) {
		j.trueField(fieldOptional)
	}
	j.field(fieldSteps).object(func() {
		for _, f := range filters {
			j.field(f.Kind())
			j.buf = filter.Append(j.buf, f) // appends the filter's settings as JSON
		}
		if hasStoredChecks(filters) {
			// A large access check is stored as a separate object, and the route only references it. An nginx worker of an older release would
			// mistake that reference for an empty check. The dummy filter "stored" makes such a worker fail closed instead, because it rejects all
			// requests of a route with an unknown filter.
			j.field(fieldStored).object(func() {})
		}
	})
}

// describeFilters turns the encoded filters of a route into human-readable settings. pushed is the object "steps" that encodeFilters has
// written, which maps the kind of each filter to its JSON.
//
// For each EdgePolicy that the filters come from, the result also lists the requests that are exempt from the policy. It also says who has
// attached the policy, such as a Gateway, unless that "owner" is the route itself.
func describeFilters(pushed fields) (settings filter.Settings) {
	const noDefault = ""
	// These maps are keyed by policy name. They remove duplicates, because every filter of a policy repeats the policy's exceptions.
	exceptions := map[string][]string{}
	owners := map[string]filter.Owner{}
	exemptLists := map[string][]string{} // names of the lists of exempt client networks
	// An Origin identifies the policy that a filter comes from.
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
		// A large access check is pushed as a separate object, and the route only has a reference to it. Describe the references first, and then
		// the rest of the filter's JSON (inlined).
		inlined, references := splitReferences(pushed[name])
		// A reference's name contains a hash of the check. AddSecret does not show that name, but a diff reports when it changes.
		for _, reference := range references {
			settings = settings.AddSecret(kind.Policy.Name+" of "+reference.Policy, filter.HashPrefix+reference.Name)
			noteOwner(reference.Origin)
		}
		decoded := decodeAs(kind.Prototype, inlined) // Prototype is the zero value of the filter's Go type
		settings = append(settings, decoded.Describe()...)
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

// describeExemptLists appends one setting that changes whenever the client networks in a policy's `except` change. names are the names of
// the lists of those networks, and each name is a hash of its list. names may have duplicates, one per check of the policy.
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

// splitReferences removes the references to stored checks from the JSON of a filter, and returns them separately, one per policy.
//
// A filter with access checks looks like {"list": [...]}. An entry of that list is either a check that is written out, or a reference such
// as {"policy": "shop/login", "stored": "<name>"}.
func splitReferences(body []byte) (inlined []byte, references []storedCheckRef) {
	var check struct {
		List []json.RawMessage `json:"list"`
	}
	_ = json.Unmarshal(body, &check) // A filter without access checks has no such list, and is returned unchanged.
	// Move the references from check.List to references.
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
			// The prefix of the name tells the type. Each filter kind has one prefix for its large access checks, and may declare further types with
			// their own prefixes in kind.Shared.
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
