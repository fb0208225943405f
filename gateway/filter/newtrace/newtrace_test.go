package newtrace

import (
	"testing"

	"headgate/gateway/filter"
	"headgate/test/kit/filtertest"
)

// The filter has no settings, so the proxy receives an empty object.
func TestPushedJSON(t *testing.T) {
	f := Filter{}
	filtertest.ExpectPushedJSON(t, filter.Encode(f), `{}`)
}

// Each annotation's parser gets injection attempts, and may accept only values that match the annotation's regular expression.
func TestHostileValues(t *testing.T) {
	grammars := map[string]string{
		"enable-opentelemetry":              filtertest.Boolean,
		"opentelemetry-trust-incoming-span": filtertest.Boolean,
		"opentelemetry-operation-name":      filtertest.Match, // any single line without control characters
	}
	for _, a := range Kind().Annotations {
		filtertest.Hostile(t, a.Name, a.Example, grammars[a.Name], a.Parse)
	}
}
