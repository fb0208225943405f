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
	"headgate/ops/diff"
	"headgate/ops/symptoms"
	"headgate/sync/assemble"
	"headgate/sync/reconcile"
	"headgate/sync/source/layers"
	"headgate/sync/source/lossguard"
	"headgate/sync/status/kubestatus"
	"headgate/sync/status/programmed"
)

// syncer connects the reconcile loop to its inputs and outputs. In each "pass", that loop builds routes from the Kubernetes objects, and
// applies them to nginx and the kernel.
type syncer struct {
	env        *environment
	inputs     *buildInputs
	plane      *dataPlane
	translator *configTranslator
	components *components

	loop *reconcile.Loop
	// objects is the loop's input: the source's objects, filtered by the loss guard, plus the objects that components add.
	objects    *layers.Stack
	problems   *kubestatus.ProblemLog
	buildTimer symptoms.BuildTimer
	history    *changes.History
	journal    *changes.Journal
	// Until the first pass, nginx serves the routes that were restored from disk. outline points to a function that summarizes those routes
	// in the form of a build result. It is nil after the first pass.
	outline atomic.Pointer[func() *compose.Result]
	// builderState is what the loop's builder remembered after the last successful pass. previewer starts its builds from it.
	builderState atomic.Pointer[compose.PersistentState]
	previewer    diff.Previewer
	// passSucceeded (capacity 1) is signalled after each successful pass.
	passSucceeded chan struct{}
}

func newSyncer(env *environment, inputs *buildInputs, plane *dataPlane, translator *configTranslator, cs *components) *syncer {
	sy := &syncer{
		env: env, inputs: inputs, plane: plane, translator: translator, components: cs,
		problems:      kubestatus.NewProblemLog(env.log.With("component", "build")),
		journal:       changes.NewJournal(env.log.With("component", "changes")),
		passSucceeded: make(chan struct{}, 1),
	}
	sy.stackLayers()
	readOutline := sync.OnceValue(func() *compose.Result {
		hashByName, _ := plane.stateLog.PointersAndSizes()
		return &compose.Result{Model: luastate.Outline(hashByName, plane.stateLog.Body)}
	})
	sy.outline.Store(&readOutline)
	return sy
}

func (sy *syncer) buildLoop(ctx context.Context, metrics *admin.Metrics, events *api.Events) {
	active := sy.translator.initialConfig(ctx)
	sy.env.active.Store(active)
	builder := &loopBuilder{
		Builder: compose.New(active.options), apiServers: sy.apiServers, edge: &edgeHosts{socket: vipclient.PathsOf(sy.env.config).Socket},
		components: sy.components.all, recordDuration: metrics.ObserveBuild, timer: &sy.buildTimer, log: sy.env.log,
	}
	lastGood := sy.inputs.lastGood.Load()
	// An Ingress that names no class stays served if it was served before. The list Classless remembers these Ingresses across restarts.
	// The list is nil after an upgrade from a release that did not store it. In that case, use all Ingresses of the stored routes.
	if lastGood.Classless == nil {
		lastGood.Classless = sy.plane.storedState().ServedIngresses()
	}
	builder.Restore(lastGood)
	sy.history = changes.New(sy.env.defaultMaxBodyBytes, func(e changes.Entry) { events.Publish("change", e) })
	c := reconcile.Config{
		Source: sy.objects, Resolver: sy.inputs.resolver, Providers: sy.inputs.issuers,
		Secrets: sy.inputs.source.secrets, ConfigMaps: sy.inputs.source.configMaps,
		Proxy: sy.plane.proxy, Ports: sy.plane.proxy, StateLog: sy.plane.stateLog,
		Control: timedControl{sy.plane.control, metrics.ObservePush}, AppliedFile: sy.env.paths.AppliedConf,
		Recorder: sy.history, Log: sy.env.log.With("component", "reconcile"),
	}
	if watcher := sy.inputs.source.watcher; watcher != nil {
		c.Cluster = watcher
	}
	// A command such as `headgate explain` starts a temporary gateway, which must not contact backends or change the host's network.
	if !sy.env.isTemporary {
		c.Checker = sy.inputs.checker
		c.Kernel = loopKernel{sy.plane}
		c.RefreshStreams = sy.plane.refreshStoredStreams
		builder.kernel = sy.plane.kernel
		c.Reachability = sy.inputs.reachability
		builder.reachability = sy.inputs.reachability
		c.Streams = sy.plane.relay
		c.Corrections = sy.plane.storedCorrections(sy.components.quarantine)
	}
	sy.configure(&c, active, builder)
	sy.loop = reconcile.New(c)
}

