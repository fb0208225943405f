package daemon

import (
	"context"
	"errors"
	"slices"

	"headgate/api"
	"headgate/api/admin"
	"headgate/api/auth"
	"headgate/component"
	"headgate/config"
	"headgate/gateway/compose"
	"headgate/gateway/nginxconf"
	"headgate/gateway/snapshot"
	"headgate/sync/nginx/nginxproc"
	"headgate/sync/reconcile"
)

// daemon is the process `headgate run`. It only creates, starts and stops its parts.
// Each part holds pointers to the parts that it uses, and may only use parts that are listed above it in this struct. No part refers back
// to the daemon.
type daemon struct {
	env        *environment
	plane      *dataPlane
	inputs     *buildInputs
	telemetry  *telemetry
	translator *configTranslator
	components *components
	syncer     *syncer
	reloader   *reloader
	reporter   *reporter
	server     *apiServer

	closers []func() error
}

func openDaemon(ctx context.Context, env *environment, o Options) (*daemon, error) {
	d := &daemon{env: env}
	if err := d.build(ctx, o); err != nil {
		return nil, errors.Join(err, d.close())
	}
	return d, nil
}

func (d *daemon) build(ctx context.Context, o Options) error {
	env := d.env
	// Open the admin socket first, because its lock prevents a second daemon from using the same folders.
	socket, err := admin.Open(ctx, env.config.RuntimeDir)
	if err != nil {
		return err
	}
	d.closers = append(d.closers, socket.Close)

	var nginxBinary string
	env.machine, nginxBinary, err = env.prepareMachine(ctx)
	if err != nil {
		return err
	}
	src, err := newSource(env.config, env.baseStatus.Version, env.log)
	if err != nil {
		return err
	}
	d.plane = openDataPlane(env, nginxBinary)
	d.closers = append(d.closers, d.plane.close)
	d.inputs, err = openInputs(env, src, d.plane.stateLog)
	if err != nil {
		return err
	}
	site := openDashboard(ctx, env)
	d.closers = append(d.closers, func() error {
		site.Listener.Close()
		return nil
	})

	// The telemetry and the components need parts that do not exist yet. They get callbacks, which they only call after they are started.
	hostStatus := func() admin.Status { return d.reporter.status(context.WithoutCancel(ctx)) }
	d.telemetry = newTelemetry(env, d.plane, hostStatus, d.loopStatus)
	d.translator = newConfigTranslator(env, d.plane, site.Listener)
	d.components = newComponents(d.componentHost(site.Keyring), d.inputs, d.plane.stateLog, func() *syncer { return d.syncer })

	events := api.NewEvents()
	d.syncer = newSyncer(env, d.inputs, d.plane, d.translator, d.components)
	d.syncer.buildLoop(ctx, d.telemetry.metrics, events)

	d.reloader = &reloader{
		env: env, inputs: d.inputs, plane: d.plane, translator: d.translator, components: d.components, syncer: d.syncer,
		tokens: site.Keyring, level: o.Level, load: o.Load, loadDraft: o.LoadDraft, file: o.File,
	}
	d.reporter = &reporter{
		env: env, inputs: d.inputs, plane: d.plane, telemetry: d.telemetry, components: d.components, syncer: d.syncer,
		reloader: d.reloader, grading: newGrading(), dashboardPort: dashboardPort{listener: site.Listener},
	}
	d.reporter.registerMetrics()
	d.components.statistics.Reports.Local = d.reporter.hostReport
	d.server = &apiServer{
		env: env, inputs: d.inputs, plane: d.plane, telemetry: d.telemetry, translator: d.translator, components: d.components,
		syncer: d.syncer, reloader: d.reloader, reporter: d.reporter, socket: socket, site: site, events: events,
	}
	d.server.buildHandlers()
	return nil
}

func (d *daemon) loopStatus() reconcile.Status { return d.syncer.loop.Status() }

func (d *daemon) componentHost(tokens *auth.Keyring) *component.Host {
	env := d.env
	return &component.Host{
		Name:             env.hostName(),
		Version:          env.baseStatus.Version,
		IsTemporary:      env.isTemporary,
		FirstStart:       d.plane.stateLog.Revision() == 0, // Nothing has ever been sent to nginx.
		Log:              env.log,
		Paths:            env.paths,
		Machine:          env.machine,
		Config:           env.config,
		CurrentConfig:    func() *config.Config { return &env.active.Load().config },
		CurrentOptions:   func() *compose.Options { return &env.active.Load().options },
		CurrentIncludes:  func() []nginxconf.Include { return env.active.Load().included.LastGood },
		SavedObjectNames: d.plane.loggedObjectKeys,
		LoopStatus:       d.loopStatus,
		NewestObjects:    func() *snapshot.Snapshot { return d.syncer.newestObjects() }, // a closure, because d.syncer is still nil
		Manifests:        d.inputs.manifests,
		Cluster:          d.inputs.source.cluster,
		Proxy:            d.plane.control,
		ProxyProcess:     func() *nginxproc.Proxy { return d.plane.proxy },
		ForwardingStats:  d.plane.kernel.FetchStats,
		Validator:        d.plane.validator(),
		Traffic:          &d.telemetry.traffic,
		Clients:          &d.telemetry.clients,
		Metrics:          d.telemetry.metrics,
		Tokens:           tokens,
	}
}

// All parts must have stopped.
func (d *daemon) close() error {
	var errs []error
	for _, release := range slices.Backward(d.closers) {
		errs = append(errs, release())
	}
	return errors.Join(errs...)
}
