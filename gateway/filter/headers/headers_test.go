package headers

import (
	"slices"
	"testing"

	"headgate/gateway/filter"
	"headgate/test/filtertest"
)

func TestPushedRequest(t *testing.T) {
	f := Request{Set: [][2]string{{"A", "b"}}, Connection: "close", Edits: NewEdits([]Edit{{Set, "Token", "very secret"}})}
	filtertest.Pushes(t, filter.Encode(f), `{"edits":[["set","Token","very secret"]],"summary":"set Token","id":"2da3c70928ac0524f76aee76000ead19","set":[["A","b"]],"connection":"close"}`)
}

func TestPushedResponse(t *testing.T) {
	f := Response{Set: [][2]string{{"A", "b"}}, Edits: NewEdits([]Edit{{Set, "Token", "very secret"}})}
	filtertest.Pushes(t, filter.Encode(f), `{"edits":[["set","Token","very secret"]],"summary":"set Token","id":"2da3c70928ac0524f76aee76000ead19","set":[["A","b"]]}`)
}

func TestHostileValues(t *testing.T) {
	grammars := map[string]string{
		"custom-headers":          filtertest.Ref,
		"x-forwarded-prefix":      filtertest.Word,
		"connection-proxy-header": `(?i)close|keep-alive|upgrade`,
	}
	for _, a := range slices.Concat(requestFamily(), responseFamily()) {
		filtertest.Hostile(t, a.Name, a.Example, grammars[a.Name], a.Parse)
	}
}
