package symptoms

import (
	"slices"

	"headgate/gateway/failure"
	"headgate/internal/health"
	"headgate/sync/telemetry/traffic"
)

// minGiveUpShare is higher than MinErrorShare, because clients also leave slow pages and long polls of a healthy site.
const minGiveUpShare = 0.25

// ShownConditions adds to a host's own conditions those that are only displayed: the failing routes of the whole group, because a standby
// has no traffic, and the routes without answers. Metrics leave both out, so that an alert fires on one host only, and not for a scanner.
func ShownConditions(own health.List, site traffic.Traffic, whyClosed WhyClosed) health.List {
	list := slices.Clone(own)
	for _, c := range FailingRoutes(site, whyClosed) {
		isSame := func(other health.Condition) bool {
			return c.Code == other.Code && c.Subject == other.Subject && c.Remedy == other.Remedy && c.ProblemID == other.ProblemID
		}
		if !slices.ContainsFunc(own, isSame) {
			list = append(list, c)
		}
	}
	return WithUnansweredRoutes(list, site, whyClosed)
}

// WithUnansweredRoutes adds RouteUnanswered for each route that no other condition covers. It reads only Failures and Unanswered of site.
func WithUnansweredRoutes(conditions health.List, site traffic.Traffic, whyClosed WhyClosed) health.List {
	list := slices.Clip(conditions)
	add := func(summary failure.Summary, severity health.Severity) {
		c := withRoute(conditionWithReason(summary, whyClosed), traffic.RouteOf(summary))
		c.Code, c.Severity = health.RouteUnanswered, severity
		isCovered := func(other health.Condition) bool {
			isSameRoute := other.Route == c.Route && other.RouteKind == c.RouteKind && other.Subject == c.Subject
			isOtherService := other.Service != "" && c.Service != "" && other.Service != c.Service
			return isSameRoute && !isOtherService && (other.Severity == health.Critical || other.FailureReason == c.FailureReason)
		}
		if !slices.ContainsFunc(list, isCovered) {
			list = append(list, c)
		}
	}
	for _, summary := range site.Unanswered {
		add(summary, health.Critical)
	}
	for _, summary := range FrequentGiveUps(site.Failures) {
		add(summary, health.Warning)
	}
	return list
}

// FrequentGiveUps lists the routes on which many clients give up. Requests that the proxy has refused count neither way, so the Requests of
// each result leave them out.
func FrequentGiveUps(failures []failure.Summary) (list []failure.Summary) {
	for _, gaveUp := range failures {
		if gaveUp.Reason != failure.ClientGaveUp || gaveUp.Failed < minErrors || gaveUp.Ended || gaveUp.Object == "" {
			continue
		}
		for _, other := range failures {
			isFromPod := other.Reason == failure.ClientGaveUp || other.Reason == failure.Application400 || other.Reason == failure.Application4xx
			if other.Class != failure.Fault && !isFromPod && traffic.RouteOf(other) == traffic.RouteOf(gaveUp) {
				gaveUp.Requests -= min(gaveUp.Requests, other.Failed)
			}
		}
		if gaveUp.Share() >= minGiveUpShare {
			list = append(list, gaveUp)
		}
		if len(list) == maxConditions {
			break
		}
	}
	return list
}

// Trouble is a reason why the requests of a route fail now.
type Trouble struct {
	failure.Summary
	Severity health.Severity
}

// Troubles lists what the pages of routes and Services mark, the most important first. Both arguments must be sorted by failure.Rank.
func Troubles(failures, unanswered []failure.Summary) (list []Trouble) {
	for _, summary := range failures {
		if summary.Class == failure.Fault && summary.Share() >= MinErrorShare && !summary.Ended {
			list = append(list, Trouble{summary, health.Critical})
		}
	}
	for _, summary := range unanswered {
		list = append(list, Trouble{summary, health.Critical})
	}
	for _, summary := range FrequentGiveUps(failures) {
		list = append(list, Trouble{summary, health.Warning})
	}
	return list
}
