package daemon

import (
	"cmp"
	"context"
	"net/netip"
	"sync"
	"sync/atomic"
	"time"

	"headgate/api"
	"headgate/api/admin"
	"headgate/api/vipclient"
	"headgate/component"
	"headgate/gateway/compose"
	"headgate/gateway/luastate"
	"headgate/gateway/model"
	"headgate/gateway/snapshot"
	"headgate/gateway/translate/gatewayapi"
	"headgate/internal/wakeup"
	"headgate/ops/changes"
	"headgate/ops/symptoms"
	"headgate/sync/assemble"
	"headgate/sync/reconcile"
	"headgate/sync/source/layers"
	"headgate/sync/source/lossguard"
	"headgate/sync/status/kubestatus"
	"headgate/sync/status/programmed"
)

// syncer connects the reconcile loop to its inputs and to the data plane. It also knows the result of the last sync run.
type syncer struct {
	env        *environment
	inputs     *buildInputs
	plane      *dataPlane
	translator *configTranslator
	components *components

	loop *reconcile.Loop
	// objects is what the loop reads: the source, behind the loss guard, with the layers of the components on top.
	objects    *layers.Stack
	problems   *kubestatus.ProblemLog
	buildTimer symptoms.BuildTimer
	// history lists the recent pushes and reloads.
	history *changes.History
	// outline describes the routes in the state log, for the time before the first build. It is dropped once a build has been applied.
	outline atomic.Pointer[func() *compose.Result]
	// loaded (capacity 1) signals that a complete state is served.
	loaded chan struct{}
}

func newSyncer(env *environment, inputs *buildInputs, plane *dataPlane, translator *configTranslator, cs *components) *syncer {
	sy := &syncer{
		env: env, inputs: inputs, plane: plane, translator: translator, components: cs,
		problems: kubestatus.NewProblemLog(env.log.With("component", "build")),
		loaded:   make(chan struct{}, 1),
	}
	sy.stackLayers()
	sy.outline.Store(new(sync.OnceValue(func() *compose.Result {
		pointers, _ := plane.stateLog.Held()
		return &compose.Result{Model: luastate.Outline(pointers, plane.stateLog.Body)}
	})))
	return sy
}

// buildLoop puts the first configuration in force, and creates the reconcile loop for it. The loop reports its timings to metrics, and
// each push or reload to events.
func (sy *syncer) buildLoop(ctx context.Context, metrics *admin.Metrics, events *api.Events) {
	f := sy.translator.firstInForce(ctx)
	sy.env.inForce.Store(f)
	builder := &loopBuilder{
		Builder: compose.New(f.options), apiServers: sy.apiServers, edge: &edgeHosts{socket: vipclient.PathsOf(sy.env.config).Socket},
		components: sy.components.all, observe: metrics.ObserveBuild, timer: &sy.buildTimer, log: sy.env.log,
	}
	kept := sy.inputs.lastGood.Load()
	if kept.Classless == nil { // older releases did not store this list, so everything that they served may stay served
		kept.Classless = sy.plane.logged().Served()
	}
	builder.Remember(kept)
	sy.history = changes.New(sy.env.defaultBody, func(e changes.Entry) { events.Publish("change", e) })
	c := reconcile.Config{
		Source: sy.objects, Resolver: sy.inputs.resolver, Providers: sy.inputs.issuers,
		Secrets: sy.inputs.source.secrets, ConfigMaps: sy.inputs.source.configMaps,
		Proxy: sy.plane.proxy, Ports: sy.plane.proxy, StateLog: sy.plane.stateLog,
		Control: timedControl{sy.plane.control, metrics.ObservePush}, AppliedFile: sy.env.paths.Applied,
		Recorder: sy.history, Log: sy.env.log.With("component", "reconcile"),
	}
	if !sy.env.private { // a private gateway neither contacts backends nor changes the host's network
		c.Checker = sy.inputs.checker
		c.Forward = sy.plane.forward
		c.Forwarded = sy.plane.kernel.Changed()
		builder.kernel = sy.plane.kernel
		c.Ways = sy.inputs.ways
		builder.ways = sy.inputs.ways
		c.Streams = sy.plane.relay
		c.Corrections = sy.plane.storedCorrections(sy.components.quarantine)
	}
	sy.configure(&c, f, builder)
	sy.loop = reconcile.New(c)
}

