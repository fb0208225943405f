package reconcile

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"headgate/gateway/luastate"
	"headgate/gateway/model"
	"headgate/gateway/nginxconf"
	"headgate/gateway/plan"
	"headgate/sync/nginx/nginxproc"
)

// profileSearch finds out which profiles made `nginx -t` fail. A profile is a route's combination of buffer, protocol and backend TLS
// settings. Each profile becomes part of nginx.conf, so one tenant's invalid setting would block the reloads of all tenants.
//
// The search bisects the profiles, which takes several runs of nginx -t per faulty profile. It runs in the background, so that
// endpoint updates continue. Until it ends, nginx.conf gets no untested profile, and virtual hosts that need one keep their previous
// version.
//
// The search belongs to the Loop, which keeps nginx in line with the Kubernetes objects. Loop.applied describes what nginx runs now.
type profileSearch struct {
	generation string        // ID of the rejected nginx.conf
	reasons    []plan.Reason // why the reload was needed
	confErr    *nginxproc.ConfError
	done       chan searchResult // buffered, so that the search never blocks
	cancel     context.CancelFunc
}

// searchResult is the outcome of a search. If it names no faulty profile or TLS server, `nginx -t` has failed for another reason.
type searchResult struct {
	faultyProfiles []faultyProfile
	validProfiles  []model.Profile
	// A "TLS server" is a server block of nginx.conf for a hostname with its own TLS settings. The search tests the new ones too.
	faultyTLSServers []faultyServer
	validTLSServers  []string
	err              error
}

// errSearching means that a reload is postponed until the running search ends.
var errSearching = errors.New("the profiles that nginx does not accept are being looked for")

// proxyRunsKnownConfig reports whether nginx is running, and the loop knows both its stored objects and its nginx.conf. Only then can the
// loop update nginx without a reload.
func (l *Loop) proxyRunsKnownConfig() bool {
	return l.applied.Known && l.applied.Config.Generation != ""
}

// startSearch starts a background search for the cause of confErr. fullConf is the rejected nginx.conf, which has all profiles of the
// desired model m.
func (l *Loop) startSearch(
	ctx context.Context, m *model.Model, reloadPlan plan.Plan, fullConf nginxconf.Config, confErr *nginxproc.ConfError,
) {
	ctx, cancel := context.WithCancel(ctx)
	s := &profileSearch{
		generation: fullConf.Generation, reasons: reloadPlan.Reload, confErr: confErr, done: make(chan searchResult, 1), cancel: cancel,
	}
	suspects, others := l.splitSuspects(fullConf) // the profiles that nginx has never accepted, and the rest
	dictBytes := reloadPlan.StateBytes            // the size of nginx's shared dict for the routes, which is needed to render nginx.conf
	test := l.newProfileTester(ctx, m, dictBytes, fullConf)
	addTLSServerResults := l.newServerSearch(ctx, m, dictBytes, fullConf) // tests the TLS servers, and adds them to a result
	go func() {
		profileResult := searchProfiles(suspects, others, test)
		s.done <- addTLSServerResults(profileResult)
	}()
	l.search = s
	l.log.Warn("nginx does not accept the configuration: hosts that need new profiles wait until those at fault are found",
		"profiles", len(suspects), "err", confErr.Message)
}

// searchDone returns the channel that delivers the result of the running search, or nil if no search is running.
func (l *Loop) searchDone() <-chan searchResult {
	if l.search == nil {
		return nil
	}
	return l.search.done
}

// cancelSearch cancels a search and waits for its end.
func (l *Loop) cancelSearch() {
	if l.search == nil {
		return
	}
	l.search.cancel()
	<-l.search.done
	l.search = nil
}

