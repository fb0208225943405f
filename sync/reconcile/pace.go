package reconcile

import (
	"fmt"
	"slices"
	"time"

	"headgate/gateway/compose"
	"headgate/gateway/model"
	"headgate/gateway/plan"
	"headgate/gateway/problem"
	"headgate/gateway/snapshot"
)

// reloadLimiter limits how often one namespace may cause a reload of nginx, because frequent reloads end other tenants' long-lived
// connections. A namespace causes a reload by using new TLS handshake settings or a new profile (a combination of buffer, protocol and
// backend TLS settings), because these are part of nginx.conf.
type pace struct {
	plan.Pace
	last    *model.Model   // the model that nginx currently serves
	waiting []plan.Waiting // the hostnames whose new settings are postponed
	paced   []string       // namespaces whose reload is postponed
	asking  []string       // namespaces to charge for the upcoming reload; nil if it has another cause
}

// postponeReload decides whether the planned reload must wait. If so, it returns a model to serve meanwhile, which leaves out the new
// settings. Otherwise it returns nil. A reload waits only if the settings of Ingresses are its only cause.
func (l *Loop) postpone(m *model.Model, p plan.Plan) *model.Model {
	l.pace.waiting = nil
	l.pace.asking = nil
	l.pace.paced = nil
	if len(p.Reload) == 0 || len(withoutNew(p.Reload)) > 0 || !l.configured() || l.search != nil {
		return nil
	}
	lacks := func(profile model.Profile) bool { return l.lacks(m, profile) }
	asking := plan.Asking(m, lacks)
	handshakes := plan.WaitingHandshakes(l.applied.Config.HostTLS, m.HostTLS)
	for _, w := range handshakes {
		asking = append(asking, w.Source.Namespace)
	}
	slices.Sort(asking)
	asking = slices.Compact(asking)
	now := time.Now()
	draining, most := l.cfg.Proxy.DrainingLoads()
	wait := l.pace.Wait(asking, draining, most, now)
	if len(asking) == 0 || wait == 0 {
		l.pace.asking = asking
		return nil
	}
	l.retry.soon(now, wait)
	l.pace.paced = asking
	next, waiting := plan.Postpone(m, l.pace.last, lacks)
	next.HostTLS = l.applied.Config.HostTLS
	l.pace.waiting = slices.Concat(waiting, handshakes)
	return next
}

// withWaitingProblems adds a problem for each hostname whose new settings wait for a reload.
func (p *pace) withWaiting(r *compose.Result, s *snapshot.Snapshot) *compose.Result {
	if len(p.waiting) == 0 {
		return r
	}
	var problems []problem.Problem
	for _, w := range p.waiting {
		meanwhile := "the path keeps its previous settings"
		if !w.Served {
			meanwhile = "the path returns 503"
		}
		problems = append(problems, problem.Problem{
			Object: objectOf(w.Source, s), Reason: problem.SettingsWait, Warning: w.Served,
			Message: fmt.Sprintf("the new settings of host %q need a reload of nginx, and namespace %s has caused many within the last hour: they come into force "+
				"with the next reload, in %v at the latest; until then %s", w.Host, w.Source.Namespace, plan.Turn, meanwhile),
		})
	}
	return r.With(problems)
}

func objectOf(source model.Source, s *snapshot.Snapshot) problem.Object {
	o := problem.Object{Kind: source.Kind, Namespace: source.Namespace, Name: source.Name}
	if kind, known := snapshot.KindNamed(source.Kind); known {
		if found := kind.Find(s, snapshot.Key{Namespace: source.Namespace, Name: source.Name}); found != nil {
			return problem.ObjectOf(source.Kind, found.Metadata())
		}
	}
	return o
}
