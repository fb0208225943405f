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
type search struct {
	generation string        // ID of the rejected nginx.conf
	reasons    []plan.Reason // why the reload was needed
	refused    *nginxproc.ConfError
	done       chan findings // buffered, so that the search never blocks
	cancel     context.CancelFunc
}

// searchResult is the outcome of a search. If it has no faulty profile or server, the error has another cause.
type findings struct {
	culprits []culprit
	cleared  []model.Profile
	// The search also tests new TLS servers, the server blocks for hostnames with their own TLS settings.
	servers        []serverCulprit
	clearedServers []string
	err            error
}

// errSearching means that a reload is postponed until the running search ends.
var errSearching = errors.New("the profiles that nginx does not accept are being looked for")

// proxyRunsKnownConfig reports whether nginx is running a known nginx.conf, so that it can be updated without a reload.
func (l *Loop) configured() bool { return l.applied.Known && l.applied.Config.Generation != "" }

// startSearch starts a background search for the cause of confErr. fullConf is the rejected nginx.conf.
func (l *Loop) searchFor(ctx context.Context, m *model.Model, p plan.Plan, full nginxconf.Config, refused *nginxproc.ConfError) {
	ctx, cancel := context.WithCancel(ctx)
	s := &search{generation: full.Generation, reasons: p.Reload, refused: refused, done: make(chan findings, 1), cancel: cancel}
	suspects, others := l.suspects(full)
	try := l.trial(ctx, m, p.StateBytes, full)
	withServers := l.serverSearch(ctx, m, p.StateBytes, full)
	go func() { s.done <- withServers(find(suspects, others, try)) }()
	l.search = s
	l.log.Warn("nginx does not accept the configuration: hosts that need new profiles wait until those at fault are found",
		"profiles", len(suspects), "err", refused.Message)
}

// searchDone returns the channel that delivers the result of the running search, or nil if no search is running.
func (l *Loop) searched() <-chan findings {
	if l.search == nil {
		return nil
	}
	return l.search.done
}

// endSearch cancels a search and waits for its end.
func (l *Loop) endSearch() {
	if l.search == nil {
		return
	}
	l.search.cancel()
	<-l.search.done
	l.search = nil
}

// finishSearch records the result of a search, and requests a new build.
func (l *Loop) conclude(f findings) {
	s := l.search
	l.search = nil
	s.cancel()
	if err := l.rejectAll(f, s.refused); !errors.Is(err, errRebuild) {
		l.giveUp(s.generation, s.reasons, err)
	}
	for _, p := range f.cleared {
		l.cleared[nginxconf.ProfileName(p)] = true
	}
	for _, id := range f.clearedServers {
		l.cleared[id] = true
	}
	l.debounce.change(time.Now())
}

// searchSynchronously runs a search that blocks the loop. It is used if no nginx is running that would need updates meanwhile.
func (l *Loop) reject(ctx context.Context, m *model.Model, size int64, full nginxconf.Config, refused *nginxproc.ConfError) error {
	suspects, others := l.suspects(full)
	try := l.trial(ctx, m, size, full)
	withServers := l.serverSearch(ctx, m, size, full)
	return l.rejectAll(withServers(find(suspects, others, func(profiles []model.Profile) error {
		l.beats.Add(1)
		return try(profiles)
	})), refused)
}

// rejectFaulty tells the builder to leave out the faulty profiles and servers. It returns errRebuild if there are any, and otherwise
// the error of the search or the original confErr.
func (l *Loop) rejectAll(f findings, refused *nginxproc.ConfError) error {
	for _, c := range f.culprits {
		l.rejectProfile(nginxconf.ProfileName(c.profile), c.why)
	}
	for _, c := range f.servers {
		l.rejectProfile(c.id, c.why)
	}
	switch {
	case f.err != nil:
		return f.err
	case len(f.culprits)+len(f.servers) == 0:
		return refused
	}
	return errRebuild
}

func (l *Loop) rejectProfile(name, why string) {
	l.log.Warn("profile rejected: nginx does not accept it", "profile", name, "err", why)
	l.rejected[name] = true
	l.cfg.Builder.RejectProfile(name, why)
}