// finishSearch records the result of a search, and requests a new build.
func (l *Loop) finishSearch(result searchResult) {
	s := l.search
	l.search = nil
	s.cancel()
	err := l.rejectFaulty(result, s.confErr)
	// rejectFaulty returns errRebuild if the search has found the cause. Otherwise, record the reload as failed.
	if foundCause := errors.Is(err, errRebuild); !foundCause {
		l.recordRejectedConfig(s.generation, s.reasons, err)
	}
	for _, p := range result.validProfiles {
		l.validButNotLoaded[nginxconf.ProfileName(p)] = true
	}
	for _, id := range result.validTLSServers {
		l.validButNotLoaded[id] = true
	}
	l.debounce.requestPass(time.Now())
}

// searchSynchronously runs a search that blocks the loop. It is used if nginx is not running, so that no updates are held up.
func (l *Loop) searchSynchronously(
	ctx context.Context, m *model.Model, dictBytes int64, fullConf nginxconf.Config, confErr *nginxproc.ConfError,
) error {
	suspects, others := l.splitSuspects(fullConf)
	test := l.newProfileTester(ctx, m, dictBytes, fullConf)
	addTLSServerResults := l.newServerSearch(ctx, m, dictBytes, fullConf)
	profileResult := searchProfiles(suspects, others, func(profiles []model.Profile) error {
		l.heartbeats.Add(1) // shows the watchdog that the loop is not stuck
		return test(profiles)
	})
	result := addTLSServerResults(profileResult)
	return l.rejectFaulty(result, confErr)
}

// rejectFaulty tells the builder of the model to leave out the faulty profiles and TLS servers. It never returns nil, because the reload
// has failed in any case. If the search has found the cause, it returns errRebuild, which asks for a new build of the model. Otherwise, it
// returns the error to report.
func (l *Loop) rejectFaulty(result searchResult, confErr *nginxproc.ConfError) error {
	for _, faulty := range result.faultyProfiles {
		l.rejectProfile(nginxconf.ProfileName(faulty.profile), faulty.reason)
	}
	for _, faulty := range result.faultyTLSServers {
		l.rejectProfile(faulty.id, faulty.reason) // The builder takes the ID of a TLS server like the name of a profile.
	}
	switch {
	case result.err != nil:
		return result.err
	case len(result.faultyProfiles)+len(result.faultyTLSServers) == 0:
		return confErr
	}
	return errRebuild
}

func (l *Loop) rejectProfile(name, why string) {
	l.log.Warn("profile rejected: nginx does not accept it", "profile", name, "err", why)
	l.rejectedProfiles[name] = true
	l.cfg.Builder.RejectProfile(name, why)
}

// splitSuspects splits the profiles of fullConf. A profile is a suspect unless nginx already runs it or a search has found it valid.
func (l *Loop) splitSuspects(fullConf nginxconf.Config) (suspects, others []model.Profile) {
	for _, p := range fullConf.ProfileList {
		name := nginxconf.ProfileName(p)
		// Profiles maps a name to a hash of the profile's text in nginx.conf. If that text has changed, the profile is a suspect again.
		hash, known := l.applied.Config.Profiles[name]
		isRunning := known && hash == fullConf.Profiles[name]
		if isRunning || l.validButNotLoaded[name] {
			others = append(others, p)
		} else {
			suspects = append(suspects, p)
		}
	}
	return suspects, others
}

// newProfileTester returns a function that runs nginx -t with a subset of the profiles. That function may run on another goroutine.
func (l *Loop) newProfileTester(
	ctx context.Context, m *model.Model, dictBytes int64, fullConf nginxconf.Config,
) func([]model.Profile) error {
	// A model without hosts needs no profiles, so nginx.conf gets exactly the profiles in layout.KeepProfiles. The model still supplies
	// the settings that profiles refer to: Identities (TLS settings for backends) and FastCGI.
	withoutHosts := &model.Model{Settings: m.Settings, Listeners: m.Listeners, Identities: fullConf.Identities, FastCGI: fullConf.FastCGI}
	layout := l.layout(nil) // the options for rendering nginx.conf, without profiles so far
	proxy := l.cfg.Proxy
	return func(profiles []model.Profile) error {
		layout.KeepProfiles = profiles
		c, err := renderFor(withoutHosts, dictBytes, layout)
		if err != nil {
			return err
		}
		return proxy.Test(ctx, confOf(c))
	}
}

