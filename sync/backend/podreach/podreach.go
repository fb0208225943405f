// Package podreach connects the planner in gateway/reach, which decides how this host reaches pods, to the real network. It requests
// the routes and probes that a plan asks for, and feeds their results into the next plan. It makes no decisions itself.
// The daemon calls Plan in each reconcile pass, so that the proxy's endpoints and the kernel's routes always come from the same plan.
package podreach

import (
	"context"
	"log/slog"
	"net/netip"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/sync/errgroup"

	"headgate/gateway/reach"
	"headgate/internal/wakeup"
	"headgate/sync/backend/hostnet"
	"headgate/sync/backend/nodeprobe"
	"headgate/sync/backend/noderoutes"
)

// With these values, a blocked network path is noticed 3.4 s after its next probe is due. The timeout allows for one retransmitted SYN.
const (
	probeTimeout = 1200 * time.Millisecond
	probeFall    = 2 // consecutive failed probes that mark a path as down
)

// Config configures a Manager.
type Config struct {
	Socket        string // Unix socket of the privileged VIP process, which installs the routes
	VIPs          []netip.Addr
	ProbeInterval time.Duration
	Log           *slog.Logger
}

// Manager connects the planner to the host's network, the probers and the VIP process. It is safe for concurrent use.
type Manager struct {
	host     *hostnet.Watcher // nil if the network cannot be read
	hostErr  error
	routes   *noderoutes.Client  // asks the VIP process to install routes
	prober   *nodeprobe.Prober   // probes the path to each node
	services *nodeprobe.Services // probes the pods of each Service
	changed  chan struct{}       // capacity 1: changes coalesce
	// noNodes is set while the cluster has no Nodes. Reports of the VIP process then trigger a new plan only if routes are still installed.
	noNodes atomic.Bool

	mu        sync.Mutex // guards all below
	planner   *reach.Planner
	plan      reach.Plan
	aborting  []netip.Prefix // the unreachable networks of the last plan that the proxy has received
	applied   *reach.Table   // that plan's table of reachable pods; compared by pointer
	timer     *time.Timer    // signals Changed when the plan asks to be recomputed
	changeLog changeLogger
}

// New returns a Manager. If the host's network cannot be read, it logs that and plans nothing, so the proxy uses all endpoints unchanged.
func New(c Config) *Manager {
	m := &Manager{
		changed: make(chan struct{}, 1), planner: reach.NewPlanner(), plan: reach.Plan{Table: &reach.Table{}},
		changeLog: changeLogger{log: c.Log},
	}
	m.noNodes.Store(true)
	m.routes = noderoutes.NewClient(c.Socket, m.routesChanged, c.Log)
	m.prober = nodeprobe.New(nodeprobe.Config{Changed: m.signal, Interval: c.ProbeInterval, Timeout: probeTimeout, Fall: probeFall})
	m.services = nodeprobe.NewServices(nodeprobe.Config{Changed: m.signal, Interval: c.ProbeInterval, Timeout: probeTimeout})
	m.host, m.hostErr = hostnet.NewWatcher(c.VIPs, m.signal, c.Log)
	if m.hostErr != nil {
		c.Log.Error("the routes of this host cannot be read: endpoints are used as they are", "err", m.hostErr)
	}
	return m
}

// Run watches the network and runs the probes until ctx is cancelled. The routes stay in the kernel afterwards.
func (k *Manager) Run(ctx context.Context) error {
	g, ctx := errgroup.WithContext(ctx)
	g.Go(func() error { return k.routes.Run(ctx) })
	g.Go(func() error { return k.prober.Run(ctx) })
	g.Go(func() error { return k.services.Run(ctx) })
	if k.hostErr == nil {
		g.Go(func() error { return k.host.Run(ctx) })
	}
	// Plan again as soon as the existing routes are known.
	select {
	case <-k.routes.Ready():
		k.routesChanged()
	case <-ctx.Done():
	}
	return g.Wait()
}

// Changed signals that Plan should be called again.
func (k *Manager) Changed() <-chan struct{} { return k.changed }

func (k *Manager) signal() { wakeup.Send(k.changed) }

func (k *Manager) routesChanged() {
	hasNodes := !k.noNodes.Load()
	if hasNodes || len(k.routes.Observed().Routes) > 0 {
		k.signal()
	}
}

