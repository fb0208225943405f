package reconcile

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"strings"
	"sync/atomic"

	"headgate/gateway/model"
	"headgate/gateway/nginxconf"
	"headgate/gateway/plan"
	"headgate/sync/nginx/nginxproc"
)

// faultSearch finds out which profiles made `nginx -t` fail. A profile is a route's combination of buffer, protocol and backend TLS
// settings. Each profile becomes part of nginx.conf, so one tenant's invalid setting would block the reloads of all tenants.
//
// The search bisects the profiles, which takes several runs of nginx -t per faulty profile. It runs in the background, so that
// endpoint updates continue. Until it ends, nginx.conf gets no untested profile, and virtual hosts that need one keep their previous
// version.
type faultSearch struct {
	cfg        *Config
	proxy      *proxyState
	log        *slog.Logger
	heartbeats *atomic.Uint64

	running *runningSearch // At most one search runs, and its goroutine touches none of these fields.
	// The keys are names of profiles and IDs of TLS servers.
	rejected  map[string]bool
	validated map[string]bool // found valid, and waiting for the next reload
}

// rejection is an nginx.conf that has failed `nginx -t`, with the inputs from which variants of it can be rendered.
type rejection struct {
	conf   nginxconf.Config
	err    *nginxproc.ConfError
	model  *model.Model
	plan   plan.Plan
	layout nginxconf.Layout // without kept profiles
}

type runningSearch struct {
	rejection
	done   chan searchResult // buffered, so that the search never blocks
	cancel context.CancelFunc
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
var errSearching = errors.New("headgate is still looking for the settings that nginx rejects")

func (f *faultSearch) isRunning() bool { return f.running != nil }

func (f *faultSearch) start(ctx context.Context, r rejection) {
	ctx, cancel := context.WithCancel(ctx)
	done := make(chan searchResult, 1)
	suspects, others := f.splitSuspects(r.conf)
	test := f.newProfileTester(ctx, r)
	addTLSServerResults := f.newServerSearch(ctx, r)
	go func() { done <- addTLSServerResults(searchProfiles(suspects, others, test)) }()
	f.running = &runningSearch{rejection: r, done: done, cancel: cancel}
	f.log.Warn("nginx does not accept the configuration: hosts that need new profiles wait until those at fault are found",
		"profiles", len(suspects), "err", r.err.Message)
}

// done delivers the result of the running search, which must be passed to finish.
func (f *faultSearch) done() <-chan searchResult {
	if !f.isRunning() {
		return nil
	}
	return f.running.done
}

// cancel waits for the end of a running search, and discards its result.
func (f *faultSearch) cancel() {
	if f.isRunning() {
		f.running.cancel()
		<-f.running.done
		f.running = nil
	}
}

// finish ends the running search. The error is errRebuild if it has found the cause of the rejection.
func (f *faultSearch) finish(result searchResult) (rejection, error) {
	r := f.running.rejection
	f.running.cancel()
	f.running = nil
	for _, p := range result.validProfiles {
		f.validated[nginxconf.ProfileName(p)] = true
	}
	for _, id := range result.validTLSServers {
		f.validated[id] = true
	}
	return r, f.rejectFaulty(result, r.err)
}

// runSynchronously searches on the loop's goroutine. The error is errRebuild if it has found the cause of the rejection.
func (f *faultSearch) runSynchronously(ctx context.Context, r rejection) error {
	suspects, others := f.splitSuspects(r.conf)
	test := f.newProfileTester(ctx, r)
	addTLSServerResults := f.newServerSearch(ctx, r)
	result := searchProfiles(suspects, others, func(profiles []model.Profile) error {
		f.heartbeats.Add(1)
		return test(profiles)
	})
	return f.rejectFaulty(addTLSServerResults(result), r.err)
}

func (f *faultSearch) hasValidated(p model.Profile) bool {
	return f.validated[nginxconf.ProfileName(p)]
}

func (f *faultSearch) forgetValidated() { clear(f.validated) }

func (f *faultSearch) withoutRejected(profiles []model.Profile) []model.Profile {
	return slices.DeleteFunc(slices.Clone(profiles), func(p model.Profile) bool { return f.rejected[nginxconf.ProfileName(p)] })
}

// rejectFaulty tells the builder of the model to leave out the faulty profiles and TLS servers. It never returns nil, because the reload
// has failed in any case. If the search has found the cause, it returns errRebuild, which asks for a new build of the model. Otherwise, it
// returns the error to report.
func (f *faultSearch) rejectFaulty(result searchResult, confErr *nginxproc.ConfError) error {
	for _, faulty := range result.faultyProfiles {
		f.rejectProfile(nginxconf.ProfileName(faulty.profile), faulty.reason)
	}
	for _, faulty := range result.faultyTLSServers {
		f.rejectProfile(faulty.id, faulty.reason) // The builder takes the ID of a TLS server like the name of a profile.
	}
	switch {
	case result.err != nil:
		return result.err
	case len(result.faultyProfiles)+len(result.faultyTLSServers) == 0:
		return confErr
	}
	return errRebuild
}

func (f *faultSearch) rejectProfile(name, why string) {
	f.log.Warn("profile rejected: nginx does not accept it", "profile", name, "err", why)
	f.rejected[name] = true
	f.cfg.Builder.RejectProfile(name, why)
}

func (f *faultSearch) splitSuspects(fullConf nginxconf.Config) (suspects, others []model.Profile) {
	for _, p := range fullConf.ProfileList {
		name := nginxconf.ProfileName(p)
		// Profiles maps a name to a hash of the profile's text in nginx.conf. If that text has changed, the profile is a suspect again.
		hash, known := f.proxy.applied.Config.Profiles[name]
		isRunning := known && hash == fullConf.Profiles[name]
		if isRunning || f.validated[name] {
			others = append(others, p)
		} else {
			suspects = append(suspects, p)
		}
	}
	return suspects, others
}

// The returned function may run on another goroutine.
func (f *faultSearch) newProfileTester(ctx context.Context, r rejection) func([]model.Profile) error {
	// A model without hosts needs no profiles, so nginx.conf gets exactly the profiles in layout.KeepProfiles.
	withoutHosts := &model.Model{
		Settings: r.model.Settings, Listeners: r.model.Listeners, Identities: r.conf.Identities, FastCGI: r.conf.FastCGI,
	}
	proxy := f.cfg.Proxy
	return func(profiles []model.Profile) error {
		r.layout.KeepProfiles = profiles
		c, err := renderFor(withoutHosts, r.plan.StateBytes, r.layout)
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

// If no suspect is faulty, searchProfiles bisects the others, because a profile that nginx once accepted may have become invalid.
func searchProfiles(suspects, others []model.Profile, test func([]model.Profile) error) searchResult {
	if err := test(nil); err != nil {
		return searchResult{err: fmt.Errorf("test the configuration without the settings of routes: %w", err)}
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
