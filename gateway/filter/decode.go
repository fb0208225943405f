package filter

import (
	"bytes"
	"encoding/json"
	"fmt"
	"maps"
	"reflect"
	"slices"
	"strings"

	"headgate/gateway/problem"
	"headgate/internal/spelling"
)

// ParseJSON reads JSON into maps, slices, strings, booleans and json.Numbers.
func ParseJSON(text []byte) (value any, err error) {
	decoder := json.NewDecoder(bytes.NewReader(text))
	decoder.UseNumber()
	err = decoder.Decode(&value)
	return value, err
}

// SpecField is a field that users write in a policy.
type SpecField struct {
	// Name comes from the struct tag "json". Doc, Default, Enum and Required come from the tags "doc", "default",
	// "enum" (comma-separated) and "required".
	Name, Doc, Default string
	Enum               []string
	Required           bool
	Type               reflect.Type

	index []int // for reflect's FieldByIndex
}

// SpecFields lists the fields of a struct, including the fields of embedded structs.
func SpecFields(t reflect.Type) (fields []SpecField) {
	for _, f := range Fields(t) {
		tag := t.FieldByIndex(f.index).Tag
		fields = append(fields, SpecField{
			Name: f.Name, Doc: tag.Get("doc"), Default: tag.Get("default"), Required: tag.Get("required") == "true", Type: f.Type, index: f.index,
			Enum: strings.FieldsFunc(tag.Get("enum"), func(c rune) bool { return c == ',' }),
		})
	}
	return fields
}

// Decode strictly decodes input, a result of ParseJSON, into the value that into points to. It reports every unknown field,
// wrong type and null as a problem of the policy, and returns whether the block is still valid.
//
// It applies the struct tags that SpecField describes. A default is written as JSON, unless the field is a string.
// A json.RawMessage, an interface, or a type with an UnmarshalJSON method accepts any value.
//
// A Block is a position in an EdgePolicy, such as spec.cache. b.At(".ttl") moves to spec.cache.ttl, and b.Refuse reports a mistake at
// or below the position: its first argument is a relative field such as ".ttl", or "" for the position itself.
// b.MayHideAccessCheck records that some input was not understood, and so might have been meant as an access check.
func (b *Block) Decode(field string, input, into any) bool {
	b.At("%s", field).decode(input, reflect.ValueOf(into).Elem())
	return !b.Invalid
}

func (b *Block) decode(input any, into reflect.Value) {
	list, isList := input.([]any)
	mapping, isMapping := input.(map[string]any)
	_, hasUnmarshaler := into.Addr().Interface().(json.Unmarshaler)
	switch kind := into.Kind(); {
	case input == nil:
		b.Refuse("", "the field has no value; write one, or remove the field")
	case kind == reflect.Pointer:
		into.Set(reflect.New(into.Type().Elem()))
		b.decode(input, into.Elem())
	case hasUnmarshaler, kind == reflect.Interface:
		if err := decodeViaJSON(input, into); err != nil {
			b.Refuse("", "%v", err)
			// A rejected list or mapping may contain a misplaced access check.
			b.MayHideAccessCheck = b.MayHideAccessCheck || isList || isMapping
		}
	case kind == reflect.Struct && isMapping:
		b.decodeStruct(mapping, into)
	case kind == reflect.Map && isMapping:
		into.Set(reflect.MakeMap(into.Type()))
		for _, key := range slices.Sorted(maps.Keys(mapping)) {
			value := reflect.New(into.Type().Elem()).Elem()
			b.At("[%s]", keyInField(key)).decode(mapping[key], value)
			into.SetMapIndex(reflect.ValueOf(key).Convert(into.Type().Key()), value)
		}
	case kind == reflect.Slice && isList:
		into.Set(reflect.MakeSlice(into.Type(), len(list), len(list)))
		for i, element := range list {
			b.At("[%d]", i).decode(element, into.Index(i))
		}
	default:
		// All other input goes through encoding/json, which stores a scalar of the right type and rejects everything else.
		if err := decodeViaJSON(input, into); err != nil {
			b.Refuse("", "%s has the wrong type; write %s", describeInput(input), describeType(into.Type()))
			b.MayHideAccessCheck = b.MayHideAccessCheck || isList || isMapping
		}
	}
}

