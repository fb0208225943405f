package protection

import (
	"slices"
	"strings"

	"headgate/gateway/model"
	"headgate/gateway/snapshot"
)

func serviceOf(r *model.Route) snapshot.Key {
	namespace, name := r.Source.ServiceName()
	return snapshot.Key{Namespace: namespace, Name: name}
}

// servicesOf returns the Services that a rule leads to, or would lead to if it were valid. rules begins with its first variant.
func servicesOf(rules []Rule) (services []snapshot.Key) {
	for i := range rules {
		if i > 0 && !rules[i].Variant.ContinuesRule() {
			break
		}
		if rules[i].Source.Service != "" {
			services = append(services, serviceOf(rules[i].Route))
		}
		for service := range strings.FieldsSeq(rules[i].IntendedServices) {
			namespace, name, _ := strings.Cut(service, "/")
			services = append(services, snapshot.Key{Namespace: namespace, Name: name})
		}
	}
	return services
}

// guardedRule is a rule with checks of its own, and the Services behind them.
type guardedRule struct {
	*Rule
	services []snapshot.Key
}

func guardedRulesOf(rules []Rule, baseline Baseline) (guarded []guardedRule) {
	for i := range rules {
		r := &rules[i]
		if r.Checks != "" && r.Checks != baseline.Checks && !r.Withdrawn && !r.Variant.ContinuesRule() {
			guarded = append(guarded, guardedRule{Rule: r, services: servicesOf(rules[i:])})
		}
	}
	return guarded
}

func (g guardedRule) sharesServiceWith(served *Rule) bool {
	return len(served.Backends) > 0 && slices.Contains(g.services, serviceOf(served.Route))
}

// bypassFinder stands in for a search that has reached its limit. It ignores paths, so its answers can be shared between rules.
type bypassFinder struct {
	byService map[snapshot.Key][]*Rule
	answers   map[bypassQuestion]*Rule
	bypasses  func(served, protected *Rule) bool // may depend only on the namespace and the checks of protected
}

type bypassQuestion struct {
	service           snapshot.Key
	namespace, checks string
}

func newBypassFinder(rules []Rule, bypasses func(served, protected *Rule) bool) bypassFinder {
	f := bypassFinder{byService: map[snapshot.Key][]*Rule{}, answers: map[bypassQuestion]*Rule{}, bypasses: bypasses}
	for i := range rules {
		if r := &rules[i]; len(r.Backends) > 0 {
			f.byService[serviceOf(r.Route)] = append(f.byService[serviceOf(r.Route)], r)
		}
	}
	return f
}

// first returns the earliest rule that leads to a Service of the protected rule and bypasses its checks, or nil.
func (f bypassFinder) first(protected guardedRule) (first *Rule) {
	for _, service := range protected.services {
		question := bypassQuestion{service: service, namespace: protected.Source.Namespace, checks: protected.Checks}
		found, known := f.answers[question]
		if !known {
			rules := f.byService[service]
			if at := slices.IndexFunc(rules, func(r *Rule) bool { return f.bypasses(r, protected.Rule) }); at >= 0 {
				found = rules[at]
			}
			f.answers[question] = found
		}
		if found != nil && (first == nil || found.Index < first.Index) {
			first = found
		}
	}
	return first
}
