package plan

import (
	"slices"
	"time"

	"headgate/gateway/filter/inspection"
	"headgate/gateway/model"
)

const (
	// MaxReloadDelay is the longest time that a namespace must wait after it has used up its share of reloads.
	// All postponed changes are then applied in one reload.
	MaxReloadDelay = 10 * time.Minute
	// reloadWindow is how long a reload counts against the namespaces that caused it.
	reloadWindow = time.Hour
)

// ReloadLimiter rate-limits the nginx reloads that namespaces cause by using new profiles (sets of proxy settings).
//
// Each reload leaves a generation of old workers, which drains until its last connection, such as a WebSocket, has closed. The number of
// generations is limited: each takes one slot, and if no slot is free, the oldest connections are cut.
//
// A namespace may reload at once as long as it has caused fewer reloads in the last hour than there are free slots. For example, with
// 8 slots a single namespace can reload 4 times. It then occupies as many slots as are free, and has to wait.
// Without long-lived connections, nothing waits. The zero value is ready to use.
type ReloadLimiter struct{ recentReloads []reloadRecord }

type reloadRecord struct {
	at         time.Time
	namespaces []string
}

// Wait returns how long a reload for these namespaces must wait, given the number of draining generations and their limit. 0 means
// now.
func (l *ReloadLimiter) Wait(namespaces []string, draining, maxDraining int, now time.Time) time.Duration {
	l.recentReloads = slices.DeleteFunc(l.recentReloads, func(c reloadRecord) bool { return now.Sub(c.at) >= reloadWindow })
	// Reload at once if any of the namespaces occupies fewer slots than are free. Each draining generation takes one slot.
	freeSlots := maxDraining - draining
	for _, namespace := range namespaces {
		// Some of the namespace's generations may have finished, so it cannot occupy more slots than are in use.
		occupiedSlots := min(l.countRecentReloads(namespace), draining)
		if occupiedSlots < freeSlots {
			return 0
		}
	}
	// Otherwise, wait until MaxReloadDelay has passed since the last reload.
	if len(l.recentReloads) == 0 {
		return 0
	}
	lastReload := l.recentReloads[len(l.recentReloads)-1].at
	return max(0, lastReload.Add(MaxReloadDelay).Sub(now))
}

func (l *ReloadLimiter) countRecentReloads(namespace string) int {
	n := 0
	for _, c := range l.recentReloads {
		if slices.Contains(c.namespaces, namespace) {
			n++
		}
	}
	return n
}

// Record counts a reload against the namespaces that needed it.
func (l *ReloadLimiter) Record(namespaces []string, now time.Time) {
	if len(namespaces) > 0 {
		l.recentReloads = append(l.recentReloads, reloadRecord{now, namespaces})
	}
}

// NamespacesNeedingReload returns the sorted namespaces whose routes need a profile that the running nginx.conf lacks.
func NamespacesNeedingReload(m *model.Model, isMissing func(model.Profile) bool) []string {
	var namespaces []string
	forEachRouteWithMissingProfile(m, isMissing, func(_, _ int, r *model.Route) { namespaces = append(namespaces, r.Source.Namespace) })
	slices.Sort(namespaces)
	return slices.Compact(namespaces)
}

// WaitingRoute is a route whose settings wait for a reload.
type WaitingRoute struct {
	Source model.Source
	Host   model.HostKey
	// Served is set if the route is served with its previous settings. Otherwise it responds with 503.
	Served bool
}

const waitingMessage = "its new settings wait for a reload of nginx"

