package plugins

import (
	"errors"
	"fmt"
	"maps"
	"math"
	"net/netip"
	"reflect"
	"regexp"
	"slices"
	"strings"

	"headgate/gateway/filter"
	"headgate/gateway/problem"
	"headgate/gateway/snapshot"
)

// types maps each type in a plugin's configuration schema to its description in error messages.
func types() map[string]string {
	return map[string]string{
		"string": "a text", "number": "a number", "integer": "a whole number", "boolean": "true or false", "list": "a list", "map": "a mapping",
		"object": "a mapping", "url": "an http or https URL", "secret": "a Secret and its key, as NAME/KEY",
		"network": "an IP address or a network, such as 192.0.2.0/24",
	}
}

// CheckField validates the declaration of a field in a plugin's schema, including its nested fields and its default.
func CheckField(f *snapshot.PluginField) error {
	switch {
	case f == nil || types()[f.Type] == "":
		return fmt.Errorf("write a type: %s", strings.Join(slices.Sorted(maps.Keys(types())), ", "))
	case (f.Items != nil) != (f.Type == "list" || f.Type == "map"):
		return errors.New(`the types list and map need items, such as items = { type = "string" }, and no other type has them`)
	case (f.Fields != nil) != (f.Type == "object"):
		return errors.New("the type object needs fields, and no other type has them")
	case f.Pattern != "" && f.Type != "string" && f.Type != "url":
		return errors.New("only the types string and url have a pattern")
	}
	if _, err := regexp.Compile(f.Pattern); err != nil {
		return fmt.Errorf("pattern: %w", err)
	}
	inner := maps.Clone(f.Fields)
	if f.Items != nil {
		inner = map[string]*snapshot.PluginField{"items": f.Items}
	}
	for _, name := range slices.Sorted(maps.Keys(inner)) {
		if err := CheckField(inner[name]); err != nil {
			return fmt.Errorf("%s: %w", name, err)
		}
	}
	if f.Default == nil {
		return nil
	}
	// Validate the default like a configured value, but without looking up URLs or Secrets.
	b := filter.NewBlock(&snapshot.Meta{}, "default")
	if fitter(func(_ *filter.Block, _, text string) string { return text }).fit(b, f, f.Default); b.Invalid {
		return errors.New(problem.Text(b.Problems[0].Field, b.Problems[0].Message))
	}
	return nil
}

// fitter validates configuration values against a schema. The function itself is called for each value of the type url or secret,
// and returns the string that the plugin receives in its place.
type fitter func(b *filter.Block, kind, text string) string

// fit validates a decoded JSON value, and returns a copy with the defaults filled in.
// Its errors never quote a string, which may be a credential.
func (lookUp fitter) fit(b *filter.Block, f *snapshot.PluginField, value any) any {
	if !hasType(f.Type, value) {
		b.Refuse("", "the plugin takes %s here", types()[f.Type])
		return nil
	}
	checkRules(b, f, value)
	switch f.Type {
	case "url", "secret":
		return lookUp(b, f.Type, value.(string))
	case "list":
		written, _ := value.([]any)
		list := make([]any, len(written))
		for i, item := range written {
			list[i] = lookUp.fit(b.At("[%d]", i), f.Items, item)
		}
		return list
	case "map":
		entries := maps.Clone(value.(map[string]any))
		for _, key := range slices.Sorted(maps.Keys(entries)) {
			entries[key] = lookUp.fit(b.At("[%s]", problem.Quote(key)), f.Items, entries[key])
		}
		return entries
	case "object":
		return lookUp.fitObject(b, f.Fields, value.(map[string]any))
	}
	return value
}

func (lookUp fitter) fitObject(b *filter.Block, fields map[string]*snapshot.PluginField, written map[string]any) map[string]any {
	names := slices.Sorted(maps.Keys(fields))
	object := map[string]any{}
	b.RefuseUnknown(written, names)
	for _, name := range names {
		f := fields[name]
		value, set := written[name]
		if !set {
			value = f.Default
			set = f.Default != nil
		}
		if set {
			object[name] = lookUp.fit(b.At(".%s", name), f, value)
		} else if f.Required {
			b.Refuse("."+name, "the plugin needs this field; write %s%s", types()[f.Type], filter.Either(f.Doc == "", "", ": "+f.Doc))
		}
	}
	return object
}

func hasType(kind string, value any) bool {
	switch v := value.(type) {
	case string:
		return kind == "string" || kind == "url" || kind == "secret" || kind == "network" && isNetwork(v)
	case float64:
		return kind == "number" || kind == "integer" && v == math.Trunc(v)
	case bool:
		return kind == "boolean"
	case []any:
		return kind == "list"
	case map[string]any:
		return kind == "map" || kind == "object" || kind == "list" && len(v) == 0 // Lua encodes an empty list as {}
	}
	return false
}

func isNetwork(text string) bool {
	if address, err := netip.ParseAddr(text); err == nil {
		return address.Zone() == ""
	}
	_, err := netip.ParsePrefix(text)
	return err == nil
}

// checkRules applies a field's pattern, min, max and enum. min and max limit a number's value, and any other value's length.
func checkRules(b *filter.Block, f *snapshot.PluginField, value any) {
	size := 0.0
	what := "its length is"
	switch v := value.(type) {
	case float64:
		size = v
		what = "it is"
	case string:
		size = float64(len(v))
		if whole, err := regexp.Compile("^(?:" + f.Pattern + ")$"); f.Pattern != "" && (err != nil || !whole.MatchString(v)) {
			b.Refuse("", "the plugin takes only what matches %s", f.Pattern)
		}
	case []any:
		size = float64(len(v))
	case map[string]any:
		size = float64(len(v))
	}
	if f.Min != nil && size < *f.Min {
		b.Refuse("", "%s %v; write at least %v", what, size, *f.Min)
	}
	if f.Max != nil && size > *f.Max {
		b.Refuse("", "%s %v; write at most %v", what, size, *f.Max)
	}
	if len(f.Enum) > 0 && !slices.ContainsFunc(f.Enum, func(allowed any) bool { return reflect.DeepEqual(allowed, value) }) {
		b.Refuse("", "the plugin takes only one of %v", f.Enum)
	}
}
