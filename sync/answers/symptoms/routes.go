// Package symptoms detects the conditions that only show over time: routes that keep failing, a sudden loss of routes or endpoints, and
// slow builds. None of them degrades the host or moves an address, because the next host would have the same symptom. The daemon feeds it.
package symptoms

import (
	"cmp"
	"fmt"
	"math"
	"strings"

	"headgate/gateway/model"
	"headgate/gateway/shell"
	"headgate/internal/health"
	"headgate/sync/telemetry/traffic"
)

// A route is failing if it has both this share and this number of errors in the window of the traffic meter.
const (
	minErrorShare = 0.05
	minErrors     = 5
)

// FailingRoutes returns a condition for each route with many responses of status 500 or above. whyClosed says why the gateway itself
// refuses the requests of a route, or returns "".
func FailingRoutes(routes []traffic.RouteFigures, whyClosed func(traffic.RouteKey) string) (list health.List) {
	for _, r := range routes {
		hasRoute := r.Service != "" // any client can cause errors that belong to no route, such as 505
		if hasRoute && r.ErrorShare >= minErrorShare && math.Round(r.ErrorShare*float64(r.Requests)) >= minErrors {
			list = append(list, failingRoute(r, whyClosed(r.RouteKey)).About(r.Host))
		}
	}
	return list
}

func failingRoute(r traffic.RouteFigures, whyClosed string) health.Condition {
	requests := fmt.Sprintf("%.0f%% of the requests for %s", 100*r.ErrorShare, cmp.Or(r.Host, "any host"))
	if whyClosed != "" {
		return health.New(health.RouteFailing, "%s to %s %s end with a status of 500 or above, and %s", requests, r.Kind, r.Object, whyClosed).
			WithRemedy("headgate status")
	}
	namespace, _, _ := strings.Cut(r.Object, "/")
	namespace, service := model.Source{Namespace: namespace, Service: r.Service}.ServiceName()
	return health.New(health.RouteFailing, "%s to the Service %s/%s end with a status of 500 or above", requests, namespace, service).
		WithRemedy("headgate backends " + shell.Word(namespace+"/"+service+"/"+r.Port))
}