// decodeViaJSON stores input in into, by encoding it as JSON and decoding that again.
func decodeViaJSON(input any, into reflect.Value) error {
	text, _ := json.Marshal(input) // it was read from JSON
	return json.Unmarshal(text, into.Addr().Interface())
}

func (b *Block) decodeStruct(input map[string]any, into reflect.Value) {
	fields := SpecFields(into.Type())
	names := make([]string, len(fields))
	for i, f := range fields {
		names[i] = f.Name
	}
	b.RefuseUnknown(input, names)
	for _, f := range fields {
		value, set := input[f.Name]
		isMissing := !set || value == ""
		switch {
		case f.Required && isMissing:
			b.Refuse("."+f.Name, "the field is required; write %s", describeType(f.Type))
		case set:
			b.At(".%s", f.Name).decode(value, into.FieldByIndex(f.index))
			b.checkEnum(f, value)
		case f.Default != "" && f.Type.Kind() == reflect.String:
			into.FieldByIndex(f.index).SetString(f.Default)
		case f.Default != "":
			value, _ = ParseJSON([]byte(f.Default)) // an invalid default yields nil, which decode reports
			b.At(".%s", f.Name).decode(value, into.FieldByIndex(f.index))
		}
	}
}

func (b *Block) checkEnum(f SpecField, input any) {
	values, isList := input.([]any)
	if !isList {
		values = []any{input}
	}
	for _, value := range values {
		if text, isString := value.(string); isString && len(f.Enum) > 0 && !slices.Contains(f.Enum, text) {
			b.Refuse("."+f.Name, "%s is not known; write one of %s", problem.Quote(text), strings.Join(f.Enum, ", "))
		}
	}
}

// RefuseUnknown refuses the keys of a mapping that are not among the names.
func (b *Block) RefuseUnknown(input map[string]any, names []string) {
	for _, key := range slices.Sorted(maps.Keys(input)) {
		if slices.Contains(names, key) {
			continue
		}
		b.MayHideAccessCheck = true
		advice := "write one of " + strings.Join(names, ", ")
		bestDistance := 3 // suggest only names that are at most two edits away
		// Compare only the start of a long key, to bound the work.
		const maxComparedBytes = 64
		keyStart := strings.ToLower(key[:min(len(key), maxComparedBytes)])
		for _, name := range names {
			if d := spelling.Distance(keyStart, strings.ToLower(name)); d < bestDistance {
				advice = fmt.Sprintf("did you mean %q?", name)
				bestDistance = d
			}
		}
		b.Refuse("."+keyInField(key), "the field is unknown; %s", advice)
	}
}

// keyInField formats a map key for use in a field path. It quotes keys that are long or contain special characters.
func keyInField(key string) string {
	if tokenPattern.MatchString(key) && len(key) <= 64 {
		return key
	}
	return problem.Quote(key)
}

// describeInput describes a value for an error message. It never quotes a string or number, which may be a credential:
// users sometimes write `apiKey: KEY` instead of `apiKey: {secret: NAME}`.
func describeInput(input any) string {
	switch input.(type) {
	case []any:
		return "a list"
	case map[string]any:
		return "a mapping"
	case string:
		return "the text"
	case json.Number:
		return "the number"
	}
	return fmt.Sprint(input)
}

func describeType(t reflect.Type) string {
	switch t.Kind() {
	case reflect.Pointer:
		return describeType(t.Elem())
	case reflect.String:
		return "a text, in quotes if it looks like a number or a boolean"
	case reflect.Bool:
		return "true or false"
	case reflect.Slice:
		return "a list, such as [a, b]"
	case reflect.Struct, reflect.Map:
		return "a mapping, such as {name: value}"
	case reflect.Float64:
		return "a number"
	default:
		return "a whole number"
	}
}
