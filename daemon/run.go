// Package daemon builds the parts of `headgate run` from a configuration, connects them, starts and stops them in order,
// and serves their answers on the admin socket. It makes no decisions about traffic, parses no flags and prints nothing.
// cmd/headgate runs it.
package daemon

import (
	"context"
	"fmt"
	"log/slog"

	"golang.org/x/sync/errgroup"

	"headgate/api/admin"
	"headgate/component"
	"headgate/component/servedstate"
	"headgate/config"
	"headgate/gateway/model"
	"headgate/internal/shutdown"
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
	c = d.config
	d.noteVerdict(refused)
	if refused == nil {
		d.keepAccepted(c)
	}
	d.passwords.Store(readPasswords(c))
	sharePools(ctx, c, nil)
	d.log.Info("headgate starts", "version", o.Version, "source", d.source.kind, "proxy", c.Proxy.Mode)
	if err := d.run(ctx); err != nil {
		return err
	}
	d.log.Info("headgate stopped")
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
		if refused = d.tryWithNginx(ctx, c); refused == nil || d.tryWithNginx(ctx, accepted) != nil {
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
	d := makeDaemon(c, o.Version, o.Log)
	d.level = o.Level
	d.load = o.Load
	d.file = o.File
	if err := checkPools(d.file, c, d.leases); err != nil {
		return nil, err
	}
	return d, d.open(ctx)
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
	d.components.Start(ctx)
	g, first := errgroup.WithContext(ctx)
	second, endSecond := context.WithCancel(context.WithoutCancel(ctx))
	third, endThird := context.WithCancel(context.WithoutCancel(ctx))
	fourth, endFourth := context.WithCancel(context.WithoutCancel(ctx))
	fifth, endFifth := context.WithCancel(context.WithoutCancel(ctx))
	defer endFifth()
	shutdown.Go(first, g, endSecond, d.loop.Run, d.followCountries, d.meterTraffic, d.notifySystemd, d.settleMemory,
		d.writeTrafficEvents, d.watchProcesses, d.closeIdleAfterGivingWay, d.components.Runner(component.StopFirst))
	shutdown.Go(second, g, endThird, d.traces.Run, d.source.writer, d.components.Runner(component.StopBeforeSources))
	shutdown.Go(third, g, endFourth, d.source.run, d.guard.Run, d.objects.Run, d.components.Runner(component.StopWithSources),
		d.resolver.Run, d.issuers.Run, d.checker.Run, d.ways.Run, d.kernel.Run, d.stateLog.Run, d.lastGood.Run)
	shutdown.Go(fourth, g, endFifth, d.proxy.Run, d.runRelay)
	shutdown.Go(fifth, g, func() {}, d.components.Runner(component.StopLast), d.serveAdmin, d.serveDashboard)
	err := g.Wait()
	if closeErr := d.close(); err == nil {
		err = closeErr
	}
	if err != nil {
		return fmt.Errorf("run: %w", err)
	}
	return nil
}

func (d *daemon) serveAdmin(ctx context.Context) error {
	context.AfterFunc(ctx, d.events.Close)
	context.AfterFunc(ctx, func() { close(d.grading.stopped) })
	return d.socket.Serve(ctx, admin.Answers{
		Status: func() admin.Status { return d.withFailures(ctx, d.status) },
		Await:  func(ctx context.Context) admin.Status { return d.withFailures(ctx, d.awaitStatus) },
		Routes: d.adminRoutes(),
	})
}

// upstreams are those of the last build.
func (d *daemon) upstreams() []*model.Upstream {
	if r := d.loop.Status().Result; r != nil {
		return r.Model.Upstreams.Slice()
	}
	return nil
}

// accept lets go of what the guard holds, or ends the quarantine of endpoints, or dismisses the report of a loss that was applied.
// Only if there is none of these does it accept this host's cluster for the group, so that one command never confirms two things.
func (d *daemon) accept() (a admin.Acceptance, err error) {
	if report := d.acceptLosses(); !report.Since.IsZero() {
		d.symptoms.acceptLosses(releaseTime)
		return admin.Acceptance{Held: assemble.Held(report)}, nil
	}
	if a.Endpoints = d.quarantine.Accept(); a.Endpoints > 0 {
		return a, nil
	}
	a.Dismissed = d.symptoms.acceptLosses(0)
	if keeper, enabled := component.Find[*servedstate.Keeper](d.components); enabled && !a.Dismissed {
		a.Group, err = keeper.Accept()
	}
	return a, err
}
