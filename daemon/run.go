// Package daemon builds the parts of `headgate run` from a configuration, connects them, starts and stops them in order,
// and serves their answers on the admin socket. It makes no decisions about traffic, parses no flags and prints nothing.
// cmd/headgate runs it.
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
	"headgate/sync/assemble"
)

// Options are what the daemon needs from the program that runs it.
type Options struct {
	Version string
	Log     *slog.Logger
	// Level is that of Log. A reload and the admin socket set it.
	Level *slog.LevelVar
	// Load reads the configuration again, for a reload.
	Load func() (config.Config, error)
	// File is the configuration file that Load reads; "" if there is none.
	File string
	// Refused is the mistake in File if the daemon is given the last accepted configuration instead; otherwise nil.
	Refused error
	// Accepted loads the last accepted configuration, for a mistake that shows only while the daemon starts. It may be nil.
	Accepted func() (config.Config, error)
}

// Run runs the daemon until ctx ends or one of its parts fails. It tunes the garbage collector of the whole process.
func Run(ctx context.Context, c config.Config, o Options) error {
	growBy(whileLoading)
	if assemble.Host().NoIPv6 {
		o.Log.Info("this kernel has no IPv6: the proxy listens on IPv4 only")
	}
	d, refused, err := openOrFallBack(ctx, c, o)
	if err != nil {
		return err
	}
	c = d.env.config
	d.reloader.noteVerdict(refused)
	if refused == nil {
		d.reloader.keepAccepted(c)
	}
	d.reloader.passwords.Store(readPasswords(c))
	sharePools(ctx, c, nil)
	d.env.log.Info("headgate starts", "version", o.Version, "source", d.inputs.source.kind, "proxy", c.Proxy.Mode)
	if err := d.run(ctx); err != nil {
		return err
	}
	d.env.log.Info("headgate stopped")
	return nil
}

// openOrFallBack builds the daemon for c. If that fails, or nginx refuses the settings of c, and the last accepted configuration
// works, it builds the daemon for that one, and returns the failure as refused.
func openOrFallBack(ctx context.Context, c config.Config, o Options) (d *daemon, refused, err error) {
	d, err = openWith(ctx, c, o)
	if o.Refused != nil || o.Accepted == nil {
		return d, o.Refused, err
	}
	accepted, acceptedErr := o.Accepted()
	if acceptedErr != nil || len(accepted.Changes(c)) == 0 {
		return d, nil, err
	}
	if refused = err; err == nil {
		if refused = d.translator.tryWithNginx(ctx, c); refused == nil || d.translator.tryWithNginx(ctx, accepted) != nil {
			return d, nil, nil //nolint:nilerr // if nginx refuses both configurations, the file is not the cause
		}
		if err := d.close(); err != nil {
			return nil, nil, err
		}
	}
	if d, err = openWith(ctx, accepted, o); err != nil {
		return nil, nil, refused
	}
	return d, refused, nil
}

func openWith(ctx context.Context, c config.Config, o Options) (*daemon, error) {
	env := newEnvironment(c, o.Version, o.Log)
	if err := acceptedconfig.CheckPools(o.File, c, func() []ipam.Lease { return acceptedconfig.StoredLeases(env.paths) }); err != nil {
		return nil, err
	}
	return open(ctx, env, o)
}

// run starts everything and stops it in this order, each stage once the one before has ended:
//
//  1. the loop, so that nobody touches the proxy any more, and the word to systemd that we are stopping;
//  2. the status writer, which may take the addresses out of the Ingresses and needs the source for that;
//  3. what the loop works with: the source and its guard, the resolver, the health checks, the state log (a last fsync), the last good versions;
//  4. the proxy, which goes on serving until here and, unless told otherwise, beyond;
//  5. the admin socket and the dashboard, so that a stop that hangs can be looked into.
//
// An error in one of these parts stops all of them, in the same order. Components choose their own stage, and never stop the daemon.
func (d *daemon) run(ctx context.Context) error {
	d.components.all.Start(ctx)
	g, first := errgroup.WithContext(ctx)
	second, endSecond := context.WithCancel(context.WithoutCancel(ctx))
	third, endThird := context.WithCancel(context.WithoutCancel(ctx))
	fourth, endFourth := context.WithCancel(context.WithoutCancel(ctx))
	fifth, endFifth := context.WithCancel(context.WithoutCancel(ctx))
	defer endFifth()
	shutdown.Go(first, g, endSecond, d.syncer.loop.Run, d.reloader.followCountries, d.telemetry.meterTraffic,
		d.reporter.notifySystemd, d.syncer.settleMemory, d.reporter.writeTrafficEvents, d.reporter.watchProcesses,
		d.reporter.closeIdleAfterGivingWay, d.components.all.Runner(component.StopFirst))
	shutdown.Go(second, g, endThird, d.telemetry.traces.Run, d.inputs.source.writer, d.components.all.Runner(component.StopBeforeSources))
	shutdown.Go(third, g, endFourth, d.inputs.source.run, d.inputs.guard.Run, d.syncer.objects.Run,
		d.components.all.Runner(component.StopWithSources), d.inputs.resolver.Run, d.inputs.issuers.Run, d.inputs.checker.Run,
		d.inputs.ways.Run, d.plane.kernel.Run, d.plane.stateLog.Run, d.inputs.lastGood.Run)
	shutdown.Go(fourth, g, endFifth, d.plane.proxy.Run, d.plane.runRelay)
	shutdown.Go(fifth, g, func() {}, d.components.all.Runner(component.StopLast), d.server.serveAdmin, d.server.serveDashboard)
	err := g.Wait()
	if closeErr := d.close(); err == nil {
		err = closeErr
	}
	if err != nil {
		return fmt.Errorf("run: %w", err)
	}
	return nil
}
