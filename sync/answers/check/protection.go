package check

import (
	"context"
	"errors"
	"slices"
	"strings"
	"sync"
	"time"

	"headgate/gateway/compose"
	"headgate/gateway/judge"
	"headgate/gateway/problem"
	"headgate/gateway/snapshot"
	"headgate/sync/assemble"
	"headgate/sync/component/pluginfolder"
	"headgate/sync/config"
	"headgate/sync/config/compat"
	"headgate/sync/host/account"
	"headgate/sync/source/kubewatch"
	"headgate/sync/source/lastgood"
	"headgate/sync/source/manifests"
	"headgate/sync/source/manifeststore"
)

// listTimeout bounds the reading of all objects of a cluster.
const listTimeout = 30 * time.Second

// protection builds what this version would serve, and lists what it would close because a check cannot be served.
func (r *run) protection(ctx context.Context) {
	if slices.ContainsFunc(r.lines, func(l Line) bool {
		return l.Verdict == Fail && slices.Contains([]string{"kubeconfig", "cluster", "rbac"}, l.Area)
	}) {
		return
	}
	result, defaults, err := r.build(ctx)
	if err != nil {
		r.warn("", "it is not known which paths would be closed: %v", err)
		return
	}
	listed := 0
	for _, p := range result.Problems {
		closes := p.Reason == problem.InvalidAnnotation && !p.Warning && strings.HasSuffix(p.Message, "its paths answer 503")
		closes = closes || p.Reason == problem.AllocationFailed && p.Object.Kind == "Gateway" // it may ask for a pool of MetalLB or Cilium
		closes = closes || slices.Contains([]problem.Reason{problem.PolicyNotFound, problem.PolicyNotShared, problem.InvalidPolicy}, p.Reason)
		if closes || slices.Contains([]problem.Reason{problem.ClosedForProtection, problem.ForeignAccessControl, problem.ProtectionNotInForce}, p.Reason) {
			listed++
			r.warn("edit "+p.Object.String(), "%s: %s", p.Object, p.Message)
		}
	}
	for _, s := range result.Model.Streams {
		if s.Listener != "" && len(defaults.AllowlistSourceRange)+len(defaults.DenylistSourceRange) > 0 {
			r.ok("%s %s/%s on %s admits only clients that the default source ranges allow", s.Kind, s.Namespace, s.Name, s.Address)
		}
	}
	if listed == 0 {
		r.ok("no path is closed by a mistake, a conflict or the access control of another product")
	}
}

// build makes the model as the daemon would after a restart.
func (r *run) build(ctx context.Context) (_ *compose.Result, defaults config.IngressDefaults, err error) {
	c, s := r.Config, &snapshot.Snapshot{}
	if c.Kubeconfig != "" {
		if s, err = r.readCluster(ctx); err != nil {
			return nil, defaults, err
		}
	}
	var kept compose.Kept
	var values compat.Kept
	err = account.AsOwner(func() error {
		// Not every user may read the state. Without it, all objects count as new.
		kept, _ = lastgood.Read(assemble.PathsOf(c).LastGood)
		values, _ = compat.Load(c)
		if len(c.Manifests) > 0 {
			if s, err = manifests.Read(manifests.Config{Folders: c.Manifests, StateDir: c.StateDir}, r.Host.Now()); err != nil {
				s, err = manifests.Read(manifests.Config{Folders: c.Manifests}, r.Host.Now())
			}
		}
		if err == nil {
			s = pluginfolder.Read(ctx, c.PluginDir, c.StateDir, s)
		}
		if applied, unread := manifeststore.Open(c.StateDir); err == nil && unread == nil {
			s = applied.Over(s)
		}
		return err
	}, c.StateDir)
	if err != nil {
		return nil, defaults, err
	}
	c = compat.Apply(c, s, values, nil).Config
	builder := compose.New(assemble.Build(c))
	builder.Remember(kept)
	result := builder.Build(s, r.Host.Now())
	// A second round is for the regexes of last good versions.
	for range 2 {
		if len(result.UnknownRegexes) > 0 {
			builder.LearnRegexes(judge.GuessRegexes(result.UnknownRegexes))
			result = builder.Build(s, r.Host.Now())
		}
	}
	return result, c.IngressDefaults, nil
}

// readCluster lists once what the daemon watches.
func (r *run) readCluster(ctx context.Context) (*snapshot.Snapshot, error) {
	c := r.Config
	source, err := kubewatch.New(kubewatch.Config{
		Kubeconfig: c.Kubeconfig, Namespaces: c.Namespaces, Version: r.Version, Features: c.Features(), ConfigMaps: c.ConfigMaps(), Controllers: c.ControllerNames,
	})
	if err != nil {
		return nil, err
	}
	var running sync.WaitGroup
	defer running.Wait()
	ctx, cancel := context.WithTimeout(ctx, listTimeout)
	defer cancel()
	running.Go(func() { _ = source.Run(ctx) }) // it returns nil
	for {
		if s, complete := source.Snapshot(); complete {
			return s, nil
		}
		select {
		case <-source.Changed():
		case <-ctx.Done():
			return nil, errors.New("the API server has not listed all objects in time")
		}
	}
}
