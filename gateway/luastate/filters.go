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

type routeFilters struct {
	// Optional lets the proxy serve the route without its filters while they wait for a reload of nginx.
	Optional bool `json:"optional,omitzero"`
	// Filters is an object with a field for each kind of filter.
	Filters json.RawMessage `json:"steps,omitzero" show:"filters"`
}

func newRouteFilters(scratch []byte, filters []model.Filter) routeFilters {
	if len(filters) == 0 {
		return routeFilters{}
	}
	j := jsonWriter{buf: scratch[:0]}
	j.object(func() {
		for _, f := range filters {
			j.field(f.Kind())
			j.buf = filter.Append(j.buf, f)
		}
		if hasStoredChecks(filters) {
			// This dummy filter marks a route with references. A worker that does not know it fails closed, instead of taking them for empty checks.
			j.field("stored").object(func() {})
		}
	})
	return routeFilters{Optional: model.AllOptional(filters), Filters: j.buf}
}

func (f routeFilters) filtersByKind() map[string]json.RawMessage {
	if f.Filters == nil {
		return nil
	}
	return *decode[map[string]json.RawMessage](f.Filters)
}

// describeFilters lists the settings of the filters, and two facts about each EdgePolicy that they come from:
//   - the requests that are exempt from the policy
//   - the policy's owner, which is whoever attached it, such as a Gateway; this is omitted if the route itself attached the policy
func describeFilters(pushed map[string]json.RawMessage) (settings filter.Settings) {
	// Every filter of a policy repeats the facts about that policy. Collect them by policy name, so that each is described only once.
	exceptions := map[string][]string{}
	owners := map[string]filter.Owner{}
	exemptLists := map[string][]string{} // names of the lists of exempt client networks
	recordOwner := func(o filter.Origin) {
		if o.Owner != filter.OwnerRoute {
			owners[o.Policy] = o.Owner
		}
	}
	for _, kindName := range slices.Sorted(maps.Keys(pushed)) {
		kindIndex := slices.IndexFunc(all.Kinds(), func(k filter.Kind) bool { return k.Name() == kindName })
		if kindIndex < 0 {
			continue
		}
		kind := all.Kinds()[kindIndex]
		inlined, references := splitReferences(pushed[kindName])
		for _, reference := range references {
			settings = settings.AddSecret(kind.Policy.Name+" of "+reference.Policy, filter.HashPrefix+reference.Name)
			recordOwner(reference.Origin)
		}
		decoded := decodeAs(kind.Prototype, inlined)
		settings = append(settings, decoded.Describe()...)
		for _, origin := range filter.Origins(decoded) {
			recordOwner(origin)
			if text := origin.Exceptions(); text != "" && !slices.Contains(exceptions[origin.Policy], text) {
				exceptions[origin.Policy] = append(exceptions[origin.Policy], text)
			}
			exemptLists[origin.Policy] = append(exemptLists[origin.Policy], origin.ExemptLists()...)
		}
	}
	for _, policy := range slices.Sorted(maps.Keys(exceptions)) {
		settings = settings.Add("except of "+policy, strings.Join(exceptions[policy], "; "))
		settings = describeExemptLists(settings, policy, exemptLists[policy])
	}
	for _, policy := range slices.Sorted(maps.Keys(owners)) {
		settings = settings.Add("policy "+policy+" is attached by", owners[policy].String())
	}
	return settings
}

// describeExemptLists lets a diff report a change to the client networks that are exempt from a policy. Each list of such networks is named
// by its hash, so it is enough to append one setting with these names. names may have duplicates, one per check of the policy.
func describeExemptLists(s filter.Settings, policy string, names []string) filter.Settings {
	if len(names) == 0 {
		return s
	}
	distinct := slices.Compact(slices.Sorted(slices.Values(names)))
	return s.AddSecret("networks in except of "+policy, filter.HashPrefix+strings.Join(distinct, " "))
}

type storedCheckRef struct {
	filter.Origin
	Name string `json:"stored"`
}

// splitReferences removes the references to stored checks from the JSON of a filter, and returns them separately, one per policy.
//
// A filter with access checks looks like {"list": [...]}. An entry of that list is either a check that is written out, or a reference such
// as {"policy": "shop/login", "stored": "<name>"}.
func splitReferences(body []byte) (inlined []byte, references []storedCheckRef) {
	var filterJSON struct {
		List []json.RawMessage `json:"list"`
	}
	_ = json.Unmarshal(body, &filterJSON) // A filter without access checks has no such list, and is returned unchanged.
	filterJSON.List = slices.DeleteFunc(filterJSON.List, func(entry json.RawMessage) bool {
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
	return filter.Encode(filterJSON), slices.CompactFunc(references, func(a, b storedCheckRef) bool { return a.Policy == b.Policy })
}

func decodeAs(zero filter.Describer, body []byte) filter.Describer {
	value := reflect.New(reflect.TypeOf(zero)).Interface()
	_ = json.Unmarshal(body, value) // another release may use other field types; such fields stay zero
	return value.(filter.Describer)
}

// sharedKeyPrefix begins the key under which a shared value is pushed to nginx. It has no prefix of its own, because stored states
// have these keys.
const sharedKeyPrefix = "setting/"

func sharedSortsBefore(a, b *model.Shared) bool { return a.Name < b.Name }

func sharedObject(s *model.Shared) *Object {
	return newObject(sharedKeyPrefix+s.Name, filter.Encode(s.Value))
}

func sharedTypeOfKey(key string) *filter.Shared {
	name, isShared := strings.CutPrefix(key, sharedKeyPrefix)
	if !isShared {
		return nil
	}
	for _, kind := range all.Kinds() {
		// A stored check has the same type as its filter.
		if prefix := filter.StoredPrefix(kind.Name()); strings.HasPrefix(name, prefix) {
			return &filter.Shared{Prefix: prefix, Prototype: kind.Prototype}
		}
		if at := slices.IndexFunc(kind.Shared, func(s filter.Shared) bool { return strings.HasPrefix(name, s.Prefix) }); at >= 0 {
			return &kind.Shared[at]
		}
	}
	return nil
}
