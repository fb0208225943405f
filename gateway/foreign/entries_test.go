package foreign

import (
	"encoding/json"
	"fmt"
	"reflect"
	"testing"

	"headgate/gateway/claim"
	"headgate/gateway/edgepolicy"
	"headgate/gateway/snapshot"
	"headgate/test/kit/growth"
)

func entryFor(policy string, targets ...string) edgepolicy.Default {
	entry := edgepolicy.Default{Policy: snapshot.Key{Namespace: "shop", Name: policy}}
	for _, target := range targets {
		entry.Targets = append(entry.Targets, claim.ParseTarget(target))
	}
	return entry
}

func TestEachEntryOfATargetAppliesOnceAndInOrder(t *testing.T) {
	const route = "HTTPRoute/shop/web"
	entries := NewEntries([]edgepolicy.Default{
		entryFor("z", route+"#admin", route+"#api"), entryFor("other", "HTTPRoute/shop/other"), entryFor("a", route), entryFor("m", route+"#api"),
	})
	object := claim.ParseTarget(route).Object
	if got := fmt.Sprint(entries.RefsForObject(object)); got != "[shop/z shop/a shop/m]" {
		t.Errorf("the object has the policies %s", got)
	}
	if got := fmt.Sprint(entries.RefsForSections(object, func(section string) bool { return section == "api" })); got != "[shop/z shop/m]" {
		t.Errorf("the rule api has the policies %s", got)
	}
}

// `headgate diff` gets the daemon's mappings as JSON.
func TestEntriesAreAPlainListInJSON(t *testing.T) {
	sent := Mappings{Entries: NewEntries([]edgepolicy.Default{entryFor("a", "Service/shop/web")})}
	text, err := json.Marshal(sent)
	if err != nil {
		t.Fatal(err)
	}
	var plain struct{ Entries []edgepolicy.Default }
	if err := json.Unmarshal(text, &plain); err != nil || !reflect.DeepEqual(plain.Entries, sent.Entries.All()) {
		t.Errorf("%s is not the list of the entries: %v", text, err)
	}
	var received Mappings
	if err := json.Unmarshal(text, &received); err != nil || !reflect.DeepEqual(received, sent) {
		t.Errorf("%s is read as %+v: %v", text, received, err)
	}
}

func TestAMappingForEachRouteCostsLinearTime(t *testing.T) {
	for _, sharesEntry := range []bool{false, true} {
		growth.ExpectLinear(t, 6400, func(size int) func() {
			list, findings := make([]edgepolicy.Default, size), make([]Finding, size)
			for i := range size {
				owner := i
				if sharesEntry {
					owner = 0
				}
				findings[i] = Finding{
					Target:        claim.ParseTarget(fmt.Sprint("Ingress/shop/app", i)).Object,
					ForeignObject: claim.ParseTarget(fmt.Sprint("KongPlugin/shop/app", owner)).Object,
				}
				list[owner].Targets = append(list[owner].Targets, claim.Target{Object: findings[i].Target})
				list[owner].Replaces = []claim.Replaced{{Object: findings[i].ForeignObject}}
			}
			return func() {
				mapper := Mapper{Mappings: Mappings{Entries: NewEntries(list), ServesForeignObjects: true}, Objects: NewObjects(&snapshot.Snapshot{})}
				for i, f := range findings {
					unresolved, _ := mapper.Replace(findings[i:i+1], TargetAliases{})
					if refs := mapper.Entries.RefsForObject(f.Target); len(unresolved) > 0 || len(refs) != 1 {
						t.Fatalf("%s has the policies %v, and the open findings %v", f.Target, refs, unresolved)
					}
				}
			}
		})
	}
}
