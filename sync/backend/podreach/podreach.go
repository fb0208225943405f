// Package podreach keeps routes and probes equal to what gateway/reach plans, and brings their results back to it. The reconcile loop
// calls Plan in each pass, so that peers and routes always follow from the same plan. The package decides nothing.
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

// With these, a blocked way is noticed 3.4 s after the next probe is due. The time-out leaves room for one retransmitted SYN.
const (
	probeTimeout = 1200 * time.Millisecond
	probeFall    = 2
)

// Config is what a Keeper works with.
type Config struct {
	Socket        string // of the VIP process
	VIPs          []netip.Addr
	ProbeInterval time.Duration
	Log           *slog.Logger
}

// Keeper ties the planner to the host's network, the prober and the VIP process. It is safe for concurrent use.
type Keeper struct {
	host     *hostnet.Watcher // nil if the network cannot be read
	hostErr  error
	routes   *noderoutes.Client
	prober   *nodeprobe.Prober
	services *nodeprobe.Services
	changed  chan struct{} // capacity 1: changes coalesce
	// idle is set while there are no nodes. The VIP process then matters only if it has routes.
	idle atomic.Bool

	mu       sync.Mutex // guards all below
	planner  *reach.Planner
	plan     reach.Plan
	aborting []netip.Prefix // what was unreachable in the plan that was applied last
	applied  *reach.Table   // the last one that the proxy got
	timer    *time.Timer
	journal  journal
}

// New makes a Keeper. If the host's network cannot be read, that is logged and endpoints are used as they are.
func New(c Config) *Keeper {
	k := &Keeper{changed: make(chan struct{}, 1), planner: reach.NewPlanner(), plan: reach.Plan{Table: &reach.Table{}}, journal: journal{log: c.Log}}
	k.idle.Store(true)
	k.routes = noderoutes.NewClient(c.Socket, k.routesChanged, c.Log)
	k.prober = nodeprobe.New(nodeprobe.Config{Changed: k.signal, Interval: c.ProbeInterval, Timeout: probeTimeout, Fall: probeFall})
	k.services = nodeprobe.NewServices(nodeprobe.Config{Changed: k.signal, Interval: c.ProbeInterval, Timeout: probeTimeout})
	if k.host, k.hostErr = hostnet.NewWatcher(c.VIPs, k.signal, c.Log); k.hostErr != nil {
		c.Log.Error("the routes of this host cannot be read: endpoints are used as they are", "err", k.hostErr)
	}
	return k
}

// Run watches and probes until ctx ends. The routes stay.
func (k *Keeper) Run(ctx context.Context) error {
	g, ctx := errgroup.WithContext(ctx)
	g.Go(func() error { return k.routes.Run(ctx) })
	g.Go(func() error { return k.prober.Run(ctx) })
	g.Go(func() error { return k.services.Run(ctx) })
	if k.hostErr == nil {
		g.Go(func() error { return k.host.Run(ctx) })
	}
	select {
	case <-k.routes.Ready():
		k.routesChanged()
	case <-ctx.Done():
	}
	return g.Wait()
}

// Changed signals that another plan is due.
func (k *Keeper) Changed() <-chan struct{} { return k.changed }

func (k *Keeper) signal() { wakeup.Send(k.changed) }

func (k *Keeper) routesChanged() {
	if !k.idle.Load() || len(k.routes.Observed().Routes) > 0 {
		k.signal()
	}
}

// Plan completes in with what was observed, plans, and asks for the routes and probes of the plan. It does not block.
func (k *Keeper) Plan(in reach.Input) reach.Plan {
	k.mu.Lock()
	defer k.mu.Unlock()
	if k.hostErr != nil {
		return k.plan
	}
	k.idle.Store(!reach.HasNodes(in.Snapshot))
	in.Host, in.Probes, in.Applied = k.host.Host(), k.prober.Results(), k.applied == k.plan.Table
	unheard := false
	select {
	case <-k.routes.Ready():
		in.Observed = k.routes.Observed()
	default:
		in.Observed.Unavailable, unheard = "it has not answered yet", !k.idle.Load()
	}
	before := k.plan.Table
	k.plan = k.planner.Plan(in)
	k.plan.Waiting = k.plan.Waiting || unheard
	if d := k.plan.Desired; d != nil {
		k.routes.Set(abortingOnly(*d, k.aborting))
		k.journal.freeze(d.LowerPriority)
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
		k.journal.ways(k.planner)
	}
	return k.plan
}

// ProbeServices replaces the paths that are probed, and returns the verdicts that are problems. Nothing is probed without Nodes, or while
// this host has lost most of them, because every Service would look blocked then.
func (k *Keeper) ProbeServices(paths func() []reach.ServicePath, snat reach.SNAT) []reach.ServiceVerdict {
	k.mu.Lock()
	defer k.mu.Unlock()
	if k.hostErr != nil || k.idle.Load() || k.planner.Frozen() {
		k.services.Set(reach.ServiceProbes{})
		return nil
	}
	k.services.Set(reach.ServiceProbes{Paths: paths, Table: k.plan.Table, Host: k.host.Host(), SNAT: snat})
	return k.services.Failing()
}

// ServiceVerdicts returns what the probes of all Services have shown.
func (k *Keeper) ServiceVerdicts() []reach.ServiceVerdict { return k.services.Verdicts() }

// Applied notes that the proxy has the peers of the last plan.
func (k *Keeper) Applied() {
	k.mu.Lock()
	defer k.mu.Unlock()
	k.applied = k.plan.Table
	if d := k.plan.Desired; d != nil {
		k.aborting = d.Unreachable
		k.routes.Set(*d)
	}
}

// abortingOnly limits d.Unreachable to a sorted list. A request that is aborted before the proxy has the new peers would
// be retried on the old ones.
func abortingOnly(d reach.Desired, allowed []netip.Prefix) reach.Desired {
	d.Unreachable = slices.DeleteFunc(slices.Clone(d.Unreachable), func(p netip.Prefix) bool {
		_, found := slices.BinarySearchFunc(allowed, p, netip.Prefix.Compare)
		return !found
	})
	return d
}

// Waiting reports whether the last plan lacks first results.
func (k *Keeper) Waiting() bool {
	k.mu.Lock()
	defer k.mu.Unlock()
	return k.plan.Waiting
}

// Summary counts ways and routes.
func (k *Keeper) Summary() reach.Summary {
	k.mu.Lock()
	defer k.mu.Unlock()
	return k.planner.Summary()
}

// Report describes the nodes.
func (k *Keeper) Report() reach.Report {
	k.mu.Lock()
	defer k.mu.Unlock()
	r := k.planner.Report()
	if k.hostErr != nil {
		r.Notes = append(r.Notes, "the routes of this host cannot be read: "+k.hostErr.Error())
	}
	return r
}
