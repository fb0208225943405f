package errorpages

import (
	"testing"

	"headgate/gateway/filter"
	"headgate/test/kit/filtertest"
)

// TestPushedJSON checks the JSON that the proxy receives for the filter, which replaces error responses with pages from a Service.
func TestPushedJSON(t *testing.T) {
	f := Filter{Statuses: "404", Upstream: "shop/web/80", IsFallbackBackend: true}
	// "standby" is the JSON name of IsFallbackBackend: the Service with the pages also serves the route while the route's backend has no
	// endpoints. "missing" would be true if the route's backend did not exist, and "guarded" if the Service with the pages had access control.
	filtertest.ExpectPushedJSON(t, filter.Encode(f),
		`{"statuses":"404","upstream":"shop/web/80","standby":true,"missing":false,"guarded":false}`)
}

// filtertest.Hostile passes injection attempts to each annotation's parser. The parser may accept only values that match the annotation's
// regular expression in grammars.
func TestHostileValues(t *testing.T) {
	grammars := map[string]string{
		"custom-http-errors":             `([45]\d\d|[\s\pZ,])+`, // 4xx and 5xx statuses, separated by commas or any Unicode spaces
		"default-backend":                `[a-z0-9.-]+`,
		"disable-proxy-intercept-errors": filtertest.Boolean,
	}
	for _, a := range Kind().Annotations {
		filtertest.Hostile(t, a.Name, a.Example, grammars[a.Name], a.Parse)
	}
}
