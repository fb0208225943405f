package headers

import (
	"slices"
	"testing"

	"headgate/gateway/filter"
	"headgate/test/kit/filtertest"
)

// This test and the next one check the JSON that the proxy receives for each filter. A filter has two lists of changes:
//   - The field Set holds {name, value} pairs from annotations.
//   - The field Edits holds {action, name, value} triples from Gateway API. The action in this test is the constant Set.
//
// In the JSON, "summary" lists the edits without their values, and "id" is the hash of the edits.
func TestPushedRequest(t *testing.T) {
	f := Request{Set: [][2]string{{"A", "b"}}, Connection: "close", Edits: NewEdits([]Edit{{Set, "Token", "very secret"}})}
	filtertest.ExpectPushedJSON(t, filter.Encode(f),
		`{"edits":[["set","Token","very secret"]],"summary":"set Token","id":"2da3c70928ac0524f76aee76000ead19","set":[["A",`+
			`"b"]],"connection":"close"}`)
}

func TestPushedResponse(t *testing.T) {
	f := Response{Set: [][2]string{{"A", "b"}}, Edits: NewEdits([]Edit{{Set, "Token", "very secret"}})}
	filtertest.ExpectPushedJSON(t, filter.Encode(f),
		`{"edits":[["set","Token","very secret"]],"summary":"set Token","id":"2da3c70928ac0524f76aee76000ead19","set":[["A","b"]]}`)
}

// One rule can expand to 1,024 routes, one for each pair of a match and a backend. To save memory, they must share their edits.
func TestRoutesShareTheirEdits(t *testing.T) {
	edits := NewEdits([]Edit{{Set, "A", "b"}})
	// Merge each filter with the earlier filters of its route, of which there are none. The result must still use the same array.
	request := Request{Edits: edits}.MergeAfter(nil).(Request)
	response := Response{Edits: edits}.MergeAfter(nil).(Response)
	if &request.List[0] != &edits.List[0] || &response.List[0] != &edits.List[0] {
		t.Error("edits are copied, although no others come before them")
	}
	// A filter that implements Resolver is computed again for each route.
	if _, resolves := filter.Filter(response).(filter.Resolver); resolves {
		t.Error("each route gets a copy of the filter")
	}
}

// filtertest.Hostile feeds injection attempts, built around the annotation's example value, to each annotation's parser. The parser may
// accept only values that match the annotation's regular expression in grammars.
func TestHostileValues(t *testing.T) {
	grammars := map[string]string{
		"custom-headers":          filtertest.Ref,  // name or namespace/name
		"x-forwarded-prefix":      filtertest.Word, // visible ASCII characters
		"connection-proxy-header": `(?i)close|keep-alive|upgrade`,
	}
	for _, a := range slices.Concat(requestAnnotations(), responseAnnotations()) {
		filtertest.Hostile(t, a.Name, a.Example, grammars[a.Name], a.Parse)
	}
}
