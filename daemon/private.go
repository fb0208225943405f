package daemon

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"path/filepath"
	"time"

	"headgate/config"
	"headgate/gateway/admission"
	"headgate/gateway/problem"
	"headgate/internal/account"
	"headgate/ops/explain"
	"headgate/sync/source/manifests"
)

// privateTimeout bounds the life of a private gateway.
const privateTimeout = time.Minute

// ExplainManifests runs a whole gateway for one question: the daemon's components in a temporary folder, with a proxy that listens on unix
// sockets only.
func ExplainManifests(ctx context.Context, c config.Config, version string, q explain.Question) (e explain.Explanation, err error) {
	// The daemon would wait for a folder that is not there.
	if _, err := manifests.Read(manifests.Config{Folders: c.Manifests}, time.Now()); err != nil {
		return e, err
	}
	err = runPrivately(ctx, c, version, nil, func(ctx context.Context, d *daemon) (err error) {
		e, err = d.server.explain.answer(ctx, q)
		return err
	})
	return e, err
}

// WithProxy runs such a gateway without any objects, so that use can ask its proxy.
func WithProxy(ctx context.Context, c config.Config, version string, use func(admission.Proxy)) error {
	c.Manifests = nil
	c.Compat = config.Compat{}
	c.AccessLog.Path = ""
	return runPrivately(ctx, c, version, nil, func(_ context.Context, d *daemon) error {
		use(d.plane.validator())
		return nil
	})
}

// WithListeners runs such a gateway with its listeners, so that use can send requests. use gets the problems of the objects, and the
// proxy's error log.
func WithListeners(ctx context.Context, c config.Config, version string, use func(problems []problem.Problem, errorLog string)) error {
	listen := func(env *environment) {
		env.listens = true
		env.paths.ErrorLog = filepath.Join(env.paths.ProxyDir, "error.log")
	}
	return runPrivately(ctx, c, version, listen, func(ctx context.Context, d *daemon) error {
		if pending := d.components.all.CatchUp(ctx); len(pending) > 0 { // the proxy runs now, so it can load plugins
			return fmt.Errorf("%s: %w", pending[0], ctx.Err())
		}
		s, _, err := d.syncer.loop.CatchUp(ctx)
		if err == nil {
			use(s.Result.Problems, d.env.paths.ErrorLog)
		}
		return err
	})
}

// runPrivately calls use once the manifests are served. adapt may be nil.
func runPrivately(
	ctx context.Context, c config.Config, version string, adapt func(*environment), use func(context.Context, *daemon) error,
) (err error) {
	dir, err := os.MkdirTemp("", "headgate-") // short: the paths of unix sockets are limited
	if err != nil {
		return fmt.Errorf("make a folder: %w", err)
	}
	defer func() { err = errors.Join(err, os.RemoveAll(dir)) }()
	if err := os.Chmod(dir, 0o755); err != nil { //nolint:gosec // nginx's workers, another user, pass through
		return fmt.Errorf("open the folder to nginx: %w", err)
	}
	c.Kubeconfig = ""
	c.Metrics.Listen = ""
	c.Metrics.Remote.Listen = ""
	c.Status.Enabled = false
	c.Dashboard.Listen = ""
	c.Webhook.Listen = ""
	c.Standalone = len(c.Manifests) == 0
	c.StateDir = filepath.Join(dir, "state")
	c.RuntimeDir = filepath.Join(dir, "run")
	c.Proxy.Mode = config.Managed
	c.Proxy.StopWithDaemon = true
	c.Proxy.WorkerProcesses = 1

	ctx, cancel := context.WithTimeout(ctx, privateTimeout)
	defer cancel()
	a, other := account.Find("", account.Daemon)
	other = other && os.Geteuid() == 0
	if other {
		end, err := a.Share()
		if err != nil {
			return err
		}
		defer end()
		c.Proxy.User = a.Name // the folders that nginx writes to belong to this user
	}
	env := newEnvironment(c, version, slog.New(slog.DiscardHandler))
	env.private = true
	if other {
		env.nginxAs = a.Credential()
		env.paths.PID = filepath.Join(env.paths.ProxyDir, "nginx.pid")
		env.paths.ErrorLog = filepath.Join(env.paths.ProxyDir, "error.log")
	}
	if adapt != nil {
		adapt(env)
	}
	d, err := open(ctx, env, Options{Level: new(slog.LevelVar), Load: func() (config.Config, error) { return c, nil }})
	if err != nil {
		return err
	}
	ended := make(chan error, 1) // so that it ends also when nobody waits
	running, stop := context.WithCancel(ctx)
	go func() { ended <- d.run(running) }()
	defer func() {
		stop()
		err = errors.Join(err, <-ended)
	}()
	if err := d.syncer.awaitReady(ctx); err != nil {
		return err
	}
	return use(ctx, d)
}

// awaitReady returns once everything that was read is served.
func (sy *syncer) awaitReady(ctx context.Context) error {
	tick := time.NewTicker(5 * time.Millisecond)
	defer tick.Stop()
	for {
		s := sy.loop.Status()
		switch {
		case s.Ready:
			return nil
		case s.Err != nil:
			return fmt.Errorf("serve the manifests: %w", s.Err)
		}
		select {
		case <-ctx.Done():
			return fmt.Errorf("serve the manifests: %w", ctx.Err())
		case <-tick.C:
		}
	}
}
