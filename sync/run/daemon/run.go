// Package daemon builds the parts of `headgate run` from a configuration, connects them, starts and stops them in order,
// and serves their answers on the admin socket. It makes no decisions about traffic, parses no flags and prints nothing.
// cmd/headgate runs it.
package daemon

import (
	"context"
	"fmt"
	"log/slog"

	"golang.org/x/sync/errgroup"

	"headgate/gateway/model"
	"headgate/sync/api/admin"
	"headgate/sync/assemble"
	"headgate/sync/component"
	"headgate/sync/config"
	"headgate/sync/host/stages"
	"headgate/sync/run/notify"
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
}

// Run runs the daemon until ctx ends or one of its parts fails. It tunes the garbage collector of the whole process.
func Run(ctx context.Context, c config.Config, o Options) error {
	growBy(whileLoading)
	if assemble.Host().NoIPv6 {
		o.Log.Info("this kernel has no IPv6: the proxy listens on IPv4 only")
	}
	d := makeDaemon(c, o.Version, o.Log)
	d.level = o.Level
	d.load = o.Load
	d.file = o.File
	if err := d.checkPools(c); err != nil {
		return err
	}
	if err := d.open(ctx); err != nil {
		return err
	}
	d.keepAccepted()
	sharePools(ctx, c, nil)
	d.log.Info("headgate starts", "version", o.Version, "source", d.source.kind, "proxy", c.Proxy.Mode)
	if err := d.run(ctx); err != nil {
		return err
	}
	d.log.Info("headgate stopped")
	return nil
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
	stages.Go(first, g, endSecond, d.loop.Run, d.followCountries, d.meterTraffic, d.notifySystemd, d.settleMemory,
		d.components.Runner(component.StopFirst))
	stages.Go(second, g, endThird, d.traces.Run, d.source.writer, d.components.Runner(component.StopBeforeSources))
	stages.Go(third, g, endFourth, d.source.run, d.guard.Run, d.objects.Run, d.components.Runner(component.StopWithSources),
		d.resolver.Run, d.issuers.Run, d.checker.Run, d.ways.Run, d.kernel.Run, d.stateLog.Run, d.lastGood.Run)
	stages.Go(fourth, g, endFifth, d.proxy.Run, d.runRelay)
	stages.Go(fifth, g, func() {}, d.components.Runner(component.StopLast), d.serveAdmin, d.serveDashboard)
	err := g.Wait()
	if closeErr := d.close(); err == nil {
		err = closeErr
	}
	if err != nil {
		return fmt.Errorf("run: %w", err)
	}
	return nil
}

func (d *daemon) notifySystemd(ctx context.Context) error {
	return notify.Run(ctx, d.ownStatus, d.loop.Beats, notify.Send)
}

func (d *daemon) serveAdmin(ctx context.Context) error {
	context.AfterFunc(ctx, d.events.Close)
	return d.socket.Serve(ctx, admin.Answers{Status: func() admin.Status { return d.status(ctx) }, Await: d.awaitStatus, Routes: d.adminRoutes()})
}

// upstreams are those of the last build.
func (d *daemon) upstreams() []*model.Upstream {
	if r := d.loop.Status().Result; r != nil {
		return r.Model.Upstreams
	}
	return nil
}

// accept lets go of what the guard holds.
func (d *daemon) accept() admin.Acceptance {
	report := d.guard.Accept()
	if report.Since.IsZero() {
		return admin.Acceptance{}
	}
	return admin.Acceptance{Held: assemble.Held(report)}
}
