package schema

import (
	"encoding/json"
	"fmt"
	"reflect"
	"regexp"
	"strings"
	"testing"

	"headgate/gateway/annotations"
	"headgate/gateway/edgepolicy"
	"headgate/gateway/filter"
	"headgate/gateway/filter/all"
	"headgate/gateway/snapshot"
	"headgate/internal/units"
)

func TestDurationPatternAgreesWithTheParser(t *testing.T) {
	pattern := regexp.MustCompile(patternsBySyntax()["duration"])
	var check func(text string, depth int)
	check = func(text string, depth int) {
		_, err := units.ParseDuration(text)
		if want := err == nil || text == ""; pattern.MatchString(text) != want {
			t.Errorf("%q: the pattern disagrees with the parser, which says %v", text, err)
		}
		if depth > 0 {
			for _, symbol := range "07.nuµμmshd+- " {
				check(text+string(symbol), depth-1)
			}
		}
	}
	check("", 4)
	check("1h30.5m", 3)
}

func TestNetworkPatternsAgreeWithTheParser(t *testing.T) {
	texts := []string{"", "office", "10.0.0", "10.0.0.0/", "fe80::1%eth0", "10.0.0.1:80", "10.0.0.1, 10.0.0.2"}
	for n := range 300 {
		texts = append(texts, fmt.Sprintf("%d.0.0.1", n), fmt.Sprintf("10.0.0.%d", n))
		for address := range strings.FieldsSeq("10.1.2.3 :: ::1 2001:DB8:: 0001:2:3:4:5:6:7:abcd ::ffff:192.0.2.1") {
			texts = append(texts, address, fmt.Sprintf("%s/%d", address, n))
		}
	}
	for syntax, allowsCountry := range map[string]bool{"network": false, "networkOrCountry": true} {
		pattern := regexp.MustCompile(patternsBySyntax()[syntax])
		if pattern.MatchString("DE") != allowsCountry {
			t.Errorf("%s is wrong about countries", syntax)
		}
		for _, text := range texts {
			if _, err := annotations.ParseNetwork(text); pattern.MatchString(text) != (err == nil) {
				t.Errorf("%s, %q: the pattern disagrees with the parser, which says %v", syntax, text, err)
			}
		}
	}
}

// The error for a bad value reveals which parser reads a field.
func TestSyntaxTagsNameTheParserOfTheirField(t *testing.T) {
	for _, probe := range probesOfObject(fieldsOfSpec()) {
		spec, _ := json.Marshal(probe.value)
		problems := fmt.Sprint(edgepolicy.Read(&snapshot.EdgePolicy{Spec: spec}, all.Kinds()).Problems)
		want := ""
		for syntax, message := range map[string]string{
			"duration": "a time", "network": "an IP address or a network", "networkOrCountry": "an address, a network or a country",
		} {
			if strings.Contains(problems, `"probe" is not `+message) {
				want = syntax
			}
		}
		if probe.syntax != want {
			t.Errorf("%s: the tag is %q, want %q, because of %s", spec, probe.syntax, want, problems)
		}
	}
}

// fieldProbe is a value in which exactly one string is "probe".
type fieldProbe struct {
	value  any
	syntax string
}

func probesOfObject(fields []filter.SpecField) (probes []fieldProbe) {
	for _, f := range fields {
		for _, inner := range probesOfType(f.Type, f.Syntax) {
			object := map[string]any{}
			for _, sibling := range fields {
				if sibling.Required {
					object[sibling.Name] = append(sibling.Enum, "https://a.test")[0]
				}
			}
			object[f.Name] = inner.value
			probes = append(probes, fieldProbe{object, inner.syntax})
		}
	}
	return probes
}

func probesOfType(t reflect.Type, syntax string) (probes []fieldProbe) {
	switch schemaType, t := openAPIType(t); {
	case schemaType == stringType:
		return []fieldProbe{{"probe", syntax}}
	case schemaType == objectType && t.Kind() == reflect.Struct:
		return probesOfObject(filter.SpecFields(t))
	case schemaType == arrayType:
		for _, inner := range probesOfType(t.Elem(), syntax) {
			probes = append(probes, fieldProbe{[]any{inner.value}, inner.syntax})
		}
	}
	return probes
}
