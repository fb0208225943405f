package errorpages

import (
	"testing"

	"headgate/gateway/filter"
	"headgate/test/kit/filtertest"
)

// TestPushedJSON checks the JSON that the proxy receives for the filter, which replaces error responses with pages from a
// Service. With "standby", that Service also serves the route while its backend has no endpoints. "missing" would mean that the route's
// backend does not exist, and "guarded" that the Service has access control.
func TestPushedJSON(t *testing.T) {
	f := Filter{Statuses: "404", Upstream: "shop/web/80", IsFallbackBackend: true}
	filtertest.ExpectPushedJSON(t, filter.Encode(f),
		`{"statuses":"404","upstream":"shop/web/80","standby":true,"missing":false,"guarded":false}`)
}

// Each annotation's parser gets injection attempts, and may accept only values that match the annotation's regular expression.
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