// Postpone returns a copy of m that can be served without a reload. A route whose profile is missing from nginx.conf keeps the profile
// that it had in the previous model (before), and gets all its other changes. It responds with 503 if it is new, or if the old profile
// cannot enforce its access control.
func Postpone(m, before *model.Model, isMissing func(model.Profile) bool) (*model.Model, []WaitingRoute) {
	next := *m
	next.Hosts = slices.Clone(m.Hosts)
	next.Profiles = slices.DeleteFunc(slices.Clone(m.Profiles), isMissing)
	var waiting []WaitingRoute
	forEachRouteWithMissingProfile(m, isMissing, func(hostIndex, routeIndex int, r *model.Route) {
		h := next.Hosts[hostIndex]
		// Copy the host before its first change, because m must not be modified.
		if h == m.Hosts[hostIndex] {
			hostCopy := *h
			hostCopy.Routes = slices.Clone(h.Routes)
			h = &hostCopy
			next.Hosts[hostIndex] = h
		}
		previous := previousRoute(before, h.Key(), r)
		changed := *r
		served := previous != nil && !isMissing(previous.Profile) && canUsePreviousProfile(r, previous)
		if served {
			changed.Profile = previous.Profile
			changed.PeerHost = previous.PeerHost // the Host header for the backend only works with its profile
			if previous.Profile.Protocol != r.Profile.Protocol {
				changed.Backends = previous.Backends // the new port may not speak the old protocol
			}
		} else {
			changed.Profile = m.Settings.DefaultProfile
			changed.PeerHost = ""
			changed.Backends = nil
			changed.Unavailable = waitingMessage
		}
		if !changed.Profile.RunsFilters { // this profile cannot run filters
			changed.Filters = nil
		}
		h.Routes[routeIndex] = &changed
		waiting = append(waiting, WaitingRoute{Source: r.Source, Host: h.Key(), Served: served})
	})
	return &next, waiting
}

// canUsePreviousProfile reports whether a route can safely be served with the profile of its previous version.
func canUsePreviousProfile(route, previous *model.Route) bool {
	old, wanted := &previous.Profile, &route.Profile
	runsLuaFilters := old.RunsFilters
	if !runsLuaFilters && !model.AllOptional(route.Filters) {
		return false
	}
	_, usesModSecurity := model.FilterOf[inspection.Filter](route.Filters)
	if usesModSecurity && old.Firewall != wanted.Firewall {
		return false
	}
	if wanted.BodyFilter && !old.BodyFilter { // the filter may remove secrets from the response body
		return false
	}
	// In a supervised profile, Lua controls retries and backend TLS. That only works with a matching profile.
	protocolChanged := old.Protocol != wanted.Protocol
	if old.Supervised || wanted.Supervised {
		return old.Supervised == wanted.Supervised && !protocolChanged
	}
	// After a change of protocol, Postpone keeps the old backends. If the Service has changed too, allow that only within
	// the route's namespace, because a backend in another namespace may have lost its ReferenceGrant.
	if protocolChanged && previous.Source.Service != route.Source.Service {
		namespace, _ := previous.Source.ServiceName()
		return namespace == route.Source.Namespace
	}
	return true
}

// previousRoute returns the route of the previous model for the same path of the same Ingress, or nil if that was not served.
func previousRoute(before *model.Model, host model.HostKey, r *model.Route) *model.Route {
	if before == nil {
		return nil
	}
	for _, h := range before.Hosts {
		if h.Key() != host {
			continue
		}
		for _, old := range h.Routes {
			sameObject := old.Source.Kind == r.Source.Kind && old.Source.Namespace == r.Source.Namespace && old.Source.Name == r.Source.Name
			if !sameObject || old.Unavailable != "" {
				continue
			}
			// Variant.Number is the route's position among the weighted backends of its rule.
			if old.Match.Equal(r.Match) && old.Variant.Number == r.Variant.Number {
				return old
			}
		}
	}
	return nil
}

func forEachRouteWithMissingProfile(m *model.Model, isMissing func(model.Profile) bool, visit func(host, route int, r *model.Route)) {
	last := m.Settings.DefaultProfile // neighbouring routes usually share a profile, so reuse the last result
	missing := false
	for i, h := range m.Hosts {
		for k, r := range h.Routes {
			if r.Profile != last {
				last = r.Profile
				missing = isMissing(r.Profile)
			}
			if missing {
				visit(i, k, r)
			}
		}
	}
}
