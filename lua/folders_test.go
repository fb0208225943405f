package lua

import (
	"os"
	"path"
	"slices"
	"strings"
	"testing"

	"headgate/test/kit/search"
)

func moduleFinder(t *testing.T) func(file) [][]string {
	t.Helper()
	moduleName := search.Compile(t, `"headgate\.([\w.]+)"`)
	return func(f file) (all [][]string) {
		for _, match := range moduleName.FindAll(string(f.content)) {
			all = append(all, strings.Split(match[1], "."))
		}
		return all
	}
}

// The Lua folders form layers. A module may require only modules of its own folder, or of folders that come later in the list `order`.
func TestModulesRequireOnlyLowerLayers(t *testing.T) {
	order := []string{
		"load.lua", "init", "control", "listener", "route", "overload", "filter", "pdk", "upstream", "group",
		"telemetry", "http", "shared", "ffi",
	}
	requiredModules := moduleFinder(t)
	for f := range embeddedFiles {
		folder := strings.Split(f.name, "/")[1]
		layer := slices.Index(order, folder)
		if layer < 0 {
			t.Errorf("%s is in none of %v", f.name, order)
		}
		for _, module := range requiredModules(f) {
			if requiredFolder := module[0]; slices.Index(order, requiredFolder) < layer {
				t.Errorf("%s requires %s, against the order %v", f.name, strings.Join(module, "."), order)
			}
		}
	}
}

// A filter may use only its own folder and the plugin development kit (PDK). It must also have a spec, and be listed in order.lua.
func TestFiltersAreSelfContained(t *testing.T) {
	orderFile, err := files.ReadFile("headgate/filter/order.lua")
	if err != nil {
		t.Fatal(err)
	}
	// Exceptions: these authentication methods of policies reuse the filter that implements the equivalent Ingress annotation.
	mayAlsoRequire := map[string]string{"authenticate/basic": "basicauth", "authenticate/external": "forwardauth"}
	// A filter must not use the internal fields of the request object, or require the modules that implement the PDK.
	pdkInternals := search.Compile(t,
		`\.phase\b`, `\.runner\b`, `"headgate\.pdk\.request"`, `"headgate\.pdk\.services"`, `"headgate\.pdk\.in_flight"`)
	requiredModules := moduleFinder(t)
	for f := range embeddedFiles {
		usedInternals := pdkInternals.FindAll(string(f.content))
		relativePath, inFilters := strings.CutPrefix(f.name, "headgate/filter/")
		filterName, _, hasOwnFolder := strings.Cut(relativePath, "/")
		if !inFilters || !hasOwnFolder {
			continue
		}
		allowedFilters := []string{filterName, mayAlsoRequire[path.Dir(relativePath)]}
		for _, module := range requiredModules(f) {
			isAllowedFilter := module[0] == "filter" && slices.Contains(allowedFilters, module[1])
			if module[0] != "pdk" && !isAllowedFilter {
				t.Errorf("%s requires %s; a filter may require only its own folder and pdk/", f.name, strings.Join(module, "."))
			}
		}
		for _, found := range usedInternals {
			t.Errorf("%s uses %s, which is not part of the PDK", f.name, found[0])
		}
		if _, err := os.Stat(path.Join("spec/filter", filterName+"_spec.lua")); err != nil {
			t.Errorf("the filter %s has no spec: %v", filterName, err)
		}
		if !strings.Contains(string(orderFile), `"`+filterName+".") {
			t.Errorf("order.lua does not list the filter %s", filterName)
		}
	}
}

func TestSpecsAreNotEmbedded(t *testing.T) {
	for f := range embeddedFiles {
		if strings.HasSuffix(f.name, "_spec.lua") {
			t.Errorf("%s would be shipped; move it to lua/spec", f.name)
		}
	}
}

// TestFiltersKeepTheirStateInTheStore guards against a filter that keeps its state in a shared dict, where traffic for any Kubernetes
// namespace can evict it. pdk.store gives each namespace its own share of memory. One team's traffic then cannot evict another team's rate
// limits.
func TestFiltersKeepTheirStateInTheStore(t *testing.T) {
	// These files use a dict only as a cache. Losing one of their entries never lets a request pass a check.
	caches := []string{
		"authenticate/oidc/method.lua", "authenticate/provider.lua", "basicauth/passwords.lua", "cache/handler.lua",
		"forwardauth/auth_url.lua",
	}
	var users []string
	for f := range embeddedFiles {
		if name, isFilter := strings.CutPrefix(f.name, "headgate/filter/"); isFilter && strings.Contains(string(f.content), "ngx.shared") {
			users = append(users, name)
		}
	}
	if !slices.Equal(users, caches) {
		t.Errorf("%q use a shared dict, want exactly %q; other filters use pdk.store", users, caches)
	}
}

// TestBackgroundWorkSurvivesALostTimer guards against code that relies on ngx.timer.at, whose timers nginx may drop.
func TestBackgroundWorkSurvivesALostTimer(t *testing.T) {
	allowed := []string{"headgate/shared/timers.lua", "headgate/init/parts/core.lua"}
	timerUse := search.Compile(t, `timer\.at`)
	for f := range embeddedFiles {
		if len(timerUse.FindAll(search.NormalizeLua(string(f.content)))) > 0 && !slices.Contains(allowed, f.name) {
			t.Errorf("%s uses ngx.timer.at; use later() of shared/timers.lua, or pdk.later in a filter", f.name)
		}
	}
}