// configure has the loop work with f and its builder.
func (sy *syncer) configure(c *reconcile.Config, f *inForce, builder *loopBuilder) {
	c.Builder = builder
	c.Layout = f.layout
	c.Settings = f.options.Settings
	c.Listeners = f.options.Listeners
	c.Window = time.Duration(f.config.Reconcile.Window)
	c.MaxDelay = time.Duration(f.config.Reconcile.MaxDelay)
	builder.reach = assemble.Reach(f.config)
	builder.compat = f.compat
	builder.options = f.options
	c.Adapt = sy.followConfigMap(f, builder)
	if f.compat.lost {
		c.Listeners = nil // a proxy that is started from the state log would lack restrictions
	}
	saveIncluded := sync.OnceFunc(func() { sy.translator.saveIncluded(f.included) })
	c.Applied = func(p reconcile.Pass) {
		saveIncluded()
		sy.inputs.ways.Applied()
		wakeup.Send(sy.loaded)
		sy.problems.Observe(p.Result.Problems)
		kept := builder.LastGood()
		sy.inputs.lastGood.Keep(kept)
		sy.outline.Store(nil)
		sy.history.Ports(time.Now(), p.Result.Model.Streams)
		sy.components.all.AfterSync(component.Sync{
			Started: p.Started, Config: &f.config, Options: &f.options, Objects: p.Objects, Result: p.Result, Classless: kept.Classless,
		})
		gateways := gatewayapi.StatusesOf(p.Result.Report)
		sy.inputs.source.programmed.Set(programmed.Applied{Statuses: gateways, Leases: p.Result.Leases, VIPs: f.options.VIPs})
		ingresses, problems := withoutShadowed(p.Result)
		sy.inputs.source.afterPass(kubestatus.Desired{
			Snapshot: p.Objects, Served: ingresses, Problems: problems, Classless: kept.Classless, Freed: kept.Freed,
			Classes: p.Result.ListedClasses,
			Leases:  p.Result.Leases, Direct: p.Result.Direct.Addresses, Gateways: gateways, Policies: p.Result.Policies,
			HostAddresses: func() []netip.Addr { return sy.hostAddresses(f) },
		})
	}
}

func (sy *syncer) newestObjects() *snapshot.Snapshot {
	objects, complete := sy.inputs.source.objects.Snapshot()
	if keeper := sy.components.home; keeper != nil && !complete {
		objects = cmp.Or(keeper.Stored(), objects)
	}
	return sy.objects.Preview(objects)
}

// listed is the last build. A daemon that started while its source was away has none, and lists an outline of the last known good state.
func (sy *syncer) listed() (r *compose.Result, built bool) {
	outline := sy.outline.Load() // first: when it is dropped, there is a result
	if r := sy.loop.Status().Result; r != nil {
		return r, true
	}
	return (*outline)(), false
}

// upstreams are those of the last build.
func (sy *syncer) upstreams() []*model.Upstream {
	if r := sy.loop.Status().Result; r != nil {
		return r.Model.Upstreams.Slice()
	}
	return nil
}

// apiServers returns the addresses of the API servers of all clusters.
func (sy *syncer) apiServers() []netip.Addr {
	if manager := sy.components.clusters; manager != nil {
		return manager.APIServers(sy.inputs.source.apiServers())
	}
	return sy.inputs.source.apiServers()
}

// acceptLosses releases what the loss guards of all clusters hold back. If several hold something, it returns the home's report.
func (sy *syncer) acceptLosses() lossguard.Report {
	report := sy.inputs.guard.Accept()
	if manager := sy.components.clusters; manager != nil {
		report = cmp.Or(report, manager.Accept())
	}
	return report
}