// Plan adds the observed network state and probe results to the input, and computes a new plan. It requests that plan's routes and
// probes without waiting for them.
func (k *Manager) Plan(input reach.Input) reach.Plan {
	k.mu.Lock()
	defer k.mu.Unlock()
	if k.hostErr != nil {
		return k.plan
	}
	hasNodes := reach.HasNodes(input.Snapshot)
	k.noNodes.Store(!hasNodes)
	input.Host = k.host.Host()
	input.Probes = k.prober.Results()
	input.Applied = k.applied == k.plan.Table // true if the proxy has received the previous plan
	awaitingRoutes := false
	select {
	case <-k.routes.Ready():
		input.Observed = k.routes.Observed()
	default: // the VIP process has not reported the installed routes yet
		input.Observed.UnavailableReason = "it has not answered yet"
		awaitingRoutes = hasNodes
	}
	before := k.plan.Table
	k.plan = k.planner.Plan(input)
	k.plan.Waiting = k.plan.Waiting || awaitingRoutes
	// Carry out the plan: request its routes, start its probes, and schedule the next plan.
	if d := k.plan.Desired; d != nil {
		k.routes.Set(restrictUnreachable(*d, k.aborting))
		// If most nodes become unreachable at once, this host is probably at fault. The planner is then "frozen", and sets this reason.
		k.changeLog.logFreeze(d.LowerPriorityReason)
	}
	k.prober.Set(k.plan.Targets)
	k.prober.Recheck(k.plan.Recheck...)
	if k.timer != nil {
		k.timer.Stop()
	}
	if !k.plan.Next.IsZero() {
		k.timer = time.AfterFunc(time.Until(k.plan.Next), k.signal)
	}
	if k.plan.Table != before {
		k.changeLog.logWayChanges(k.planner) // a "way" is how pods are reached, such as by IP route or by NodePort
	}
	return k.plan
}

// ProbeServices sets the Services to probe, and returns those that are currently failing. It probes nothing if there are no Nodes, or
// while this host cannot reach most of them, because every Service would then look blocked.
func (k *Manager) ProbeServices(paths func() []reach.ServicePath, snat reach.SNAT) []reach.ServiceVerdict {
	k.mu.Lock()
	defer k.mu.Unlock()
	if k.hostErr != nil || k.noNodes.Load() || k.planner.Frozen() {
		k.services.Set(reach.ServiceProbes{})
		return nil
	}
	k.services.Set(reach.ServiceProbes{Paths: paths, Table: k.plan.Table, Host: k.host.Host(), SNAT: snat})
	return k.services.Failing()
}

// ServiceVerdicts returns the probe results of all Services.
func (k *Manager) ServiceVerdicts() []reach.ServiceVerdict { return k.services.Verdicts() }

// Applied records that the proxy has received the endpoints of the last plan. Only now may connections to newly unreachable nodes be
// aborted.
func (k *Manager) Applied() {
	k.mu.Lock()
	defer k.mu.Unlock()
	k.applied = k.plan.Table
	if d := k.plan.Desired; d != nil {
		k.aborting = d.Unreachable
		k.routes.Set(*d)
	}
}

// restrictUnreachable keeps only those networks in d.Unreachable that are in the sorted list knownToProxy. The VIP process aborts all
// stuck connections to these networks. If it did so before the proxy had the new endpoints, the proxy would retry on the old
// endpoints.
func restrictUnreachable(d reach.Desired, allowed []netip.Prefix) reach.Desired {
	d.Unreachable = slices.DeleteFunc(slices.Clone(d.Unreachable), func(p netip.Prefix) bool {
		_, found := slices.BinarySearchFunc(allowed, p, netip.Prefix.Compare)
		return !found
	})
	return d
}

// Waiting reports whether the last plan is still waiting for the first results of probes or routes.
func (k *Manager) Waiting() bool {
	k.mu.Lock()
	defer k.mu.Unlock()
	return k.plan.Waiting
}

// Summary returns counts of the network paths and routes to nodes.
func (k *Manager) Summary() reach.Summary {
	k.mu.Lock()
	defer k.mu.Unlock()
	return k.planner.Summary()
}

// Report describes how each node's pods are reached.
func (k *Manager) Report() reach.Report {
	k.mu.Lock()
	defer k.mu.Unlock()
	r := k.planner.Report()
	if k.hostErr != nil {
		r.Notes = append(r.Notes, "the routes of this host cannot be read: "+k.hostErr.Error())
	}
	return r
}