// splitSuspects splits the profiles of fullConf. A profile is a suspect unless nginx already runs it or a search has found it valid.
func (l *Loop) suspects(full nginxconf.Config) (suspects, others []model.Profile) {
	for _, p := range full.ProfileList {
		name := nginxconf.ProfileName(p)
		if hash, known := l.applied.Config.Profiles[name]; l.cleared[name] || known && hash == full.Profiles[name] {
			others = append(others, p)
		} else {
			suspects = append(suspects, p)
		}
	}
	return suspects, others
}

// newProfileTester returns a function that runs nginx -t with a subset of the profiles. That function may run on another goroutine.
func (l *Loop) trial(ctx context.Context, m *model.Model, size int64, full nginxconf.Config) func([]model.Profile) error {
	bare := &model.Model{Settings: m.Settings, Listeners: m.Listeners, Identities: full.Identities, FastCGI: full.FastCGI}
	layout := l.layout(nil)
	proxy := l.cfg.Proxy
	return func(profiles []model.Profile) error {
		layout.KeepProfiles = profiles
		c, err := renderFor(bare, size, layout)
		if err != nil {
			return err
		}
		return proxy.Test(ctx, confOf(c))
	}
}

type culprit struct {
	profile model.Profile
	why     string
}

// searchProfiles bisects the suspects. If none of them is faulty, it also bisects the other profiles.
// It fails if nginx rejects even a configuration without profiles.
func find(suspects, others []model.Profile, try func([]model.Profile) error) findings {
	if err := try(nil); err != nil {
		return findings{err: fmt.Errorf("the configuration without any profile: %w", err)}
	}
	found, err := culprits(suspects, try)
	switch {
	case err != nil:
		return findings{culprits: found, err: err}
	case len(found) == 0:
		found, err = culprits(others, try)
		return findings{culprits: found, err: err}
	}
	isCulprit := func(p model.Profile) bool {
		return slices.ContainsFunc(found, func(c culprit) bool { return c.profile == p })
	}
	return findings{culprits: found, cleared: slices.DeleteFunc(slices.Clone(suspects), isCulprit)}
}

// bisectProfiles returns the profiles that nginx rejects individually.
func culprits(profiles []model.Profile, try func([]model.Profile) error) (found []culprit, err error) {
	err = bisect(profiles, try, func(p model.Profile, why string) { found = append(found, culprit{p, why}) })
	return found, err
}

// bisect calls onFaulty for each part that fails the test on its own. An error other than *nginxproc.ConfError aborts the search.
func bisect[T any](parts []T, try func([]T) error, found func(part T, why string)) error {
	if len(parts) == 0 {
		return nil
	}
	var refused *nginxproc.ConfError
	if err := try(parts); !errors.As(err, &refused) {
		return err
	}
	if len(parts) == 1 {
		found(parts[0], strings.TrimSpace(refused.Message))
		return nil
	}
	half := len(parts) / 2
	if err := bisect(parts[:half], try, found); err != nil {
		return err
	}
	return bisect(parts[half:], try, found)
}

// withoutTenantReasons removes the reload reasons that come from new profiles or TLS settings. The remaining reasons need not wait for
// a search.
func withoutNew(reasons []plan.Reason) []plan.Reason {
	return slices.DeleteFunc(slices.Clone(reasons), func(r plan.Reason) bool {
		return r == plan.NewProfile || r == plan.NewIdentity || r == plan.HostTLS
	})
}