// builder must have been created with active.options.
func (sy *syncer) configure(loopConfig *reconcile.Config, active *activeConfig, builder *loopBuilder) {
	loopConfig.Builder = builder
	loopConfig.Layout = active.layout
	loopConfig.Settings = active.options.Settings
	loopConfig.Listeners = active.options.Listeners
	loopConfig.Window = time.Duration(active.config.Reconcile.Window)
	loopConfig.MaxDelay = time.Duration(active.config.Reconcile.MaxDelay)
	builder.reach = assemble.ReachOptions(active.config)
	builder.configMap = active.configMap
	builder.options = active.options
	loopConfig.Adapt = sy.followConfigMap(active, builder)
	// If the saved copy of the ConfigMap is lost, its access restrictions are unknown. nginx must not serve the routes from disk then.
	loopConfig.StartWithoutListeners = active.configMap.valuesAreLost
	saveIncluded := sync.OnceFunc(func() { sy.translator.saveIncluded(active.included) })
	loopConfig.OnApplied = func(pass reconcile.Pass) {
		saveIncluded()
		sy.afterPass(pass, active, builder)
	}
}

func (sy *syncer) afterPass(pass reconcile.Pass, active *activeConfig, builder *loopBuilder) {
	sy.inputs.reachability.MarkApplied()
	wakeup.Send(sy.passSucceeded)
	sy.problems.Observe(pass.Result.Problems)
	lastGood := builder.PersistentState()
	sy.inputs.lastGood.Keep(lastGood)
	sy.builderState.Store(&lastGood)
	sy.outline.Store(nil)
	sy.history.RecordPorts(time.Now(), pass.Result.Model.Streams)
	sy.journal.Record(time.Now(), pass.Revision, pass.Objects, pass.Result)
	sy.components.all.AfterSync(component.Sync{
		Started: pass.Started, Config: &active.config, Options: &active.options, Objects: pass.Objects, Result: pass.Result,
		Classless: lastGood.Classless,
	})

	// Record which Gateways and addresses this host serves. The host that writes the Gateways' status asks all hosts of the group for that.
	gateways := gatewayapi.StatusesOf(pass.Result.Report)
	sy.inputs.source.programmed.Set(programmed.Applied{Statuses: gateways, Leases: pass.Result.Leases, VIPs: active.options.VIPs})

	ingresses, problems := withoutShadowed(pass.Result)
	sy.inputs.source.afterReconcile(kubestatus.Desired{
		Snapshot:              pass.Objects,
		ServedIngresses:       ingresses,
		Problems:              problems,
		Classless:             lastGood.Classless,
		FreedAddresses:        lastGood.ReleasedAddresses,
		Classes:               pass.Result.ListedClasses,
		AddressAllocations:    pass.Result.Leases,
		ServicesOnHosts:       pass.Result.ServicesOnHosts,
		DirectReturnAddresses: pass.Result.DirectReturn.Addresses,
		Gateways:              gateways,
		Policies:              pass.Result.Policies,
		HostAddresses:         func() []netip.Addr { return sy.hostAddresses(active) },
	})
}

func (sy *syncer) newestObjects() *snapshot.Snapshot {
	objects, complete := sy.inputs.source.objects.Snapshot()
	// Until the cluster has been read completely, prefer the stored copy of its objects.
	if home := sy.components.home; home != nil && !complete {
		objects = cmp.Or(home.Stored(), objects)
	}
	return sy.objects.Preview(objects)
}

func (sy *syncer) latestResult() (r *compose.Result, built bool) {
	// Load the outline before the result. The outline becomes nil only after a result exists, so one of the two is always available.
	outline := sy.outline.Load()
	if r := sy.loop.Status().Result; r != nil {
		return r, true
	}
	return (*outline)(), false
}

func (sy *syncer) upstreams() []*model.Upstream {
	if r := sy.loop.Status().Result; r != nil {
		return r.Model.Upstreams.Slice()
	}
	return nil
}

func (sy *syncer) apiServers() []netip.Addr {
	if manager := sy.components.clusters; manager != nil {
		return manager.APIServers(sy.inputs.source.apiServers())
	}
	return sy.inputs.source.apiServers()
}

func (sy *syncer) applyHeldDeletions() lossguard.Report {
	report := sy.inputs.lossGuard.Accept()
	if manager := sy.components.clusters; manager != nil {
		reportOfOthers := manager.Accept()
		report = cmp.Or(report, reportOfOthers)
	}
	return report
}
