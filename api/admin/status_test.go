package admin

import (
	"encoding/json"
	"strings"
	"testing"
)

// Scripts iterate over these fields with jq, which fails on null.
func TestAnEmptyStatusHasEmptyListsInsteadOfNull(t *testing.T) {
	text, err := json.Marshal(Status{}.Normalized())
	if err != nil {
		t.Fatal(err)
	}
	for _, want := range []string{`"certificates":[]`, `"problems":[]`, `"workers":[]`, `"reloads":{}`} {
		if !strings.Contains(string(text), want) {
			t.Errorf("%s is missing in %s", want, text)
		}
	}
}
