package all

import (
	"bytes"
	"flag"
	"fmt"
	"os"
	"path"
	"path/filepath"
	"reflect"
	"strings"
	"testing"

	"headgate/gateway/filter"
)

var update = flag.Bool("update", false, "rewrite order.lua")

const luaFolder = "../../../lua/headgate/filter/"

// TestLuaHasTheSameList checks that order.lua matches Kinds, and that each Lua module exists. With -update, it regenerates the file.
func TestLuaHasTheSameList(t *testing.T) {
	want := `-- Code generated from gateway/filter/all by go generate. DO NOT EDIT.
--- The filters, in the order in which each of their hooks is called. docs/internals/pdk.md
-- describes the fields.
return {
`
	for _, kind := range Kinds() {
		if kind.Module == "" {
			continue
		}
		want += fmt.Sprintf("    { name = %q, module = %q", kind.Name(), kind.Module)
		want += filter.Either(kind.Access != filter.Open, ", check = true", "") + filter.Either(kind.Skippable, ", skippable = true", "")
		if kind.Ignored != nil {
			want += ",\n        ignored = { \"" + strings.Join(kind.Ignored, `", "`) + `" }`
		}
		want += " },\n"
		if _, err := os.Stat(luaFolder + strings.ReplaceAll(kind.Module, ".", "/") + ".lua"); err != nil {
			t.Error(err)
		}
	}
	want += "}\n"
	if *update {
		if err := os.WriteFile(luaFolder+"order.lua", []byte(want), 0o644); err != nil {
			t.Fatal(err)
		}
	}
	if got, err := os.ReadFile(luaFolder + "order.lua"); err != nil || string(got) != want {
		t.Errorf("order.lua is not current; run go generate ./gateway/filter/all (%v)", err)
	}
}

// Each filter must have a unique name, a Lua folder that is named like its Go package, and the standard tests.
func TestEachKindFollowsTheConventions(t *testing.T) {
	seen := map[string]bool{}
	for _, kind := range Kinds() {
		folder := path.Base(reflect.TypeOf(kind.Zero).PkgPath())
		if seen[kind.Name()] || kind.Module != "" && !strings.HasPrefix(kind.Module, folder+".") {
			t.Errorf("%s: the name is taken, or module %s is not in a folder %s", kind.Name(), kind.Module, folder)
		}
		seen[kind.Name()] = true
		tests, _ := os.ReadFile(filepath.Join("..", folder, folder+"_test.go"))
		if kind.Module != "" && !bytes.Contains(tests, []byte("filtertest.Pushes(")) ||
			kind.Annotations != nil && !bytes.Contains(tests, []byte("filtertest.Hostile(")) {
			t.Errorf("%s_test.go must call filtertest.Pushes, and filtertest.Hostile for its annotations", folder)
		}
	}
}

// An annotation with Guards makes its paths fail closed if its value is invalid. For filters, Guards is derived from Kind.Access.
func TestWhichAnnotationsFailClosed(t *testing.T) {
	guards := map[string]bool{}
	for _, a := range Annotations() {
		guards[a.Name] = a.Guards
	}
	for name, want := range map[string]bool{
		"auth-type": true, "auth-realm": true, "auth-url": true, "auth-snippet": true, "auth-cache-duration": true, "auth-tls-secret": true,
		"auth-tls-match-cn":      true,
		"allowlist-source-range": true, "auth-signin": false, "satisfy": false, "limit-rps": false, "enable-modsecurity": false,
		"permanent-redirect": false,
	} {
		if guards[name] != want {
			t.Errorf("%s guards: %t, want %t", name, guards[name], want)
		}
	}
}

// A request must pass the access checks of all of its policies. If a check did not implement Merger,
// a route's policy would replace the same check of its Gateway's policy.
func TestChecksOfPoliciesAddUp(t *testing.T) {
	for _, kind := range Kinds() {
		if _, merges := kind.Zero.(filter.Merger); kind.Policy.Name != "" && kind.Access != filter.Open && !merges {
			t.Errorf("the block %s is a check, and its filter has no method Behind", kind.Policy.Name)
		}
		if kind.Policy.Name == "" || kind.Access == filter.Open {
			continue
		}
		// The proxy splits the list by who has attached each policy (Gateway, route, …), and would drop any other field.
		if !filter.IsPolicyCheck(kind.Zero) || string(filter.Encode(kind.Zero)) != `{"list":[]}` {
			t.Errorf("the block %s is a check, so its filter must push only a field List whose entries embed filter.Origin", kind.Policy.Name)
		}
	}
}
