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

// encodeFilters writes "steps": {kind: {…}}, and "optional": true if model.AllOptional.
func encodeFilters(j *jsonWriter, filters []model.Filter) {
	if model.AllOptional(filters) {
		j.yes(fieldOptional)
	}
	j.field(fieldSteps).object(func() {
		for _, f := range filters {
			j.field(f.Kind())
			j.buf = filter.Append(j.buf, f)
		}
	})
}

func describeFilters(pushed fields) (s filter.Settings) {
	exceptions := map[string][]string{} // by policy; each of its checks repeats them
	for _, name := range slices.Sorted(maps.Keys(pushed)) {
		if at := slices.IndexFunc(all.Kinds(), func(k filter.Kind) bool { return k.Name() == name }); at >= 0 {
			f := readAs(all.Kinds()[at].Zero, pushed[name])
			s = append(s, f.Describe()...)
			for _, o := range filter.Origins(f) {
				if text := o.Exceptions(); text != "" && !slices.Contains(exceptions[o.Policy], text) {
					exceptions[o.Policy] = append(exceptions[o.Policy], text)
				}
			}
		}
	}
	for _, policy := range slices.Sorted(maps.Keys(exceptions)) {
		s = s.Add("except of "+policy, strings.Join(exceptions[policy], "; "), "")
	}
	return s
}

// readAs reads a body into the type of zero.
func readAs(zero filter.Describer, body []byte) filter.Describer {
	value := reflect.New(reflect.TypeOf(zero)).Interface()
	_ = json.Unmarshal(body, value) // a field of another type, as another release may write it, stays zero
	return value.(filter.Describer)
}

// sharedPointer begins the pointers of model.Shared. They are settings for the same reason as lists of clients.
const sharedPointer = "setting/"

func sharedBefore(a, b *model.Shared) bool { return a.Name < b.Name }

func sharedObject(s *model.Shared) *Object {
	return newObject(sharedPointer+s.Name, filter.Encode(s.Value))
}

// sharedAt returns the type of the shared value behind a pointer, or nil.
func sharedAt(pointer string) *filter.Shared {
	if name, is := strings.CutPrefix(pointer, sharedPointer); is {
		for _, kind := range all.Kinds() {
			if at := slices.IndexFunc(kind.Shared, func(s filter.Shared) bool { return strings.HasPrefix(name, s.Prefix) }); at >= 0 {
				return &kind.Shared[at]
			}
		}
	}
	return nil
}
