package diff

import (
	"cmp"
	"encoding/json"
	"io/fs"
	"maps"
	"os"
	"regexp"
	"slices"
	"strings"
	"testing"

	"headgate/gateway/model"
	"headgate/test/kit/search"
)

// fieldsUnreadByLua lists the exceptions to TestLuaReadsEveryField, each with the reason why it is pushed.
func fieldsUnreadByLua() map[string]string { return map[string]string{} }

// luaReaders maps each JSON object that the daemon pushes to the modules in lua/headgate that read it. Short lists keep the test strict,
// because it cannot tell a field from one of the same name in another table of these modules.
//
// A JSON object is named by its path: the kind of the pushed body, followed by the JSON keys that lead to the object. In the upstream
// {"cookie": {"name": "route"}}, the inner object has the path "upstream cookie".
func luaReaders() map[string]string {
	const routeReaders = "route/router route/request route/backend route/guarded route/dispatch route/uploads telemetry/tracing"
	return map[string]string{
		"host":                         "route/router route/matching/hosts",
		"host elder":                   "route/router",
		"host rules":                   "route/matching/hosts",
		"host routes":                  routeReaders,
		"host routes guarded":          routeReaders,
		"host routes redirect":         "route/router",
		"host routes guarded redirect": "route/router",
		"host routes closings":         "route/protection/deny_prefixes route/matching/conditions",
		"host routes closings except":  "route/protection/deny_prefixes",

		"upstream":                      "upstream/builder upstream/runtime/members",
		"upstream cookie":               "upstream/affinity upstream/affinity/cookie upstream/affinity/persistent",
		"upstream limits":               "upstream/admission",
		"upstream ejection":             "upstream/runtime/members",
		"upstream budget":               "upstream/budget",
		"upstream clusters":             "upstream/clusters upstream/clusters/sticky upstream/runtime/clusters",
		"upstream clusters shares":      "upstream/runtime/clusters",
		"upstream clusters testClients": "http/address_list",

		"cert":    "listener/certificate",
		"sni":     "listener/certificate",
		"setting": "route/responses route/health_path listener/certificate http/address_list",
	}
}

// TestLuaReadsEveryField finds fields that the daemon pushes, but that nginx never uses. It collects the keys of all pushed JSON, and
// searches the modules in luaReaders for a read of each key, through a variable of any name.
func TestLuaReadsEveryField(t *testing.T) {
	fieldsByPath := map[string]map[string]bool{}
	seen := map[[2]string]bool{} // the kind and the hash of each body that has been decoded
	forEachMutation(t, func(_ string, _, after encodedModel) {
		for _, o := range after.state.Objects() {
			if o.Keep { // nginx keeps its current version, so nothing is pushed.
				continue
			}
			kind, name, _ := strings.Cut(o.Key, "/")
			// Treat the values that filters share as one kind of object.
			if slices.ContainsFunc(after.model.Shared, func(s *model.Shared) bool { return s.Name == name }) {
				kind = "shared"
			}
			if seen[[2]string{kind, o.Hash}] {
				continue
			}
			seen[[2]string{kind, o.Hash}] = true
			var body any
			if err := json.Unmarshal(o.Body, &body); err != nil {
				t.Fatal(err)
			}
			collectFieldNames(fieldsByPath, kind, body)
		}
	})
	for objectPath := range luaReaders() {
		if len(fieldsByPath[objectPath]) == 0 {
			t.Errorf("%q is never pushed: add it to fullModel, or remove it from luaReaders", objectPath)
		}
	}
	modules := luaModules(t)
	// Filters ("steps") and their shared values are read by many modules, and also through names in strings.
	mentioned := map[string]bool{}
	mention := search.Compile(t, `[."](\w+)`)
	for _, source := range modules {
		for _, match := range mention.FindAll(source) {
			mentioned[match[1]] = true
		}
	}
	for objectPath, names := range fieldsByPath {
		// Two JSON keys have no entries of their own in luaReaders:
		//   - "stepped" holds the fields of a route that has filters. Lua reads it like "guarded".
		//   - "rest" is a host's fallback route. Lua reads it like an element of "routes".
		objectPath = strings.NewReplacer("stepped", "guarded", "host rest", "host routes").Replace(objectPath)
		readers, isRead := luaReaders()[objectPath], mentioned
		if !strings.HasPrefix(objectPath, "host routes guarded steps") && !strings.HasPrefix(objectPath, "shared") {
			if readers == "" {
				t.Errorf("%q is pushed, but has no entry in luaReaders", objectPath)
				continue
			}
			isRead = map[string]bool{}
			for module := range strings.FieldsSeq(readers) {
				if modules[module] == "" {
					t.Errorf("luaReaders names %s, which does not exist", module)
				}
				maps.Copy(isRead, fieldsReadIn(modules[module]))
			}
		}
		for name := range names {
			_, listedAsUnread := fieldsUnreadByLua()[objectPath+" "+name]
			switch {
			case !isRead[name] && !listedAsUnread:
				t.Errorf("%s in %q is not read by Lua (searched: %s)", name, objectPath, cmp.Or(readers, "all modules"))
			case isRead[name] && listedAsUnread:
				t.Errorf("%s in %q is read by Lua, so remove it from fieldsUnreadByLua", name, objectPath)
			}
		}
	}
}

// fieldsReadIn returns the names of the fields that Lua source reads. A name in a string does not count, because the router copies fields
// by name whether or not anything uses them. Assignments, calls, and the fields of self and math do not count either.
func fieldsReadIn(source string) map[string]bool {
	names := map[string]bool{}
	ignored := `"(?:\\.|[^"\\\n])*"|'(?:\\.|[^'\\\n])*'|\.\.|\b(?:self|math)\.\w+|\.\w+(?:\(| = )`
	for _, match := range regexp.MustCompile(ignored+`|\.(\w+)`).FindAllStringSubmatch(source, -1) {
		if match[1] != "" {
			names[match[1]] = true
		}
	}
	return names
}

func TestFieldsReadIn(t *testing.T) {
	got := fieldsReadIn(`x.set = any.a.b == self.own.c; f("y.quoted", y[1].d ..text, math.min, y.call())`)
	if want := []string{"a", "b", "c", "d"}; !slices.Equal(slices.Sorted(maps.Keys(got)), want) {
		t.Errorf("got %v, want %q", got, want)
	}
}

// collectFieldNames adds the keys of every JSON object in value to found, under the object's path. It skips the contents of "exact"
// and "prefix", whose keys are URL paths and not field names.
func collectFieldNames(found map[string]map[string]bool, objectPath string, value any) {
	switch value := value.(type) {
	case []any:
		for _, element := range value {
			collectFieldNames(found, objectPath, element)
		}
	case map[string]any:
		if found[objectPath] == nil {
			found[objectPath] = map[string]bool{}
		}
		for name, inner := range value {
			found[objectPath][name] = true
			if name != "exact" && name != "prefix" {
				collectFieldNames(found, objectPath+" "+name, inner)
			}
		}
	}
}

// luaModules returns the source of each module in lua/headgate without its comments, by a name such as "route/router".
func luaModules(t *testing.T) map[string]string {
	t.Helper()
	modules := map[string]string{}
	root := os.DirFS("../../lua/headgate")
	err := fs.WalkDir(root, ".", func(path string, entry fs.DirEntry, err error) error {
		name, isLua := strings.CutSuffix(path, ".lua")
		if err != nil || !isLua {
			return err
		}
		text, err := fs.ReadFile(root, path)
		modules[name] = search.StripLuaComments(string(text))
		return err
	})
	if err != nil {
		t.Fatal(err)
	}
	return modules
}
