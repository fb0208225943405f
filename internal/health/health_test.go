package health

import (
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"testing"
)

// Every Code constant in catalog_*.go must have exactly one catalog entry (a Kind), with all required fields. Go cannot list constants
// at run time, so the test finds them in the source text.
func TestEachCodeHasOneCompleteKind(t *testing.T) {
	files, err := filepath.Glob("catalog_*.go")
	if err != nil {
		t.Fatal(err)
	}
	declared := 0
	for _, file := range files {
		source, err := os.ReadFile(file)
		if err != nil {
			t.Fatal(err)
		}
		for _, match := range regexp.MustCompile(`Code = "(\w+)"`).FindAllSubmatch(source, -1) {
			declared++
			code := Code(match[1])
			kind := kindOf(code)
			if kind.Code != code {
				t.Errorf("%s is missing from the catalog", code)
			}
			if kind.Severity == "" || kind.Topic == "" {
				t.Errorf("%s lacks a severity or a topic", code)
			}
			if kind.Meaning == "" || kind.Remedy == "" {
				t.Errorf("%s lacks a meaning or a remedy", code)
			}
		}
	}
	if declared != len(Catalog()) {
		t.Errorf("%d codes are declared, but the catalog has %d kinds", declared, len(Catalog()))
	}
}

// The list has one condition about another host ("partner"), 1000 about routes, and one about this host's own fault. The displayed list
// must start with the own fault. It must cut the route conditions to ten, so that the condition about the other host stays visible.
func TestManyConditionsOfOneCodeHideNoOther(t *testing.T) {
	list := List{New(MemberDown, "partner")}
	list.AddEach(RouteFailing, slices.Repeat([]string{"route"}, 1000))
	list.Add(RestartPending, "own fault")
	want := slices.Concat([]string{"own fault"}, slices.Repeat([]string{"route"}, 10), []string{"and 990 more of this kind", "partner"})
	if got := list.Sorted().Abridged().Messages(); !slices.Equal(got, want) {
		t.Errorf("got %q", got)
	}
}
