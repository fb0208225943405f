// Package daemon implements `headgate run`, the control plane of a gateway host. It creates the daemon's parts from a configuration,
// connects them, starts and stops them in order, and exposes their state on the admin socket.
// It makes no routing decisions itself. cmd/headgate parses the flags and calls Run.
package daemon

import (
	"context"
	"fmt"
	"log/slog"

	"golang.org/x/sync/errgroup"

	"headgate/component"
	"headgate/config"
	"headgate/gateway/ipam"
	"headgate/internal/shutdown"
	"headgate/ops/acceptedconfig"
)

// Options holds what the calling program provides to the daemon.
type Options struct {
	Version string
	Log     *slog.Logger
	// Level controls the level of Log. A reload or a request on the admin socket can change it.
	Level *slog.LevelVar
	Load  func() (config.Config, error)
	// LoadDraft is like Load, but takes the text of a file, which the daemon may be unable to read.
	LoadDraft func(file string, text []byte) (config.Config, error)
	// File is the configuration file that Load reads; "" if there is none.
	File string
	// ConfigErr is set if File is invalid, and the caller passes the last accepted configuration to Run instead. That is the
	// copy that the daemon has saved of the most recent configuration that worked.
	ConfigErr error
	// LoadAccepted loads the last accepted configuration, as a fallback for mistakes that only show during startup. It may be nil.
	LoadAccepted func() (config.Config, error)
}

// Run runs the daemon until ctx ends or one of its parts fails. It tunes the garbage collector of the whole process.
func Run(ctx context.Context, c config.Config, opts Options) error {
	setGCPercent(gcPercentWhileLoading)
	if config.DetectHost().NoIPv6 {
		opts.Log.Info("this kernel has no IPv6: the proxy listens on IPv4 only")
	}
	d, configErr, err := openOrFallBack(ctx, c, opts)
	// A stop also ends the checks of the start. Their failures then say nothing, and an unchecked configuration must not count as accepted.
	if ctx.Err() != nil {
		opts.Log.Info("headgate stopped")
		if err != nil {
			return nil //nolint:nilerr // the stop has caused the error
		}
		return d.close()
	}
	if err != nil {
		return err
	}
	c = d.env.config // the configuration in use, which may be the fallback
	d.reloader.recordValidation(configErr)
	if configErr == nil {
		d.reloader.saveAcceptedConfig(c)
	}
	d.reloader.passwords.Store(hashBGPPasswordFiles(c))
	// The administrator may have configured the first address pool while the daemon was not running. The separate process that manages the
	// virtual IPs (VIPs) then knows no addresses yet, and must be told to reread its configuration.
	var noSettingsAwaitingRestart []string // only a reload has such settings
	enablePoolsInVIPProcess(ctx, c, noSettingsAwaitingRestart)
	d.env.log.Info("headgate starts", "version", opts.Version, "source", d.inputs.source.kind, "proxy", c.Proxy.Mode)
	if err := d.run(ctx); err != nil {
		return err
	}
	d.env.log.Info("headgate stopped")
	return nil
}

// configErr is set if the daemon runs with the last accepted configuration, and says why. err is set if there is no daemon at all.
func openOrFallBack(ctx context.Context, c config.Config, opts Options) (d *daemon, configErr, err error) {
	d, err = openWithConfig(ctx, c, opts)
	isAlreadyFallback := opts.ConfigErr != nil
	if isAlreadyFallback || opts.LoadAccepted == nil {
		return d, opts.ConfigErr, err
	}
	accepted, acceptedErr := opts.LoadAccepted()
	hasDifferentFallback := acceptedErr == nil && len(accepted.Changes(c)) > 0
	if !hasDifferentFallback {
		return d, nil, err
	}
	if err != nil {
		return openAcceptedConfig(ctx, accepted, opts, err)
	}
	configErr = d.translator.testWithNginx(ctx, c)
	if configErr == nil {
		return d, nil, nil
	}
	fallbackErr := d.translator.testWithNginx(ctx, accepted)
	if fallbackErr != nil {
		return d, nil, nil //nolint:nilerr // if nginx refuses both configurations, the file is not the cause
	}
	if err := d.close(); err != nil {
		return nil, nil, err
	}
	return openAcceptedConfig(ctx, accepted, opts, configErr)
}

