// Package servedstate is the component that compares what this host serves with what its partners serve. vip/served makes the decisions.
// This package feeds it with sync runs, exchanges its reports, stores its memory, and lists the clusters again when it asks for that.
package servedstate

import (
	"context"
	"fmt"
	"log/slog"
	"net/http"
	"sync"
	"sync/atomic"
	"time"

	"headgate/component"
	"headgate/component/clusters"
	"headgate/group"
	"headgate/group/gossip"
	"headgate/internal/health"
	"headgate/internal/statefile"
	"headgate/internal/tick"
	"headgate/internal/wakeup"
	"headgate/sync/source/kubewatch"
	"headgate/vip/served"
)

// savePause bounds how often the memory is written in a busy cluster.
const savePause = 5 * time.Second

// Daemon is what the component needs beyond the component.Host.
type Daemon struct {
	// Watch is nil unless the home is a cluster.
	Watch *kubewatch.Source
	// Failing reports that the home cannot be read, and Holding that its loss guard holds objects back.
	Failing, Holding func() bool
	// Beats is the heartbeat counter of the reconcile loop.
	Beats func() uint64
}

// Keeper is the Service of the component. It is safe for concurrent use.
type Keeper struct {
	host     *component.Host
	daemon   Daemon
	clusters *clusters.Manager
	log      *slog.Logger

	lastRun atomic.Pointer[component.Sync]
	synced  chan struct{} // capacity 1: only the newest sync run counts
	unsaved chan struct{} // capacity 1: the tracker's memory has changed

	mu       sync.Mutex // guards the fields below
	tracker  *served.Tracker
	members  []string
	expected int
	observed bool // the tracker has seen a sync run
}

// Component always runs, because a reload can add the host to a group. The Keeper is nil if Host.Private is set.
func Component(h *component.Host, d Daemon, manager *clusters.Manager) (component.Component, *Keeper) {
	c := component.Component{Name: "served-state"}
	if h.Private {
		return c, nil
	}
	k := &Keeper{host: h, daemon: d, log: h.Log.With("component", c.Name), synced: make(chan struct{}, 1), unsaved: make(chan struct{}, 1)}
	k.clusters = manager
	k.tracker = served.NewTracker(time.Now(), served.Memory{})
	c.Tasks = []component.Task{{Start: k.load, Run: k.observe}, {Run: k.exchange}, {Run: k.keepSaved}}
	c.AfterSync = k.afterSync
	c.Conditions = k.conditions
	c.Topics = map[gossip.Topic]http.Handler{topic: group.Handler(k.respond)}
	return c, k
}

func (k *Keeper) afterSync(run component.Sync) {
	k.lastRun.Store(&run)
	if k.host.InGroup() {
		wakeup.Send(k.synced)
	}
}

// with calls use with the tracker, and has its memory saved if that changes.
func (k *Keeper) with(use func(t *served.Tracker, now time.Time)) {
	k.mu.Lock()
	defer k.mu.Unlock()
	before := k.tracker.Memory()
	use(k.tracker, time.Now())
	if k.tracker.Memory() != before {
		wakeup.Send(k.unsaved)
	}
}

func (k *Keeper) load(context.Context) error {
	memory, err := statefile.Load(k.host.Paths.Served, statefile.JSON[served.Memory])
	if err != nil {
		k.log.Warn("the record of the served state is damaged: this host learns the group's cluster from its partners", "err", err)
	}
	if k.host.FirstStart { // without a state log, the proxy does not serve what the file describes
		memory = served.Memory{Group: memory.Group}
	}
	k.mu.Lock()
	defer k.mu.Unlock()
	k.tracker = served.NewTracker(time.Now(), memory)
	k.expected = k.host.Config.Gossip.OtherMembers(k.host.Name)
	k.tracker.SetMembers(nil, k.expected)
	return nil
}

// keepSaved does not fail on a full disk. The status already reports that, and an outdated file only makes the state look older.
func (k *Keeper) keepSaved(ctx context.Context) error {
	failing := false
	save := func() {
		var memory served.Memory
		k.with(func(t *served.Tracker, _ time.Time) { memory = t.Memory() })
		err := statefile.Save(k.host.Paths.Served, memory, 0o640)
		if err != nil && !failing {
			k.log.Warn("cannot save the record of the served state", "err", err)
		}
		if failing = err != nil; failing {
			wakeup.Send(k.unsaved)
		}
	}
	for ctx.Err() == nil {
		select {
		case <-ctx.Done():
		case <-k.unsaved:
			save()
		}
		select {
		case <-ctx.Done():
		case <-tick.After(savePause):
		}
	}
	if len(k.unsaved) > 0 {
		save()
	}
	return nil
}

// Summary returns what the VIP process sends to the other hosts, and the fault that lowers this host's grade, if any.
func (k *Keeper) Summary() (s served.Summary, found served.Finding) {
	if !k.host.InGroup() {
		return s, found
	}
	hasSynced := !k.host.Loop().LastPass.IsZero()
	k.with(func(t *served.Tracker, now time.Time) {
		s = t.Summary(now)
		found = t.Finding(now)
		if hasSynced && !k.observed { // the summary still describes the state from before the restart
			s.Flags |= served.Unchecked
		}
	})
	return s, found
}

// Accept carries out `headgate accept`. It returns a sentence about what has changed, or "".
func (k *Keeper) Accept() (accepted string, err error) {
	var fault served.Fault
	k.with(func(t *served.Tracker, now time.Time) { fault, err = t.Accept(now) })
	switch fault {
	case served.OtherCluster:
		return "the cluster of this host is now the group's, and hosts that read another one hand over their addresses", nil
	case served.MissingRoutes:
		return "this host may take addresses, although it lacks most routes of its group", nil
	default:
		return "", err
	}
}

func (k *Keeper) conditions() health.List {
	_, found := k.Summary()
	return Conditions(found)
}

// Conditions explains a finding to the operator.
func Conditions(found served.Finding) health.List {
	var code health.Code
	var what, advice string
	switch found.Fault {
	case served.OtherCluster:
		code = health.WrongCluster
		what = "this host reads another cluster than its group"
		advice = "correct its configuration or kubeconfig and run `headgate reload`; to move the group to this cluster, run `headgate accept`"
	case served.OutdatedShares:
		code = health.SharesOutdated
		what = "this host does not divide the traffic between the clusters as " + found.Partner + " does"
		advice = "copy the key clusters and its kubeconfigs from that host, and run `headgate reload`"
	case served.MissingRoutes:
		code = health.RoutesMissing
		what = fmt.Sprintf("this host lacks most of the routes that %s serves", found.Partner)
		advice = "check its kubeconfig or manifests; if the routes are gone on purpose, run `headgate accept` on each host"
	case served.MissedChanges:
		code = health.BehindPartner
		what = fmt.Sprintf("%s serves changes that this host has not applied", found.Partner)
		advice = "check this host's connection to the API server, including any proxy that could delay watches"
	default:
		return nil
	}
	return health.List{health.New(code, "%s: %s", what, advice).LoweringGrade(what)}
}
