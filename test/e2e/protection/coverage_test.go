package protection_test

import (
	"os"
	"reflect"
	"regexp"
	"slices"
	"strings"
	"testing"

	"headgate/gateway/filter/all"
	"headgate/gateway/filter/authenticate"
)

// featureForKind is for the kinds of filters that have no annotation, HTTPRoute filter or policy block of their own. It maps the name of
// each such kind to the name of the test feature that covers it.
var featureForKind = map[string]string{"delivery": "retry", "canary": "canary"}

// The randomized tests of access control draw their inputs from tables of features. This test fails if the product has a filter, an
// authentication method or an EdgePolicy field that is missing from those tables, so that new features cannot go untested.
func TestRandomTestsCoverEveryFilter(t *testing.T) {
	testedFeatures := allFeatures()
	requireTested := func(what string, found bool) {
		t.Helper()
		if !found {
			t.Errorf("%s is never drawn: add a feature that uses it to site_features_test.go", what)
		}
	}
	hasBlock := func(prefix string) bool {
		return testedFeatures.any(func(f *feature) bool { return strings.HasPrefix(f.block, prefix+":") })
	}
	// An annotation may be tested by a feature, or by an entry of worldFilters, the table for the tests of conflicting routes. Such an entry
	// counts only if it has the function admits, which predicts the requests that pass.
	hasAnnotation := func(name string) bool {
		inFeatures := testedFeatures.any(func(f *feature) bool { return f.annotations[name] != "" })
		inFilters := slices.ContainsFunc(worldFilters, func(f *filter) bool { return f.annotations[name] != "" && f.admits != nil })
		return inFeatures || inFilters
	}
	for _, kind := range all.Kinds() {
		var annotationNames []string
		for _, a := range kind.Annotations {
			annotationNames = append(annotationNames, a.Name)
		}
		ruleType := string(kind.GatewayAPI.Type)
		if annotationNames != nil {
			requireTested("filter "+kind.Name()+" of an Ingress", slices.ContainsFunc(annotationNames, hasAnnotation))
		}
		if ruleType != "" {
			usesRuleFilter := func(f *feature) bool { return strings.HasPrefix(f.ruleFilter, "{type: "+ruleType+",") }
			requireTested("filter "+ruleType, testedFeatures.any(usesRuleFilter))
		}
		if kind.Policy.Name != "" {
			requireTested("block "+kind.Policy.Name, hasBlock(kind.Policy.Name))
		}
		if annotationNames == nil && ruleType == "" && kind.Policy.Name == "" {
			coversKind := func(f *feature) bool { return f.name == featureForKind[kind.Name()] }
			requireTested("filter "+kind.Name()+" (see featureForKind)", testedFeatures.any(coversKind))
		}
	}
	for _, field := range reflect.VisibleFields(reflect.TypeFor[authenticate.Spec]()) {
		method := field.Tag.Get("json")
		requireTested("authentication method "+method, hasBlock("authenticate: [{"+method))
	}

	// EdgePolicy also has fields that are not filters, such as except. The generated reference manual has a heading for every field.
	reference, err := os.ReadFile("../../../docs/reference/edgepolicy.md")
	noError(t, err)
	headings := regexp.MustCompile(`(?m)^## ([a-z]\w*)$`).FindAllStringSubmatch(string(reference), -1)
	if len(headings) == 0 {
		t.Error("the reference of EdgePolicy no longer has a heading for each field")
	}
	for _, heading := range headings {
		field := heading[1]
		hasCircumstance := circumstances["with "+field] != nil
		requireTested("field "+field+" of EdgePolicy", hasBlock(field) || hasCircumstance)
	}
}

// checkCoverage fails if the runs with fixed seeds never exercised an entry of the tables. coverage counts the requests by event,
// such as "password refuses".
func checkCoverage(t *testing.T, coverage tally) {
	t.Helper()
	wanted := []string{"delegate refuses", "arrivals at " + roleAuthServer, "arrivals at " + roleErrorPage}
	wanted = append(wanted, "a route that is wider than its listener refuses", hiddenCheckRefuses, fixedRefusal.name+" refuses")
	for _, f := range where(worldFilters, func(f *filter) bool { return f.admits != nil }) {
		wanted = append(wanted, f.name+" refuses")
	}
	for _, b := range policyBlocks {
		wanted = append(wanted, "policy with "+b.name+" refuses")
	}
	for _, f := range allFeatures() {
		wanted = append(wanted, f.name+" takes part")
		if f.needs != "" {
			wanted = append(wanted, f.name+" refuses on a site")
		}
	}
	for name := range circumstances {
		wanted = append(wanted, "served "+name)
	}
	for _, event := range wanted {
		if coverage[event] == 0 {
			t.Errorf("no request was counted for %q: draw it more often, or choose other seeds", event)
		}
	}
}
