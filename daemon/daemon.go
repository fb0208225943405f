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
	env        *environment      // the host and its configuration
	plane      *dataPlane        // nginx, the stream process (TCP and UDP), and the process that manages the virtual IPs
	inputs     *buildInputs      // the objects and the state of the backends
	telemetry  *telemetry        // metrics, traffic statistics and traces
	translator *configTranslator // turns a configuration into build options
	components *components       // host features, such as ACME
	syncer     *syncer           // the reconcile loop
	reloader   *reloader         // `headgate reload`
	reporter   *reporter         // the host's status and health
	server     *apiServer        // the REST API and the dashboard

	// closers release the files and sockets that build has opened.
	closers []func() error
}

// openDaemon creates a daemon without starting it. On an error, it closes everything that it has opened.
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
	env.machine, nginxBinary, err = env.prepareMachine(ctx) // finds nginx, and creates the files that it needs to start
	if err != nil {
		return err
	}
	src, err := newSource(env.config, env.baseStatus.Version, env.log) // the cluster, or a folder of manifests
	if err != nil {
		return err
	}
	d.plane = openDataPlane(env, nginxBinary)
	d.closers = append(d.closers, d.plane.close)
	d.inputs, err = openInputs(env, src, d.plane.stateLog)
	if err != nil {
		return err
	}
	site := openDashboard(ctx, env) // the dashboard's listener, and the keyring with the API tokens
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
		tokens: site.Keyring, level: o.Level, load: o.Load, file: o.File,
	}
	d.reporter = &reporter{
		env: env, inputs: d.inputs, plane: d.plane, telemetry: d.telemetry, components: d.components, syncer: d.syncer,
		reloader: d.reloader, grading: newGrading(),
	}
	d.reporter.registerMetrics()
	d.server = &apiServer{
		env: env, inputs: d.inputs, plane: d.plane, telemetry: d.telemetry, translator: d.translator, components: d.components,
		syncer: d.syncer, reloader: d.reloader, reporter: d.reporter, socket: socket, site: site, events: events,
	}
	d.server.buildHandlers()
	return nil
}

func (d *daemon) loopStatus() reconcile.Status { return d.syncer.loop.Status() }

// componentHost returns the interface through which components access the daemon.
func (d *daemon) componentHost(tokens *auth.Keyring) *component.Host {
	env := d.env
	return &component.Host{
		Name:             env.hostName(),
		Version:          env.baseStatus.Version,
		IsTemporary:      env.isTemporary,                  // true in the temporary gateway of a command such as `headgate explain`
		FirstStart:       d.plane.stateLog.Revision() == 0, // Nothing has ever been sent to nginx.
		Log:              env.log,
		Paths:            env.paths,
		Machine:          env.machine,
		Config:           env.config,
		CurrentConfig:    func() *config.Config { return &env.active.Load().config },
		CurrentOptions:   func() *compose.Options { return &env.active.Load().options },
		CurrentIncludes:  func() []nginxconf.Include { return env.active.Load().included.LastGood },
		SavedObjectNames: d.plane.loggedObjectKeys, // lists the objects in nginx's state log on disk
		LoopStatus:       d.loopStatus,
		NewestObjects:    func() *snapshot.Snapshot { return d.syncer.newestObjects() }, // a closure, because d.syncer is still nil
		Manifests:        d.inputs.manifests,
		Cluster:          d.inputs.source.cluster,
		Proxy:            d.plane.control,
		ProxyProcess:     func() *nginxproc.Proxy { return d.plane.proxy },
		ForwardingStats:  d.plane.kernel.FetchStats, // fetches the kernel's TCP and UDP counters
		Validator:        d.plane.validator(),
		Traffic:          &d.telemetry.traffic,
		Metrics:          d.telemetry.metrics,
		Tokens:           tokens,
	}
}

// close releases the files and sockets in reverse order. All parts must have stopped.
func (d *daemon) close() error {
	var errs []error
	for _, release := range slices.Backward(d.closers) {
		errs = append(errs, release())
	}
	return errors.Join(errs...)
}