func openAcceptedConfig(ctx context.Context, accepted config.Config, opts Options, cause error) (d *daemon, configErr, err error) {
	d, err = openWithConfig(ctx, accepted, opts)
	if err != nil {
		return nil, nil, cause // The fallback fails too, so report the original error.
	}
	return d, cause, nil
}

func openWithConfig(ctx context.Context, c config.Config, opts Options) (*daemon, error) {
	env := newEnvironment(c, opts.Version, opts.Log)
	if err := acceptedconfig.CheckPools(opts.File, c, func() []ipam.Lease { return acceptedconfig.StoredLeases(env.paths) }); err != nil {
		return nil, err
	}
	return openDaemon(ctx, env, opts)
}

// run starts all parts, and blocks until they have stopped. They stop in five stages, each after the previous stage has finished:
//
//  1. The reconcile loop, so that nginx gets no more changes, and the background tasks that monitor the host. systemd is told that
//     the daemon is stopping.
//  2. The export of traces, and the status writer. The writer may remove the addresses from the Ingresses, so it still needs the
//     cluster connection.
//  3. The loop's inputs, such as the source of the Kubernetes objects, DNS lookups and health checks. This stage also has the loop's
//     storage, such as the copy on disk of what was pushed to nginx, and the client for the kernel's forwarding.
//  4. The supervision of nginx and of the stream process (runRelay). nginx itself keeps serving, unless it is configured to stop with
//     the daemon.
//  5. The admin socket and the dashboard, so that an administrator can inspect a shutdown that hangs.
//
// An error in one of these parts stops all of them in the same order. Optional components choose their stage, and never stop the daemon.
func (d *daemon) run(ctx context.Context) error {
	d.components.all.Start(ctx)
	// Each stage has its own context, and stops when that is cancelled. ctx, or an error of any task, cancels only the first stage.
	g, loopCtx := errgroup.WithContext(ctx)
	statusCtx, stopStatus := context.WithCancel(context.WithoutCancel(ctx))
	inputsCtx, stopInputs := context.WithCancel(context.WithoutCancel(ctx))
	proxyCtx, stopProxy := context.WithCancel(context.WithoutCancel(ctx))
	adminCtx, stopAdmin := context.WithCancel(context.WithoutCancel(ctx))
	defer stopAdmin()
	shutdown.StartStage(loopCtx, g, stopStatus, d.syncer.loop.Run, d.reloader.watchGeoIPDatabase, d.telemetry.meterTraffic,
		d.reporter.notifySystemd, d.syncer.tuneGC, d.reporter.writeTrafficEvents, d.reporter.watchProcesses,
		d.reporter.closeIdleConnectionsAfterHandover, d.components.all.Runner(component.StopFirst))
	shutdown.StartStage(statusCtx, g, stopInputs, d.telemetry.traces.Run, d.inputs.source.runStatusWriter,
		d.components.all.Runner(component.StopBeforeSources))
	shutdown.StartStage(inputsCtx, g, stopProxy, d.inputs.source.run, d.inputs.lossGuard.Run, d.syncer.objects.Run,
		d.components.all.Runner(component.StopWithSources), d.inputs.resolver.Run, d.inputs.issuers.Run, d.inputs.checker.Run,
		d.inputs.reachability.Run, d.plane.kernel.Run, d.plane.stateLog.Run, d.inputs.lastGood.Run, d.env.savers.run)
	shutdown.StartStage(proxyCtx, g, stopAdmin, d.plane.runProxy, d.plane.runRelay)
	shutdown.StartStage(adminCtx, g, func() {}, d.components.all.Runner(component.StopLast), d.server.serveAdmin, d.server.serveDashboard)
	err := g.Wait()
	closeErr := d.close()
	if err == nil {
		err = closeErr
	}
	if err != nil {
		return fmt.Errorf("run: %w", err)
	}
	return nil
}
