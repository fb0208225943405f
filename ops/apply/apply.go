// Package apply implements `headgate apply` and its API operations. It validates a change to the stored manifests, and rejects the whole
// change if any part could not be served. Otherwise it stores the change and waits for the proxy. It can also preview a change. A manifest
// is a named and versioned set of Kubernetes objects, or a Lua plugin.
package apply

import (
	"context"
	"fmt"
	"net/http"
	"slices"
	"strings"
	"time"

	"headgate/api"
	"headgate/api/admin"
	"headgate/api/diffreport"
	"headgate/gateway/compose"
	"headgate/gateway/problem"
	"headgate/gateway/snapshot"
	"headgate/gateway/translate/ingress"
	"headgate/sync/source/manifeststore"
	"headgate/sync/source/pluginfile"
)

const servedTimeout = 20 * time.Second

// Result is what a change did, or would do.
type Result struct {
	manifeststore.Version
	// Changed is false if the manifest had that content already.
	Changed bool `json:"changed"`
	DryRun  bool `json:"dryRun,omitempty"`
	// Served is false if the proxy has not confirmed the version in time. The version is stored anyway, and the daemon keeps trying.
	Served bool `json:"served"`
	// Diff is left out if nothing changed.
	Diff *diffreport.Report `json:"diff,omitempty"`
}

func (r Result) Outcome() string {
	return fmt.Sprintf("version=%d changed=%t", r.Version.Version, r.Changed && !r.DryRun)
}

// Config holds the dependencies of a Service.
type Config struct {
	Manifests *manifeststore.Overlay
	Compare   func(context.Context, *snapshot.Snapshot) (diffreport.Report, *compose.Result, error)
	Allowed   func() bool
	Proxy     pluginfile.Loader // tries to load a plugin in nginx before it is stored
}

// Service implements the API operations on manifests.
type Service struct {
	Config
	// Changes run one at a time, and so do previews. They have separate locks, so that previews cannot delay a change.
	changeLock, previewLock contextLock
}

// New makes a Service.
func New(c Config) Service {
	return Service{Config: c, changeLock: make(contextLock, 1), previewLock: make(contextLock, 1)}
}

// contextLock is a mutex for which a caller stops waiting when its context ends.
type contextLock chan struct{}

func (l contextLock) acquire(ctx context.Context) error {
	select {
	case l <- struct{}{}:
		return nil
	case <-ctx.Done():
		return api.Errorf(http.StatusServiceUnavailable, "nothing is changed: other requests are still being checked; try again")
	}
}

func (l contextLock) release() { <-l }

// drafter prepares a put, delete or rollback without storing it. The draft has all objects as they would be after the change.
type drafter func(manifeststore.Request) (*manifeststore.Draft, error)

func (s *Service) applyChange(ctx context.Context, in changeInput, prepare drafter) (Result, error) {
	if !s.Allowed() {
		return Result{}, api.Errorf(http.StatusForbidden, "this host does not accept manifests: allowApply is false in its configuration")
	}
	if err := s.changeLock.acquire(ctx); err != nil {
		return Result{}, err
	}
	defer s.changeLock.release()
	// Caller.Owner is true for root and for the daemon's own user on the admin socket. Only they may install plugins.
	exchange := api.ExchangeOf(ctx)
	draft, err := prepare(manifeststore.Request{
		Name: in.Name, By: exchange.Caller.Name, IfMatch: in.IfMatch, IfNoneMatch: in.IfNoneMatch, MayChangePlugins: exchange.Caller.Owner,
	})
	if err != nil {
		return Result{}, err
	}
	result := Result{Version: draft.Version, Changed: draft.Changed, DryRun: in.DryRun}
	if draft.Changed {
		if result.Diff, err = s.validateAndCommit(ctx, in, draft); err != nil {
			return Result{}, err
		}
	}
	if !in.DryRun {
		exchange.Header.Set("Etag", draft.Version.ETag())
		ctx, cancel := context.WithTimeout(ctx, servedTimeout)
		defer cancel()
		result.Served = s.Manifests.AwaitServed(ctx, in.Name)
	}
	return result, nil
}

func (s *Service) validateAndCommit(ctx context.Context, in changeInput, draft *manifeststore.Draft) (*diffreport.Report, error) {
	if draft.Plugin != nil {
		loadErr, responded := pluginfile.TryLoad(ctx, s.Proxy, draft.Plugin)
		if loadErr != nil {
			return nil, manifeststore.Refuse(http.StatusUnprocessableEntity, "the proxy cannot load the plugin", []string{loadErr.Error()})
		}
		if !responded {
			return nil, api.Errorf(http.StatusServiceUnavailable,
				"nothing is changed: the proxy is not running, or too old to check a plugin: see `headgate status`")
		}
	}
	report, built, err := s.Compare(ctx, draft.Snapshot)
	if err != nil {
		return nil, err
	}
	if mistakes := blockingProblems(draft, report, built); len(mistakes) > 0 && !in.Force {
		return nil, manifeststore.Refuse(http.StatusUnprocessableEntity,
			"applied objects would not be served as written; correct them, or use force", mistakes)
	}
	if in.DryRun {
		return &report, nil
	}
	return &report, s.Manifests.Commit(draft)
}

// Errors in the cluster's objects do not block a change, because a tenant must not be able to block the administrator.
func blockingProblems(draft *manifeststore.Draft, report diffreport.Report, built *compose.Result) []string {
	var mistakes []string
	for _, p := range report.Problems.New {
		if strings.HasPrefix(p.Origin, snapshot.AppliedOrigin) && isMistake(p) {
			mistakes = append(mistakes, p.Line())
		}
	}
	// headgate ignores an Ingress of another class without reporting a problem. So look for an Ingress that is not among the served objects.
	// Blame its class only if nothing else is wrong, because another mistake could also keep it from being served.
	for _, o := range draft.Objects {
		_, isServed := slices.BinarySearchFunc(built.ServedObjects[o.Kind], o.Metadata().Key, snapshot.Key.Compare)
		if o.Kind == ingress.Kind && !isServed && len(mistakes) == 0 {
			mistakes = append(mistakes, fmt.Sprintf("%s %s: this gateway does not serve its Ingress class: remove the class",
				o.Metadata().Origin, o.ID()))
		}
	}
	return mistakes
}

func isMistake(p admin.Problem) bool {
	switch problem.Reason(p.Reason) {
	case problem.PodsUnreachable, problem.PodsBlocked, problem.PodsSilent, problem.UnresolvedExternalName, problem.AllPeersDown,
		problem.NodeLeftOut:
		// These describe the state of the network, not an error in the manifest.
		return false
	case problem.InvalidAnnotation, problem.UnknownAnnotation: // A misspelled annotation may have been meant to restrict access.
		return true
	case problem.ClassNotFound, problem.NoMatchingParent: // The object would not be served at all.
		return true
	default:
		return !p.Warning
	}
}
