package snapshot_test

import (
	"encoding/json"
	"maps"
	"os"
	"reflect"
	"slices"
	"strings"
	"testing"

	"headgate/gateway/snapshot"
)

// fieldsOf returns the path of each field below a type, such as "rules[].name", with the smallest JSON that sets it.
func fieldsOf(t reflect.Type) map[string]any {
	fields := map[string]any{}
	switch kind := t.Kind(); {
	case reflect.PointerTo(t).Implements(reflect.TypeFor[json.Unmarshaler]()):
	case kind == reflect.Pointer:
		return fieldsOf(t.Elem())
	case kind == reflect.Slice:
		for path, value := range fieldsOf(t.Elem()) {
			fields["[]"+path] = []any{value}
		}
	case kind == reflect.Struct:
		for field := range t.Fields() {
			name, _, _ := strings.Cut(field.Tag.Get("json"), ",")
			inner := fieldsOf(field.Type)
			if name == "" {
				maps.Copy(fields, inner)
				continue
			}
			if len(inner) == 0 {
				inner[""] = nil
			}
			for path, value := range inner {
				fields["."+name+path] = map[string]any{name: value}
			}
		}
	}
	return fields
}

// A field that the library's types have is decoded without complaint. So after an update of the library, headgate would silently ignore a
// new field, even one that restricts access. The list is kept by hand on purpose.
func TestEveryFieldOfTheLibrariesIsServedOrUnknown(t *testing.T) {
	const list = "testdata/served_fields.txt"
	text, err := os.ReadFile(list)
	if err != nil {
		t.Fatal(err)
	}
	served := map[string]bool{}
	for name := range strings.FieldsSeq(string(text)) {
		served[name] = true
	}
	for _, kind := range snapshot.Kinds() {
		if kind.Group != snapshot.GatewayGroup && !slices.Contains([]string{"Ingress", "IngressClass", "Service"}, kind.Name) {
			continue
		}
		for path, object := range fieldsOf(reflect.TypeOf(kind.New())) {
			name := kind.Name + path
			isListed := served[name]
			delete(served, name)
			if isListed || !strings.HasPrefix(path, ".spec.") {
				continue
			}
			raw, _ := json.Marshal(object)
			if unknown, err := snapshot.DecodeStrictly(raw, kind.New()); err != nil || len(unknown) == 0 {
				t.Errorf("%s is ignored (error: %v); implement it and add it to %s, or add it to unsupportedFields", name, err, list)
			}
		}
	}
	for name := range served {
		t.Errorf("the library lacks %s; keep reading it, because users' objects and stored files have it", name)
	}
}

func TestSessionFieldsThatAreNotImplementedAreUnknown(t *testing.T) {
	kind, _ := snapshot.KindNamed("HTTPRoute")
	for session, want := range map[string]string{
		`{"cookie": {"name": "a", "path": "/"}}`:      "",
		`{"cookie": {"name": "a", "path": "/shop"}}`:  "cookie.path",
		`{"type": "Header", "cookie": {"name": "a"}}`: "cookie",
		`{"header": {"name": "a"}}`:                   "header",
		`{"cookieConfig": {"name": "a"}}`:             "cookieConfig",
	} {
		route, err := kind.DecodeFromCluster([]byte(`{"spec": {"rules": [{"sessionPersistence": ` + session + `}]}}`))
		if err != nil {
			t.Fatal(err)
		}
		if got := strings.TrimPrefix(string(route.Metadata().UnknownFields), "spec.rules[0].sessionPersistence."); got != want {
			t.Errorf("%s: the unknown fields are %q, want %q", session, got, want)
		}
	}
}
