// Package symptoms detects health conditions that only show over time: routes that keep failing, a sudden loss of routes or endpoints,
// slow computations of the routes, and many retries. These conditions are only reported. They never mark the host as degraded or cause a
// failover, because any other host may have the same symptom.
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
	MinErrorShare = 0.05
	minErrors     = 5
)

// maxConditions bounds the work of FailingRoutes during an outage of a large site. Once its list is this long, it adds only routes with 5xx
// responses.
const maxConditions = 50

// WhyClosed returns why the gateway itself rejects the requests of a route, or "" if it does not. problemID is empty if no single problem
// of an object accounts for that.
type WhyClosed func(traffic.RouteKey) (why, problemID string)

// FailingRoutes returns a health condition for each route with many 5xx responses, or with many other faults, such as aborted responses.
// It reads only Failing, Failures and Streaks of t.
func FailingRoutes(t traffic.Traffic, whyClosed WhyClosed) (list health.List) {
	reported := map[traffic.RouteKey]bool{}
	for _, route := range t.Failing {
		hasRoute := route.Service != "" // Errors that belong to no route, such as 505, are ignored, because any client can cause them.
		errorCount := math.Round(route.ErrorShare * float64(route.Requests))
		if !hasRoute || !exceedsThresholds(errorCount, route.ErrorShare) || hasRecovered(route.RouteKey, t.Failures) {
			continue
		}
		reported[route.RouteKey] = true
		list = append(list, withRoute(conditionForServerErrors(route, errorCount, t.Failures, whyClosed), route.RouteKey))
	}
	// Add the routes whose faults do not show in the status code, such as a 200 response that is aborted halfway, and the quiet routes.
	for _, summary := range slices.Concat(t.Failures, t.Streaks) {
		isFrequentFault := summary.Class == failure.Fault && exceedsThresholds(float64(summary.Failed), summary.Share())
		hasRoute := summary.Object != ""
		if !isFrequentFault || !hasRoute || summary.Ended {
			continue
		}
		if !reported[traffic.RouteOf(summary)] && len(list) < maxConditions {
			reported[traffic.RouteOf(summary)] = true
			list = append(list, withRoute(conditionWithReason(summary, whyClosed), traffic.RouteOf(summary)))
		}
	}
	return list
}

// hasRecovered reports whether all server errors in a route's figures belong to an outage that has ended.
func hasRecovered(route traffic.RouteKey, failures []failure.Summary) (recovered bool) {
	for _, summary := range failures {
		if traffic.RouteOf(summary) == route && summary.Failed > 0 && failure.Describe(summary.Reason).CanBeServerError() {
			if !summary.Ended || summary.Class != failure.Fault {
				return false
			}
			recovered = true
		}
	}
	return recovered
}

func withRoute(condition health.Condition, route traffic.RouteKey) health.Condition {
	condition.Route, condition.RouteKind = route.Object, route.Kind
	return condition
}

func exceedsThresholds(errorCount, errorShare float64) bool {
	return errorCount >= minErrors && errorShare >= MinErrorShare
}

// Some 5xx responses are refusals that the route's configuration asks for, such as the 503 of a rate limit. Any client can cause those, so
// the condition is only a warning unless the route also has too many faults, which are errors that show something broken.
func conditionForServerErrors(
	route traffic.RouteFigures, errorCount float64, failures []failure.Summary, whyClosed WhyClosed,
) health.Condition {
	var refusals, faults []failure.Summary // Both lists keep the order of failures, so the most frequent reason comes first.
	var refusalCount, faultCount float64
	for _, summary := range failures {
		if traffic.RouteOf(summary) != route.RouteKey || summary.Failed == 0 || !failure.Describe(summary.Reason).CanBeServerError() {
			continue
		}
		if summary.Class != failure.Fault {
			refusals = append(refusals, summary)
			refusalCount += float64(summary.Failed)
		} else {
			faults = append(faults, summary)
			faultCount += float64(summary.Failed)
		}
	}
	// An error whose reason was not recorded is in errorCount but not in failures. Treat every error that is not a known refusal as a fault.
	faultCount = max(faultCount, errorCount-refusalCount)
	switch {
	case len(refusals) > 0 && !exceedsThresholds(faultCount, faultCount/float64(route.Requests)):
		condition := conditionWithReason(refusals[0], whyClosed)
		condition.Severity = health.Warning
		return condition
	case len(faults) > 0:
		return conditionWithReason(faults[0], whyClosed)
	default:
		return conditionWithoutReason(route, whyClosed).About(route.Host)
	}
}

func conditionWithReason(summary failure.Summary, whyClosed WhyClosed) health.Condition {
	cause := summary.Explanation + ". " + summary.Advice
	target := summary.Kind + " " + summary.Object
	host := strings.Replace(cmp.Or(summary.Host, "example.com"), "*", "www", 1)
	remedy := "headgate explain " + shell.Quote("https://"+host+"/")
	var closedReason, problemID, service, port string
	if summary.Reason == failure.RouteClosed {
		closedReason, problemID = whyClosed(traffic.RouteOf(summary))
		cause = cmp.Or(closedReason, cause)
		remedy = "headgate routes " + shell.Quote(host)
	} else if summary.Service != "" && failure.Describe(summary.Reason).AboutBackend {
		service, port = summary.Backend(), summary.Port
		target = "the Service " + service
		remedy = "headgate backends " + shell.Quote(upstreamPrefix(summary))
	}
	condition := health.New(health.RouteFailing, "%.0f%% of the requests for %s to %s fail (%s): %s",
		100*summary.Share(), cmp.Or(summary.Host, "any host"), target, summary.Reason, cause).WithRemedy(remedy).About(summary.Host)
	condition.FailureReason, condition.ProblemID = string(summary.Reason), problemID
	condition.Service, condition.ServicePort = service, port
	return condition
}

func conditionWithoutReason(route traffic.RouteFigures, whyClosed WhyClosed) health.Condition {
	requests := fmt.Sprintf("%.0f%% of the requests for %s", 100*route.ErrorShare, cmp.Or(route.Host, "any host"))
	if closedReason, problemID := whyClosed(route.RouteKey); closedReason != "" {
		condition := health.New(health.RouteFailing, "%s to %s %s end with a status of 500 or above, and %s",
			requests, route.Kind, route.Object, closedReason)
		condition.ProblemID = problemID
		return condition.WithRemedy("headgate routes")
	}
	namespace, _, _ := strings.Cut(route.Object, "/")
	namespace, service := model.Source{Namespace: namespace, Service: route.Service}.ServiceName()
	return health.New(health.RouteFailing, "%s to the Service %s/%s end with a status of 500 or above", requests, namespace, service).
		WithRemedy("headgate backends " + shell.Quote(namespace+"/"+service+"/"+route.Port))
}
