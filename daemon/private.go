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

// A private gateway is a temporary daemon and nginx, which a command such as `headgate explain` runs in a temporary folder. By default, its
// nginx listens only on Unix sockets.

const privateTimeout = time.Minute

// ExplainManifests runs a private gateway with the manifests of c, and explains how it would handle one request.
func ExplainManifests(ctx context.Context, c config.Config, version string, q explain.Query) (e explain.Explanation, err error) {
	// Fail early on a missing folder, because the daemon would wait for it to appear.
	if _, err := manifests.Read(manifests.Config{Folders: c.Manifests}, time.Now()); err != nil {
		return e, err
	}
	err = runPrivately(ctx, c, version, nil, func(ctx context.Context, d *daemon) (err error) {
		e, err = d.server.explain.explainRequest(ctx, q)
		return err
	})
	return e, err
}

// WithProxy runs a private gateway without any objects. The callback can ask its nginx to validate settings, such as regular expressions.
func WithProxy(ctx context.Context, c config.Config, version string, callback func(admission.Proxy)) error {
	c.Manifests = nil
	c.Compat = config.Compat{}
	c.AccessLog.Path = ""
	return runPrivately(ctx, c, version, nil, func(_ context.Context, d *daemon) error {
		callback(d.plane.validator())
		return nil
	})
}

// WithListeners runs a private gateway that opens the configured TCP listeners, so that the callback can send real requests.
// The callback receives the problems of the objects, and the path of nginx's error log.
func WithListeners(ctx context.Context, c config.Config, version string, callback func(problems []problem.Problem, errorLog string)) error {
	listen := func(env *environment) {
		env.opensListeners = true
		env.paths.ErrorLog = filepath.Join(env.paths.ProxyDir, "error.log")
	}
	return runPrivately(ctx, c, version, listen, func(ctx context.Context, d *daemon) error {
		// Wait for the components, because plugins can only be loaded now that nginx is running.
		pending := d.components.all.CatchUp(ctx)
		if len(pending) > 0 {
			return fmt.Errorf("%s: %w", pending[0], ctx.Err())
		}
		s, _, err := d.syncer.loop.CatchUp(ctx)
		if err == nil {
			callback(s.Result.Problems, d.env.paths.ErrorLog)
		}
		return err
	})
}

func runPrivately(
	ctx context.Context, c config.Config, version string,
	adjustEnvironment func(*environment), callback func(context.Context, *daemon) error,
) (err error) {
	dir, err := os.MkdirTemp("", "headgate-") // Keep the name short, because Unix socket paths have a length limit.
	if err != nil {
		return fmt.Errorf("make a folder: %w", err)
	}
	defer func() { err = errors.Join(err, os.RemoveAll(dir)) }()
	if err := os.Chmod(dir, 0o755); err != nil { // nginx workers run as another user
		return fmt.Errorf("make the folder readable for nginx: %w", err)
	}
	// Isolate the gateway from a real installation: no cluster, no administrative ports, and its own folders and nginx.
	c.Kubeconfig = ""
	c.Metrics.Listen = ""
	c.Metrics.Remote.Listen = ""
	c.Status.Enabled = false
	c.Dashboard.Listen = ""
	c.Webhook.Listen = ""
	c.Standalone = len(c.Manifests) == 0 // lets the daemon run without a cluster and without manifests
	c.StateDir = filepath.Join(dir, "state")
	c.RuntimeDir = filepath.Join(dir, "run")
	c.Proxy.Mode = config.Managed
	c.Proxy.StopWithDaemon = true
	c.Proxy.WorkerProcesses = 1

	ctx, cancel := context.WithTimeout(ctx, privateTimeout)
	defer cancel()
	daemonAccount, accountExists := account.Find("", account.Daemon)
	switchUser := accountExists && os.Geteuid() == 0
	if switchUser {
		stopSharing, err := daemonAccount.ShareNewFiles()
		if err != nil {
			return err
		}
		defer stopSharing()
		c.Proxy.User = daemonAccount.Name // the folders that nginx writes to belong to this user
	}
	env := newEnvironment(c, version, slog.New(slog.DiscardHandler))
	env.isTemporary = true
	if switchUser {
		env.nginxUser = daemonAccount.Credential()
		env.paths.PID = filepath.Join(env.paths.ProxyDir, "nginx.pid")
		env.paths.ErrorLog = filepath.Join(env.paths.ProxyDir, "error.log")
	}
	if adjustEnvironment != nil {
		adjustEnvironment(env)
	}
	d, err := openDaemon(ctx, env, Options{Level: new(slog.LevelVar), Load: func() (config.Config, error) { return c, nil }})
	if err != nil {
		return err
	}
	runResult := make(chan error, 1) // buffered, so that the goroutine never blocks
	runCtx, stop := context.WithCancel(ctx)
	go func() { runResult <- d.run(runCtx) }()
	defer func() {
		stop()
		err = errors.Join(err, <-runResult)
	}()
	if err := d.syncer.awaitReady(ctx); err != nil {
		return err
	}
	return callback(ctx, d)
}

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
