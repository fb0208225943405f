package symptoms

import (
	"slices"
	"testing"

	"headgate/gateway/failure"
	"headgate/internal/health"
	"headgate/sync/telemetry/traffic"
)

// Any client can exceed a rate limit, so the resulting 503s must not make `headgate doctor` fail. They must not hide a real fault either.
func TestRejectionsThatTheRouteAsksForAreOnlyAWarning(t *testing.T) {
	const requests = 100
	failed := func(reason failure.Reason, count uint64) []failure.Summary {
		return shopFailures(reason, "web", count, requests)
	}
	for name, c := range map[string]struct {
		serverErrors float64
		failures     []failure.Summary
		want         health.Severity
		wantRemedy   string
	}{
		"a rate limit":       {60, failed("rate-limited", 60), health.Warning, "headgate explain https://shop.test/"},
		"a connection limit": {60, failed("connection-limited", 60), health.Warning, "headgate explain https://shop.test/"},
		"a fixed 503":        {100, failed("fixed-response", 100), health.Warning, "headgate explain https://shop.test/"},
		"maintenance":        {100, failed("maintenance", 100), health.Warning, "headgate explain https://shop.test/"},
		"a rate limit, and a few dead pods": {
			62, slices.Concat(failed("rate-limited", 60), failed("connection-refused", 2)), health.Warning, "headgate explain https://shop.test/",
		},
		"a rate limit, and many dead pods": {
			80, slices.Concat(failed("rate-limited", 60), failed("connection-refused", 20)), health.Critical, "headgate backends shop/web/80",
		},
	} {
		route := traffic.RouteFigures{RouteKey: traffic.RouteOf(c.failures[0])}
		route.Requests, route.ErrorShare = requests, c.serverErrors/requests
		list := FailingRoutes(traffic.Traffic{Failing: []traffic.RouteFigures{route}, Failures: c.failures}, nil)
		if len(list) != 1 || list[0].Severity != c.want || list[0].Remedy != c.wantRemedy {
			t.Errorf("%s: got %+v, want one %s condition with the remedy %q", name, list, c.want, c.wantRemedy)
		}
	}
}
