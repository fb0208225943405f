package symptoms

import (
	"cmp"
	"maps"
	"slices"
	"time"

	"headgate/gateway/model"
	"headgate/gateway/snapshot"
	"headgate/internal/health"
	"headgate/internal/shell"
)

// UnreadyGracePeriod gives the pods of a new or recreated workload time to start.
const UnreadyGracePeriod = 30 * time.Second

// UnreadyServices finds the served Services that have pods, but no ready one. It needs no requests, so it also covers a quiet site.
// The zero value is ready to use. It is not safe for concurrent use.
type UnreadyServices struct {
	since map[snapshot.Key]time.Time
}

// Observe takes the result of each new build.
func (u *UnreadyServices) Observe(now time.Time, m *model.Model, objects *snapshot.Snapshot) {
	withoutPeers := map[snapshot.Key]bool{}
	for upstream := range m.Upstreams.All() {
		if len(upstream.Peers) == 0 && !upstream.ID.IsURL() {
			withoutPeers[snapshot.Key{Namespace: upstream.ID.Namespace(), Name: upstream.ID.ServiceName()}] = true
		}
	}
	before, began := u.since, now
	if isFirstBuild := before == nil; isFirstBuild { // The outage may be older than the daemon, and a restart must not hide it.
		began = now.Add(-UnreadyGracePeriod)
	}
	u.since = map[snapshot.Key]time.Time{}
	if len(withoutPeers) == 0 {
		return
	}
	for slice := range objects.EndpointSlices.All() {
		switch service := slice.Service; {
		case !withoutPeers[service]:
		case slices.ContainsFunc(slice.Endpoints, func(e snapshot.Endpoint) bool { return e.Ready }):
			// The peers are missing for another reason, such as a wrong port.
			delete(withoutPeers, service)
			delete(u.since, service)
		// A Service whose pods are all terminating is being scaled to zero.
		case slices.ContainsFunc(slice.Endpoints, func(e snapshot.Endpoint) bool { return !e.Terminating }):
			u.since[service] = cmp.Or(before[service], began)
		}
	}
}

// Conditions has one entry for each Service whose grace period is over, up to a limit.
func (u *UnreadyServices) Conditions(now time.Time) (list health.List) {
	for _, key := range slices.SortedFunc(maps.Keys(u.since), snapshot.Key.Compare) {
		if now.Sub(u.since[key]) < UnreadyGracePeriod {
			continue
		}
		service := key.String()
		condition := health.New(health.PodsNotReady, "the Service %s has pods, but none is ready; check their readiness probes and logs", service)
		condition.Service = service
		if list = append(list, condition.About(service).WithRemedy("headgate backends "+shell.Quote(service))); len(list) == maxConditions {
			break
		}
	}
	return list
}