type faultyProfile struct {
	profile model.Profile
	reason  string
}

// searchProfiles finds the faulty profiles in up to three steps:
//  1. It tests a configuration without profiles. If nginx rejects even that, no profile is the cause, and the search fails.
//  2. It bisects the suspects, the profiles that nginx has never accepted.
//  3. If no suspect is faulty, it bisects the others, because a profile that nginx once accepted may have become invalid.
func searchProfiles(suspects, others []model.Profile, test func([]model.Profile) error) searchResult {
	if err := test(nil); err != nil {
		return searchResult{err: fmt.Errorf("the configuration without any profile: %w", err)}
	}
	faulty, err := bisectProfiles(suspects, test)
	switch {
	case err != nil:
		return searchResult{faultyProfiles: faulty, err: err}
	case len(faulty) == 0:
		faulty, err = bisectProfiles(others, test)
		return searchResult{faultyProfiles: faulty, err: err}
	}
	isFaulty := func(p model.Profile) bool {
		return slices.ContainsFunc(faulty, func(c faultyProfile) bool { return c.profile == p })
	}
	return searchResult{faultyProfiles: faulty, validProfiles: slices.DeleteFunc(slices.Clone(suspects), isFaulty)}
}

// bisectProfiles returns the profiles that nginx rejects individually.
func bisectProfiles(profiles []model.Profile, test func([]model.Profile) error) (found []faultyProfile, err error) {
	err = bisect(profiles, test, func(p model.Profile, why string) { found = append(found, faultyProfile{profile: p, reason: why}) })
	return found, err
}

// bisect calls onFaulty for each part that fails the test on its own. An error other than *nginxproc.ConfError aborts the search.
func bisect[T any](parts []T, test func([]T) error, onFaulty func(part T, why string)) error {
	if len(parts) == 0 {
		return nil
	}
	var confErr *nginxproc.ConfError
	if err := test(parts); !errors.As(err, &confErr) {
		return err // nil if all these parts are valid
	}
	if len(parts) == 1 {
		onFaulty(parts[0], strings.TrimSpace(confErr.Message))
		return nil
	}
	half := len(parts) / 2
	if err := bisect(parts[:half], test, onFaulty); err != nil {
		return err
	}
	return bisect(parts[half:], test, onFaulty)
}

// withoutTenantReasons removes the reload reasons that a tenant's objects cause: new profiles, and new TLS settings for backends or
// hostnames. A reload for one of the remaining reasons need not wait for a search.
func withoutTenantReasons(reasons []plan.Reason) []plan.Reason {
	return slices.DeleteFunc(slices.Clone(reasons), func(r plan.Reason) bool {
		return r == plan.NewProfile || r == plan.NewIdentity || r == plan.HostTLS
	})
}

