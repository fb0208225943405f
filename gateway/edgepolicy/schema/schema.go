// Package schema describes EdgePolicy from the Go types of its blocks: as a CustomResourceDefinition, and as the page of the
// reference. It does no I/O.
package schema

//go:generate go test . -update

import (
	"encoding/json"
	"reflect"
	"slices"
	"strings"

	"headgate/gateway/edgepolicy"
	"headgate/gateway/filter"
	"headgate/gateway/filter/all"
)

// fieldsOfSpec lists the blocks in the order in which they run, and then the fields that are no blocks.
func fieldsOfSpec() (fields []filter.SpecField) {
	for _, kind := range all.Kinds() {
		if block := kind.Policy; block.Name != "" {
			fields = append(fields, filter.SpecField{Name: block.Name, Doc: docOf(block.Spec), Type: block.Spec})
		}
	}
	return append(fields, filter.SpecFields(reflect.TypeFor[edgepolicy.Frame]())...)
}

// docOf asks the type of a block, or that of its elements, for a description.
func docOf(t reflect.Type) string {
	if documented, is := reflect.New(t).Interface().(interface{ Doc() string }); is {
		return documented.Doc()
	}
	if t.Kind() == reflect.Slice {
		return docOf(t.Elem())
	}
	return ""
}

// The types of OpenAPI. anyValue has no name there.
const (
	anyValue, object, array        = "", "object", "array"
	text, boolean, integer, number = "string", "boolean", "integer", "number"
)

// typeOf follows filter.Block.Decode. It returns the type behind a pointer, too.
func typeOf(t reflect.Type) (string, reflect.Type) {
	if t.Kind() == reflect.Pointer {
		return typeOf(t.Elem())
	}
	if reflect.PointerTo(t).Implements(reflect.TypeFor[json.Unmarshaler]()) {
		return anyValue, t
	}
	switch t.Kind() {
	case reflect.Interface:
		return anyValue, t
	case reflect.Struct, reflect.Map:
		return object, t
	case reflect.Slice:
		return array, t
	case reflect.String:
		return text, t
	case reflect.Bool:
		return boolean, t
	case reflect.Float64:
		return number, t
	default:
		return integer, t
	}
}

// description says all that the tags say about a field. code marks a value.
func description(f filter.SpecField, code func(string) string) string {
	sentences := []string{f.Doc}
	if len(f.Enum) > 0 {
		values := slices.Clone(f.Enum)
		for i := range values {
			values[i] = code(values[i])
		}
		sentences = append(sentences, "Values: "+strings.Join(values, ", ")+".")
	}
	if f.Default != "" {
		sentences = append(sentences, "Default: "+code(f.Default)+".")
	}
	if f.Required {
		sentences = append(sentences, "Required.")
	}
	return strings.Join(sentences, " ")
}
