package reconcile

import (
	"context"
	"errors"
	"maps"
	"slices"
	"strings"

	"headgate/gateway/luastate"
	"headgate/gateway/model"
	"headgate/gateway/nginxconf"
	"headgate/gateway/plan"
	"headgate/sync/nginx/nginxproc"
)

// reloadDuringSearch reloads nginx with only the profiles that are known to be valid: the running profiles, and new profiles that an
// earlier search has validated. So a steady stream of faulty profiles cannot delay valid profiles forever.
func (l *Loop) reloadDuringSearch(ctx context.Context, m *model.Model, reloadPlan plan.Plan, fullConf nginxconf.Config) error {
	// nginx.conf is rendered without hosts, so that they cannot bring in untested profiles. The Keep fields of the layout say what the file
	// contains instead: everything that the running nginx.conf has, and the optional features that the new one needs.
	running := l.proxy.applied.Config
	layout := l.layoutWithProfiles(slices.Clone(running.ProfileList))
	layout.KeepIdentities = slices.Concat(running.Identities, fullConf.Identities)
	layout.KeepFastCGI = slices.Concat(running.FastCGI, fullConf.FastCGI)
	layout.KeepLogPhase = running.LogPhase || m.NeedsLogPhase()
	layout.KeepLimited = running.Limited || fullConf.Limited
	layout.KeepPassthrough = running.Passthrough || fullConf.Passthrough
	for _, profile := range fullConf.ProfileList {
		if l.search.hasValidated(profile) && l.proxy.lacksProfile(m, profile) {
			layout.KeepProfiles = append(layout.KeepProfiles, profile)
		}
	}
	// Apply the same rule to the TLS settings of hostnames: take new client CAs and ciphers only if nginx is known to accept them.
	hostTLS := l.search.acceptedHostTLS(m.HostTLS)
	addsProfiles := len(layout.KeepProfiles) != len(running.ProfileList)
	// If no validated profile or TLS setting is new, a reload would bring the tenants nothing. Drop their reasons, so that nginx reloads only
	// if the plan has another reason, such as a new listener.
	if !addsProfiles && len(plan.ChangedHandshakes(running.HostTLS, hostTLS)) == 0 {
		reloadPlan.Reload = withoutTenantReasons(reloadPlan.Reload)
	}
	if len(reloadPlan.Reload) == 0 {
		return errSearching
	}
	withoutHosts := &model.Model{Settings: m.Settings, Listeners: m.Listeners, Gateways: m.Gateways, HostTLS: hostTLS}
	config, err := renderFor(withoutHosts, reloadPlan.StateBytes, layout)
	if err != nil {
		return err
	}
	if err := l.failedReload.recentError(config.Generation); err != nil {
		return err
	}
	err = l.loadConfig(ctx, config, m, reloadPlan)
	if _, ok := errors.AsType[*nginxproc.ConfError](err); ok {
		l.recordRejectedConfig(l.search.running.conf.Generation, l.search.running.plan.Reload, err)
		l.search.cancel() // even the valid profiles fail, so the error has another cause
	}
	return err
}

// withoutTenantReasons removes the reload reasons that a tenant's objects cause: new profiles, and new TLS settings for backends or
// hostnames. A reload for one of the remaining reasons need not wait for a search.
func withoutTenantReasons(reasons []plan.Reason) []plan.Reason {
	return slices.DeleteFunc(slices.Clone(reasons), func(r plan.Reason) bool {
		return r == plan.NewProfile || r == plan.NewIdentity || r == plan.HostTLS
	})
}

// updateProtectedHosts keeps a search from delaying changes of access control.
//
// During a search, a virtual host that needs a new profile is normally "frozen": freezeWaitingHosts, which runs after this function, makes
// nginx keep the host's previous version. That is unsafe for two kinds of "protected" hosts:
//
//   - The host has access control. The same edit may have added a login, which the previous version lacks.
//   - The host belongs to a Gateway. The previous version may have a route that the Gateway no longer allows.
//
// In the returned model, these hosts have all their changes except the new profiles. They then need no profile that nginx.conf lacks, so
// freezeWaitingHosts leaves them alone.
func (f *faultSearch) updateProtectedHosts(m, served *model.Model) *model.Model {
	if !f.isRunning() {
		return m
	}
	restrictsAccess := func(r *model.Route) bool {
		// The route fails closed, has an IP allow-list, or has a filter that must not be skipped.
		return r.Unavailable != "" || r.Clients != "" || !model.AllOptional(r.Filters)
	}
	// First treat all hosts as protected. Postpone copies the model, and replaces each profile that nginx.conf lacks with the route's current
	// profile. A route without a usable current profile responds with 503.
	next, _ := plan.Postpone(m, served, func(p model.Profile) bool { return f.proxy.lacksProfile(m, p) })
	// Then undo that for each host that is safe to freeze. It gets its new profiles back, so freezeWaitingHosts will freeze it.
	for i, h := range m.Hosts {
		belongsToGateway := h.Listener != ""
		if !belongsToGateway && !slices.ContainsFunc(h.Routes, restrictsAccess) {
			next.Hosts[i] = h
		}
	}
	return next
}

// freezeWaitingHosts also keeps removed objects, such as upstreams and certificates, because a frozen host may still refer to them.
func (f *faultSearch) freezeWaitingHosts(m *model.Model, desired luastate.State) luastate.State {
	if !f.isRunning() {
		return desired
	}
	frozen := map[string]bool{} // by the host's key in nginx's shared memory
	for _, h := range m.Hosts {
		if slices.ContainsFunc(h.Routes, func(r *model.Route) bool { return f.proxy.lacksProfile(m, r.Profile) }) {
			frozen[luastate.HostPointer(h)] = true
		}
	}
	if len(frozen) == 0 {
		return desired
	}
	objects := desired.Objects()
	// Find the objects that a frozen host may still need, although the desired state has dropped them.
	droppedObjects := maps.Clone(f.proxy.applied.Pointers)
	maps.DeleteFunc(droppedObjects, func(key, _ string) bool { return luastate.IsHostOrSNI(key) })
	for _, o := range objects {
		delete(droppedObjects, o.Key)
	}
	for i, o := range objects {
		if frozen[o.Key] {
			objects[i] = &luastate.Object{Key: o.Key, Keep: true}
		}
	}
	for key := range droppedObjects {
		objects = append(objects, &luastate.Object{Key: key, Keep: true})
	}
	slices.SortFunc(objects, func(a, b *luastate.Object) int { return strings.Compare(a.Key, b.Key) })
	return luastate.NewState(objects...)
}