// reloadDuringSearch reloads nginx with only the profiles that are known to be valid: the running profiles, and new profiles that an
// earlier search has validated. So a steady stream of faulty profiles cannot delay valid profiles forever.
func (l *Loop) reloadDuringSearch(ctx context.Context, m *model.Model, p plan.Plan, full nginxconf.Config) error {
	runs := l.applied.Config
	layout := l.layout(slices.Clone(runs.ProfileList))
	layout.KeepIdentities = slices.Concat(runs.Identities, full.Identities)
	layout.KeepFastCGI = slices.Concat(runs.FastCGI, full.FastCGI)
	layout.KeepLogPhase = runs.LogPhase || m.LogPhase()
	layout.KeepLimited = runs.Limited || full.Limited
	layout.KeepPassthrough = runs.Passthrough || full.Passthrough
	for _, profile := range full.ProfileList {
		if l.cleared[nginxconf.ProfileName(profile)] && l.lacks(m, profile) {
			layout.KeepProfiles = append(layout.KeepProfiles, profile)
		}
	}
	handshakes := l.handshakesDuringSearch(m.HostTLS)
	if len(layout.KeepProfiles) == len(runs.ProfileList) && len(plan.ChangedHandshakes(runs.HostTLS, handshakes)) == 0 {
		p.Reload = withoutNew(p.Reload)
	}
	if len(p.Reload) == 0 {
		return errSearching
	}
	config, err := renderFor(&model.Model{Settings: m.Settings, Listeners: m.Listeners, Gateways: m.Gateways, HostTLS: handshakes}, p.StateBytes, layout)
	if err != nil {
		return err
	}
	if err := l.failed.recentError(config.Generation); err != nil {
		return err
	}
	err = l.load(ctx, config, m, p)
	var refused *nginxproc.ConfError
	if errors.As(err, &refused) {
		l.giveUp(l.search.generation, l.search.reasons, err)
		l.endSearch() // even the valid profiles fail, so the error has another cause
	}
	return err
}

// updateProtectedHosts exempts some virtual hosts from keeping their previous version during a search, because that would be unsafe.
// The previous version of a host with access control may admit more clients, and a Gateway's host may still have a detached route.
// These hosts are updated at once, but without their new profiles.
func (l *Loop) guardDuringSearch(m *model.Model) *model.Model {
	if l.search == nil {
		return m
	}
	refuses := func(r *model.Route) bool {
		return r.Unavailable != "" || r.Clients != "" || !model.AllOptional(r.Filters)
	}
	next, _ := plan.Postpone(m, l.pace.last, func(p model.Profile) bool { return l.lacks(m, p) })
	// Postpone has removed the new profiles from all hosts. Undo that for the unprotected hosts, which freezeWaitingHosts handles.
	for i, h := range m.Hosts {
		if h.Listener == "" && !slices.ContainsFunc(h.Routes, refuses) {
			next.Hosts[i] = h
		}
	}
	return next
}

// freezeWaitingHosts makes nginx keep its current version of each virtual host that needs a profile that nginx.conf does not have yet.
// It also keeps removed objects, such as upstreams and certificates, because a frozen host may still refer to them.
// A "pointer" is the name of an object in nginx's shared memory.
func (l *Loop) hold(m *model.Model, s luastate.State) luastate.State {
	if l.search == nil {
		return s
	}
	held := map[string]bool{}
	for _, h := range m.Hosts {
		if slices.ContainsFunc(h.Routes, func(r *model.Route) bool { return l.lacks(m, r.Profile) }) {
			held[luastate.HostPointer(h)] = true
		}
	}
	if len(held) == 0 {
		return s
	}
	away := maps.Clone(l.applied.Pointers)
	maps.DeleteFunc(away, func(pointer, _ string) bool { return luastate.Referring(pointer) })
	objects := s.Objects()
	for i, o := range objects {
		delete(away, o.Pointer)
		if held[o.Pointer] {
			objects[i] = &luastate.Object{Pointer: o.Pointer, Keep: true}
		}
	}
	for pointer := range away {
		objects = append(objects, &luastate.Object{Pointer: pointer, Keep: true})
	}
	slices.SortFunc(objects, func(a, b *luastate.Object) int { return strings.Compare(a.Pointer, b.Pointer) })
	return luastate.NewState(objects...)
}

// isProfileMissing reports whether the running nginx.conf lacks the profile.
func (l *Loop) lacks(m *model.Model, p model.Profile) bool {
	if p == m.Settings.DefaultProfile {
		return false
	}
	_, has := l.applied.Config.Profiles[nginxconf.ProfileName(p)]
	return !has
}
