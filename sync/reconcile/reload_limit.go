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
// connections. A namespace causes a reload by using new TLS handshake settings or a new profile. Both are part of nginx.conf.
type reloadLimiter struct {
	plan.ReloadLimiter
	cfg    *Config
	proxy  *proxyState
	search *faultSearch

	lastServed *model.Model        // the model that nginx currently serves
	waiting    []plan.WaitingRoute // the hostnames whose new settings are postponed
	throttled  []string            // namespaces whose reload is postponed
	requesters []string            // namespaces to charge for the upcoming reload; nil if it has another cause
}

// postpone decides whether the planned reload must wait. If so, it returns a model to serve meanwhile, which leaves out the new
// settings. Otherwise it returns nil. A reload waits only if the settings of Ingresses are its only cause.
func (limiter *reloadLimiter) postpone(desired *model.Model, changes plan.Plan, now time.Time) (interim *model.Model, wait time.Duration) {
	limiter.waiting = nil
	limiter.requesters = nil
	limiter.throttled = nil
	reloadsOnlyForTenants := len(changes.Reload) > 0 && len(withoutTenantReasons(changes.Reload)) == 0
	mayPostpone := reloadsOnlyForTenants && limiter.proxy.runsKnownConfig() && !limiter.search.isRunning()
	if !mayPostpone {
		return nil, 0
	}
	isMissingInNginx := func(profile model.Profile) bool { return limiter.proxy.lacksProfile(desired, profile) }
	requesters := plan.NamespacesNeedingReload(desired, isMissingInNginx)
	waitingForTLS := plan.WaitingHandshakes(limiter.proxy.applied.Config.HostTLS, desired.HostTLS)
	for _, w := range waitingForTLS {
		requesters = append(requesters, w.Source.Namespace)
	}
	slices.Sort(requesters)
	requesters = slices.Compact(requesters)
	wait = limiter.delayFor(requesters, now)
	if wait == 0 {
		limiter.requesters = requesters
		return nil, 0
	}
	limiter.throttled = requesters
	interim, waitingForProfile := plan.Postpone(desired, limiter.lastServed, isMissingInNginx)
	interim.HostTLS = limiter.proxy.applied.Config.HostTLS // keep the handshake settings that the running nginx.conf has
	limiter.waiting = slices.Concat(waitingForProfile, waitingForTLS)
	return interim, wait
}

func (limiter *reloadLimiter) delayFor(namespaces []string, now time.Time) time.Duration {
	if len(namespaces) == 0 {
		return 0
	}
	draining, maxDraining := limiter.cfg.Proxy.DrainingGenerations()
	return limiter.Delay(namespaces, draining, maxDraining, now)
}

func (limiter *reloadLimiter) hasWaitEnded(throttled []string) bool {
	return len(throttled) > 0 && limiter.delayFor(throttled, time.Now()) <= 0
}

// chargeReload counts a reload against the namespaces whose new settings or ports have caused it.
func (limiter *reloadLimiter) chargeReload(withNewPorts []string) {
	limiter.Record(slices.Concat(limiter.requesters, withNewPorts), time.Now())
}

func (limiter *reloadLimiter) noteServed(m *model.Model) { limiter.lastServed = m }

func (limiter *reloadLimiter) withWaitingProblems(r *compose.Result, s *snapshot.Snapshot) *compose.Result {
	if len(limiter.waiting) == 0 {
		return r
	}
	var problems []problem.Problem
	for _, w := range limiter.waiting {
		meanwhile := "the path keeps its previous settings"
		if !w.Served { // there is no previous version that could be served
			meanwhile = "the path returns 503"
		}
		problems = append(problems, problem.Problem{
			Object: objectOf(w.Source, s), Reason: problem.SettingsWait, Warning: w.Served,
			Message: fmt.Sprintf(
				"the new settings of host %q need a reload of nginx, but namespace %s has caused many reloads in the last hour: "+
					"the settings take effect with the next reload, in %v at the latest; until then %s",
				w.Host, w.Source.Namespace, plan.MaxReloadDelay, meanwhile),
		})
	}
	return r.WithProblems(problems)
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
