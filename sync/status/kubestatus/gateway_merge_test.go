package kubestatus

import (
	"encoding/json"
	"strings"
	"testing"

	"k8s.io/apimachinery/pkg/util/validation"

	"headgate/gateway/snapshot"
)

func TestEntriesOfOthersAreKept(t *testing.T) {
	const theirs, ours = `{"controllerName":"b/b","future":1}`, `{"parentRef":{"name":"web"},"controllerName":"a/a","conditions":[]}`
	parents := func(entries string) (s *gatewayStatus) {
		if err := json.Unmarshal([]byte(`{"parents":[`+entries+`]}`), &s); err != nil {
			t.Fatal(err)
		}
		return s
	}
	for name, c := range map[string]struct{ have, patch string }{
		"with unknown fields":      {theirs, `{"parents":[` + theirs + "," + ours + `]}`},
		"between two of ours":      {ours + "," + theirs + "," + ours, `{"parents":[` + ours + "," + theirs + `]}`},
		"in a full list":           {strings.Repeat(theirs+",", maxParents-1) + theirs, "{}"},
		"beside a defaulted entry": {theirs + "," + strings.Replace(ours, `"name"`, `"kind":"Gateway","name"`, 1), "{}"},
	} {
		patch, err := json.Marshal(merger{controllers: []string{"a/a"}}.changes(parents(c.have), parents(ours)))
		if err != nil || string(patch) != c.patch {
			t.Errorf("%s: %s (%v), want %s", name, patch, err, c.patch)
		}
	}
}

func TestEveryGatewayHasAServiceName(t *testing.T) {
	taken := map[string]bool{}
	for _, gateway := range []string{"a-b", "a.b", "1st", strings.Repeat("a", 252), strings.Repeat("a", 253)} {
		name := serviceKey(snapshot.Key{Name: gateway}).Name
		if errs := validation.IsDNS1035Label(name); len(errs) > 0 || taken[name] {
			t.Errorf("%s is taken or invalid: %v", name, errs)
		}
		taken[name] = true
	}
}
