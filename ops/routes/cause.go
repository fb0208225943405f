package routes

import (
	"slices"
	"strings"

	"headgate/api/admin"
	"headgate/gateway/failure"
	"headgate/gateway/filter/canary"
	"headgate/gateway/model"
	"headgate/gateway/problem"
	"headgate/internal/health"
	"headgate/ops/symptoms"
	"headgate/sync/assemble"
	"headgate/sync/telemetry/traffic"
)

// WithFailures returns a table that also knows why requests fail. Both lists must be sorted by failure.Rank.
func (t Table) WithFailures(failures, unanswered []failure.Summary) Table {
	t.failures = failures
	t.faults = map[traffic.RouteKey]symptoms.Trouble{}
	for _, trouble := range slices.Backward(symptoms.Troubles(failures, unanswered)) {
		// Paths share their statistics, so only the model knows which of them is closed.
		if trouble.Reason != failure.RouteClosed {
			t.faults[traffic.RouteOf(trouble.Summary)] = trouble
		}
	}
	return t
}

func trafficKey(host *model.Host, source model.Source) traffic.RouteKey {
	return traffic.ParseLabel(string(traffic.AppendLabel(nil, host.Name, source)))
}

func (t Table) faultOf(host *model.Host, route *model.Route) failure.Reason {
	if len(t.faults) == 0 { // A search of a healthy site then allocates no keys.
		return ""
	}
	return t.faults[trafficKey(host, route.Source)].Reason
}

func (t Table) judge(hit Hit, cause string, severity health.Severity) health.Verdict {
	evidence := health.Evidence{Otherwise: "no recent success"}
	evidence.Report(severity, cause)
	isAnswering := func(route *model.Route) bool { return t.IsAnswering(hit.host.Name, route.Source) }
	if t.IsAnswering != nil && hit.shadow == nil && slices.ContainsFunc(hit.variants, isAnswering) {
		evidence.Success = "answers"
	}
	return health.Judge(evidence)
}

// servesExpiredCertificate is false if the host has a better certificate than the one that its object names.
func (t Table) servesExpiredCertificate(host *model.Host) bool {
	return slices.ContainsFunc(t.Model.Certificates, func(c *model.Certificate) bool {
		return c.ID == host.Certificate && c.NotAfter.Before(t.Now)
	})
}

// worstCause prefers what makes requests fail to the problems, which may be harmless.
func (t Table) worstCause(hit Hit, problems []admin.Problem) (string, health.Severity) {
	for _, route := range hit.variants {
		if p, found := ClosingProblem(t.Problems, route); found {
			return p.Reason, p.Severity()
		}
		reason := t.faultOf(hit.host, route)
		if route.Unavailable != "" {
			reason = failure.RouteClosed
		} else if t.unavailableReason(route) != "" {
			if at := slices.IndexFunc(problems, func(p admin.Problem) bool { return p.Field == "spec.externalName" && !p.Warning }); at >= 0 {
				return problems[at].Reason, problems[at].Severity()
			}
			reason = failure.NoEndpoints
		}
		if reason == failure.ClientGaveUp {
			return string(reason), t.faults[trafficKey(hit.host, route.Source)].Severity
		}
		if reason != "" {
			return string(reason), health.Critical
		}
	}
	if len(problems) == 0 {
		return "", ""
	}
	isExpiry := func(p admin.Problem) bool { return p.Reason == string(problem.CertificateExpired) }
	if slices.ContainsFunc(problems, isExpiry) && t.servesExpiredCertificate(hit.host) { // The object works, but clients fail.
		return string(problem.CertificateExpired), health.Critical
	}
	worst := problems[max(0, slices.IndexFunc(problems, func(p admin.Problem) bool { return !p.Warning }))]
	return worst.Reason, worst.Severity()
}

// ClosingProblem returns the problem of the route's object that makes the route unavailable. If problems with different reasons could each
// be the one, it finds none, since a guess would hide a fault behind an unrelated one.
func ClosingProblem(sorted []problem.Problem, route *model.Route) (_ admin.Problem, found bool) {
	if route.Unavailable == "" {
		return admin.Problem{}, false
	}
	object := problem.Object{Kind: route.Source.Kind, Namespace: route.Source.Namespace, Name: route.Source.Name}
	serviceNamespace, service := route.Source.ServiceName()
	start, _ := slices.BinarySearchFunc(sorted, problem.Problem{Object: object}, problem.Compare)
	var suspects []admin.Problem
	for _, p := range sorted[start:] {
		if p.Object.Kind != object.Kind || p.Object.Namespace != object.Namespace || p.Object.Name != object.Name {
			break
		}
		described := assemble.Problem(p)
		failsRequests := p.Effect == problem.NoBackend || p.Effect == problem.Refused
		lacksBackend := p.Missing.Kind == "Service" && strings.HasPrefix(p.Field, "spec.") && service != ""
		switch {
		case p.Warning || !failsRequests || concernsOtherPath(described, route):
		case !lacksBackend:
			suspects = append(suspects, described)
		case p.Missing.Key.Namespace == serviceNamespace && p.Missing.Key.Name == service:
			return described, true
		}
	}
	if len(suspects) == 0 || slices.ContainsFunc(suspects, func(p admin.Problem) bool { return p.Reason != suspects[0].Reason }) {
		return admin.Problem{}, false
	}
	return suspects[0], true
}

// CanFail reports whether the routes allow that a request which is counted under key fails for a reason. That needs a route with the key. A
// reason that concerns the pods also needs a route that leads to them, and no-endpoints needs an empty Service.
func (t Table) CanFail(key traffic.RouteKey, reason failure.Reason) bool {
	needsPods := failure.Describe(reason).AboutBackend
	return slices.ContainsFunc(t.routesOf(key), func(route *model.Route) bool {
		return !needsPods || !route.RespondsItself() && (reason != failure.NoEndpoints || t.leadsToEmptyService(route, key))
	})
}

// The requests of a canary are counted under a key of their own, so key decides which of the route's Services matter.
func (t Table) leadsToEmptyService(route *model.Route, key traffic.RouteKey) bool {
	host := &model.Host{Name: model.HostName(key.Host)}
	for _, c := range canaries(route) {
		if trafficKey(host, c.Source()) == key {
			return t.countEndpoints(c.Upstream) == 0
		}
	}
	return slices.ContainsFunc(route.Backends, func(b model.Backend) bool { return b.Weight > 0 && t.countEndpoints(b.Upstream) == 0 })
}

// routesOf returns the routes whose requests are counted under key.
func (t Table) routesOf(key traffic.RouteKey) (routes []*model.Route) {
	for _, host := range t.Model.Hosts {
		if string(host.Name) != key.Host {
			continue
		}
		for _, route := range slices.Concat(host.Routes, []*model.Route{host.Rest}) {
			isCanaryKey := func(c canary.Canary) bool { return trafficKey(host, c.Source()) == key }
			if route != nil && (trafficKey(host, route.Source) == key || slices.ContainsFunc(canaries(route), isCanaryKey)) {
				routes = append(routes, route)
			}
		}
	}
	return routes
}
