// Package podreach connects the planner in gateway/reach, which decides how this host reaches pods, to the real network. It requests
// the routes and probes that a plan asks for, and feeds their results into the next plan. It makes no decisions itself.
//
// The daemon calls Plan each time it updates the proxy, so that the proxy's endpoints and the kernel's routes always come from the same
// plan.
package podreach

import (
	"context"
	"log/slog"
	"net/netip"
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

// probeTimeout allows for one retransmitted SYN, which the kernel sends after 1 s. A blocked network path is marked as down after 3.4 s:
// two timeouts of 1.2 s, plus a pause of 1 s between the two probes.
const (
	probeTimeout      = 1200 * time.Millisecond
	failuresUntilDown = 2 // consecutive failed probes that mark a path as down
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
	hostWatcher    *hostnet.Watcher // nil if the network cannot be read
	hostWatcherErr error
	routeClient    *noderoutes.Client
	nodeProber     *nodeprobe.Prober
	serviceProber  *nodeprobe.Services
	changed        chan struct{} // capacity 1: changes coalesce
	// noNodes is set while the input has no Kubernetes Nodes, so that there is nothing to route to.
	noNodes atomic.Bool

	mu           sync.Mutex // guards all below
	planner      *reach.Planner
	plan         reach.Plan
	appliedTable *reach.Table // the last table that the proxy has received; an unchanged table keeps its pointer
	timer        *time.Timer
	changeLog    changeLogger
}

// New returns a Manager. If the host's network cannot be read, it logs that and plans nothing, so the proxy uses all endpoints unchanged.
func New(c Config) *Manager {
	m := &Manager{
		changed: make(chan struct{}, 1), planner: reach.NewPlanner(), plan: reach.Plan{Table: &reach.Table{}},
		changeLog: changeLogger{log: c.Log},
	}
	m.noNodes.Store(true)
	m.routeClient = noderoutes.NewClient(c.Socket, m.routesChanged, c.Log)
	m.nodeProber = nodeprobe.New(nodeprobe.Config{
		Changed: m.requestPlan, Interval: c.ProbeInterval, Timeout: probeTimeout, Fall: failuresUntilDown,
	})
	m.serviceProber = nodeprobe.NewServices(nodeprobe.Config{Changed: m.requestPlan, Interval: c.ProbeInterval, Timeout: probeTimeout})
	m.hostWatcher, m.hostWatcherErr = hostnet.NewWatcher(c.VIPs, m.requestPlan, c.Log)
	if m.hostWatcherErr != nil {
		c.Log.Error("the routes of this host cannot be read: endpoints are used as they are", "err", m.hostWatcherErr)
	}
	return m
}

// Run watches the network and runs the probes until ctx is cancelled. The routes stay in the kernel afterwards.
func (m *Manager) Run(ctx context.Context) error {
	g, ctx := errgroup.WithContext(ctx)
	g.Go(func() error { return m.routeClient.Run(ctx) })
	g.Go(func() error { return m.nodeProber.Run(ctx) })
	g.Go(func() error { return m.serviceProber.Run(ctx) })
	if m.hostWatcherErr == nil {
		g.Go(func() error { return m.hostWatcher.Run(ctx) })
	}
	select {
	case <-m.routeClient.Ready():
		m.routesChanged()
	case <-ctx.Done():
	}
	return g.Wait()
}

// Host returns the host's network, which is empty if it cannot be read.
func (m *Manager) Host() reach.Host {
	if m.hostWatcherErr != nil {
		return reach.Host{}
	}
	return m.hostWatcher.Host()
}

// Changed signals that Plan should be called again.
func (m *Manager) Changed() <-chan struct{} { return m.changed }

func (m *Manager) requestPlan() { wakeup.Send(m.changed) }

// If there are no Nodes, a plan is needed only if some routes are still installed, because they must be removed.
func (m *Manager) routesChanged() {
	hasNodes := !m.noNodes.Load()
	if hasNodes || len(m.routeClient.Observed().Routes) > 0 {
		m.requestPlan()
	}
}

// Plan adds the observed network state and probe results to the input, and computes a new plan. It requests that plan's routes and
// probes without waiting for them.
func (m *Manager) Plan(input reach.Input) reach.Plan {
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.hostWatcherErr != nil {
		return m.plan
	}
	hasNodes := reach.HasNodes(input.Snapshot)
	m.noNodes.Store(!hasNodes)
	input.Host = m.hostWatcher.Host()
	input.Probes = m.nodeProber.Results()
	input.LastPlanIsApplied = m.appliedTable == m.plan.Table // true if the proxy has received the previous plan
	awaitingRoutes := false
	select {
	case <-m.routeClient.Ready():
		input.Observed = m.routeClient.Observed()
	default: // the VIP process has not reported the installed routes yet
		input.Observed.UnavailableReason = "it has not answered yet"
		awaitingRoutes = hasNodes
	}
	previousTable := m.plan.Table
	m.plan = m.planner.Plan(input)
	m.plan.HasPendingWork = m.plan.HasPendingWork || awaitingRoutes
	m.executePlan()
	if m.plan.Table != previousTable {
		m.changeLog.logWayChanges(m.planner)
	}
	return m.plan
}

// The caller must hold the lock.
func (m *Manager) executePlan() {
	if desired := m.plan.Desired; desired != nil {
		m.routeClient.Set(*desired)
		m.changeLog.logFreeze(desired.LowerPriorityReason)
	}
	m.nodeProber.Set(m.plan.ProbeTargets)
	m.nodeProber.Recheck(m.plan.Recheck...)
	if m.timer != nil {
		m.timer.Stop()
	}
	if !m.plan.NextPlanAt.IsZero() {
		m.timer = time.AfterFunc(time.Until(m.plan.NextPlanAt), m.requestPlan)
	}
}

// ProbeServices sets the Services to probe, and returns those that are currently failing. It probes nothing if there are no Nodes, or
// while this host cannot reach most of them, because every Service would then look blocked.
//
// A firewall may block one source address but not another, so each probe uses the same source as the real traffic.
func (m *Manager) ProbeServices(paths func() []reach.ServicePath, snat reach.SNAT) []reach.ServiceVerdict {
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.hostWatcherErr != nil || m.noNodes.Load() || m.planner.Frozen() {
		m.serviceProber.Set(reach.ServiceProbes{})
		return nil
	}
	m.serviceProber.Set(reach.ServiceProbes{Paths: paths, Table: m.plan.Table, Host: m.hostWatcher.Host(), SNAT: snat})
	return m.serviceProber.Failing()
}

func (m *Manager) ServiceVerdicts() []reach.ServiceVerdict { return m.serviceProber.Verdicts() }

func (m *Manager) MarkApplied() {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.appliedTable = m.plan.Table
}

// Waiting reports whether the last plan is still waiting for the first results of probes or routes.
func (m *Manager) Waiting() bool {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.plan.HasPendingWork
}

func (m *Manager) Summary() reach.Summary {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.planner.Summary()
}

func (m *Manager) Report() reach.Report {
	m.mu.Lock()
	defer m.mu.Unlock()
	r := m.planner.Report()
	if m.hostWatcherErr != nil {
		r.Notes = append(r.Notes, "the routes of this host cannot be read: "+m.hostWatcherErr.Error())
	}
	return r
}