// reloadDuringSearch reloads nginx with only the profiles that are known to be valid: the running profiles, and new profiles that an
// earlier search has validated. So a steady stream of faulty profiles cannot delay valid profiles forever.
func (l *Loop) reloadDuringSearch(ctx context.Context, m *model.Model, reloadPlan plan.Plan, fullConf nginxconf.Config) error {
	// nginx.conf is rendered without hosts, so that they cannot bring in untested profiles. The Keep fields of the layout say what the file
	// contains instead: everything that the running nginx.conf has, and the optional features that the new one needs.
	running := l.applied.Config
	layout := l.layout(slices.Clone(running.ProfileList))
	layout.KeepIdentities = slices.Concat(running.Identities, fullConf.Identities)
	layout.KeepFastCGI = slices.Concat(running.FastCGI, fullConf.FastCGI)
	layout.KeepLogPhase = running.LogPhase || m.NeedsLogPhase()
	layout.KeepLimited = running.Limited || fullConf.Limited // the locations for concurrency limits
	layout.KeepPassthrough = running.Passthrough || fullConf.Passthrough
	// Add the new profiles that have been validated.
	for _, profile := range fullConf.ProfileList {
		if l.validButNotLoaded[nginxconf.ProfileName(profile)] && l.isProfileMissing(m, profile) {
			layout.KeepProfiles = append(layout.KeepProfiles, profile)
		}
	}
	// Apply the same rule to the TLS settings of hostnames: take new client CAs and ciphers only if nginx is known to accept them.
	hostTLS := l.hostTLSDuringSearch(m.HostTLS)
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
	// Back off if this very configuration has failed recently.
	if err := l.failedReload.recentError(config.Generation); err != nil {
		return err
	}
	err = l.loadConfig(ctx, config, m, reloadPlan)
	var confErr *nginxproc.ConfError
	if errors.As(err, &confErr) {
		l.recordRejectedConfig(l.search.generation, l.search.reasons, err)
		l.cancelSearch() // even the valid profiles fail, so the error has another cause
	}
	return err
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
func (l *Loop) updateProtectedHosts(m *model.Model) *model.Model {
	if l.search == nil {
		return m
	}
	restrictsAccess := func(r *model.Route) bool {
		// The route fails closed, has an IP allow-list, or has a filter that must not be skipped.
		return r.Unavailable != "" || r.Clients != "" || !model.AllOptional(r.Filters)
	}
	// First treat all hosts as protected. Postpone copies the model, and replaces each profile that nginx.conf lacks with the route's current
	// profile. A route without a usable current profile responds with 503.
	currentModel := l.reloadLimiter.lastServed
	next, _ := plan.Postpone(m, currentModel, func(p model.Profile) bool { return l.isProfileMissing(m, p) })
	// Then undo that for each host that is safe to freeze. It gets its new profiles back, so freezeWaitingHosts will freeze it.
	for i, h := range m.Hosts {
		belongsToGateway := h.Listener != ""
		if !belongsToGateway && !slices.ContainsFunc(h.Routes, restrictsAccess) {
			next.Hosts[i] = h
		}
	}
	return next
}

// freezeWaitingHosts makes nginx keep its current version of each virtual host that needs a profile that nginx.conf does not have yet.
// It also keeps removed objects, such as upstreams and certificates, because a frozen host may still refer to them.
func (l *Loop) freezeWaitingHosts(m *model.Model, desired luastate.State) luastate.State {
	if l.search == nil {
		return desired
	}
	frozen := map[string]bool{} // by the host's key in nginx's shared memory
	for _, h := range m.Hosts {
		if slices.ContainsFunc(h.Routes, func(r *model.Route) bool { return l.isProfileMissing(m, r.Profile) }) {
			frozen[luastate.HostPointer(h)] = true
		}
	}
	if len(frozen) == 0 {
		return desired
	}
	objects := desired.Objects()
	// Find the objects that a frozen host may still need, although the desired state has dropped them. Start with all objects in nginx. Remove
	// those that only refer to others, such as hosts, which leaves upstreams, certificates and settings. Then remove the desired objects.
	droppedObjects := maps.Clone(l.applied.Pointers)
	maps.DeleteFunc(droppedObjects, func(key, _ string) bool { return luastate.IsHostOrSNI(key) })
	for _, o := range objects {
		delete(droppedObjects, o.Key)
	}
	// Mark the frozen hosts and the dropped objects to be kept.
	for i, o := range objects {
		if frozen[o.Key] {
			objects[i] = &luastate.Object{Key: o.Key, Keep: true} // Keep makes nginx leave the object unchanged.
		}
	}
	for key := range droppedObjects {
		objects = append(objects, &luastate.Object{Key: key, Keep: true})
	}
	slices.SortFunc(objects, func(a, b *luastate.Object) int { return strings.Compare(a.Key, b.Key) })
	return luastate.NewState(objects...)
}

// isProfileMissing reports whether the running nginx.conf lacks the profile.
func (l *Loop) isProfileMissing(m *model.Model, p model.Profile) bool {
	if p == m.Settings.DefaultProfile {
		return false
	}
	_, has := l.applied.Config.Profiles[nginxconf.ProfileName(p)]
	return !has
}
