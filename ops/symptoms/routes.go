// Package symptoms detects health conditions that only show over time: routes that keep failing, a sudden loss of routes or endpoints,
// and slow computations of the routes. The daemon supplies the measurements. These conditions are only reported. They never mark the
// host as degraded or cause a failover, because any other host would have the same symptom.
package symptoms

import (
	"cmp"
	"fmt"
	"math"
	"slices"
	"strings"

	"headgate/gateway/failure"
	"headgate/gateway/model"
	"headgate/internal/health"
	"headgate/internal/shell"
	"headgate/sync/telemetry/traffic"
)

// A route counts as failing if its recent errors reach both of these thresholds: a share of its requests, and an absolute number.
const (
	minErrorShare = 0.05
	minErrors     = 5
)

// maxConditions bounds the work during an outage of a large site.
const maxConditions = 50

// FailingRoutes returns a health condition for each route with many 5xx responses, or with many other faults, such as aborted responses.
//
// routes holds the request statistics of each route. failures holds the failed requests by route and reason, and must be sorted by
// failure.Rank. whyClosed says why the gateway itself refuses all requests of a route (the route fails closed), or returns "".
func FailingRoutes(routes []traffic.RouteFigures, failures []failure.Summary, whyClosed func(traffic.RouteKey) string) (list health.List) {
	reported := map[traffic.RouteKey]bool{}
	for _, r := range routes {
		hasRoute := r.Service != "" // any client can cause errors that belong to no route, such as 505
		if !hasRoute || r.ErrorShare < minErrorShare || math.Round(r.ErrorShare*float64(r.Requests)) < minErrors {
			continue
		}
		reported[r.RouteKey] = true
		at := slices.IndexFunc(failures, func(s failure.Summary) bool {
			return traffic.RouteOf(s) == r.RouteKey && s.Failed > 0 && failure.Describe(s.Reason).CanBeServerError()
		})
		if at >= 0 {
			list = append(list, failingWithReason(failures[at], whyClosed))
		} else {
			list = append(list, failingWithoutReason(r, whyClosed(r.RouteKey)).About(r.Host))
		}
	}
	// Add the routes whose faults do not show in the status code, such as a 200 response that is aborted halfway.
	for _, s := range failures {
		isFrequentFault := s.Class == failure.Fault && s.Failed >= minErrors && s.Share() >= minErrorShare
		if isFrequentFault && s.Object != "" && !reported[traffic.RouteOf(s)] && len(list) < maxConditions {
			reported[traffic.RouteOf(s)] = true
			list = append(list, failingWithReason(s, whyClosed))
		}
	}
	return list
}

// conditionWithReason describes a failing route whose cause is known, and suggests the command that shows more details.
func failingWithReason(s failure.Summary, whyClosed func(traffic.RouteKey) string) health.Condition {
	cause := s.Explanation + ". " + s.Advice
	target := s.Kind + " " + s.Object
	remedy := "headgate explain " + shell.Word("https://"+strings.Replace(cmp.Or(s.Host, "example.com"), "*", "www", 1)+"/")
	if s.Reason == failure.RouteClosed {
		cause = cmp.Or(whyClosed(traffic.RouteOf(s)), cause)
		remedy = "headgate status"
	} else if s.Service != "" && failure.Describe(s.Reason).AboutBackend {
		target = "the Service " + s.Backend()
		remedy = "headgate backends " + shell.Word(upstreamPrefix(s))
	}
	return health.New(health.RouteFailing, "%.0f%% of the requests for %s to %s fail (%s): %s",
		100*s.Share(), cmp.Or(s.Host, "any host"), target, s.Reason, cause).WithRemedy(remedy).About(s.Host)
}

// conditionWithoutReason describes a failing route for which only the error rate is known. Hosts that run release 0.4 or older count
// errors but record no reasons.
func failingWithoutReason(r traffic.RouteFigures, whyClosed string) health.Condition {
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
