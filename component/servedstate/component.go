// Package servedstate checks whether this edge host serves the same Kubernetes objects as the other hosts of its group (its partners). A
// host that lags behind, or reads the wrong cluster, then hands its VIPs to a better host.
//
// The decisions are made by a served.Tracker. This package tells the tracker what the proxy serves, and exchanges the tracker's reports
// with the partners. When the tracker asks for it, the package also lists all objects of the Kubernetes clusters again.
//
// The proxy keeps serving while the daemon restarts. So the package saves the tracker's memory (served.Memory) in a file: what the proxy
// serves, when that was last known to be up to date, and which cluster the group should read.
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
	"headgate/config"
	"headgate/group"
	"headgate/group/gossip"
	"headgate/internal/health"
	"headgate/internal/statefile"
	"headgate/internal/wakeup"
	"headgate/sync/source/kubewatch"
	"headgate/vip/served"
)

// savePause is the minimum time between two writes of the tracker's memory.
const savePause = 5 * time.Second

// Daemon holds what this component needs from the daemon, in addition to the component.Host that all components get.
type Daemon struct {
	// Watch reads the "home" cluster, from which the routes come. It is nil if the routes come from manifest files instead.
	Watch              *kubewatch.Source
	IsHomeFailing      func() bool
	IsHoldingDeletions func() bool
	LoopHeartbeats     func() uint64
}

// Monitor runs the tracker. It is safe for concurrent use.
type Monitor struct {
	host     *component.Host
	daemon   Daemon
	clusters *clusters.Manager
	log      *slog.Logger

	lastRun     atomic.Pointer[component.Sync]
	runFinished chan struct{}
	saver       statefile.Saver

	mu                 sync.Mutex // guards the fields below
	tracker            *served.Tracker
	partnerNames       []string
	configuredPartners int
	hasObservedRun     bool // the tracker has seen a result of the reconcile loop since this process started
}

// Component returns the tasks and hooks that the daemon runs for this package, and their Monitor. They run even on a host without
// partners, because a reload can add the host to a group. The exception is a temporary gateway that a CLI command starts for its own
// use (h.IsTemporary): it gets no tasks, and a nil Monitor.
func Component(h *component.Host, d Daemon, manager *clusters.Manager) (component.Component, *Monitor) {
	c := component.Component{Name: "served-state"}
	if h.IsTemporary {
		return c, nil
	}
	monitor := &Monitor{
		host: h, daemon: d, log: h.Log.With("component", c.Name),
		runFinished: make(chan struct{}, 1), saver: statefile.Saver{Pause: savePause},
	}
	monitor.saver.OnFailure = func(err error) { monitor.log.Warn("cannot save the record of the served state", "err", err) }
	monitor.clusters = manager
	monitor.tracker = served.NewTracker(time.Now(), served.Memory{})
	c.Tasks = []component.Task{
		{Start: monitor.load, Run: monitor.observe},
		{Run: monitor.exchange},
		{Run: monitor.saver.Run},
	}
	c.AfterSync = monitor.afterSync
	c.Reconfigure = monitor.reconfigure
	c.Conditions = monitor.conditions
	c.Topics = map[gossip.Topic]http.Handler{topic: group.Handler(monitor.respond)}
	return c, monitor
}

func (monitor *Monitor) afterSync(run component.Sync) {
	monitor.lastRun.Store(&run)
	if monitor.host.InGroup() {
		wakeup.Send(monitor.runFinished)
	}
}

// A change of gossip.members needs a restart of headgate-vip, but the daemon keeps running, and learns of the change only through the
// reload.
func (monitor *Monitor) reconfigure(next *config.Config) {
	count := next.Gossip.CountOtherMembers(monitor.host.Name)
	monitor.withTracker(func(t *served.Tracker, _ time.Time) {
		monitor.configuredPartners = count
		t.SetMembers(monitor.partnerNames, count)
	})
}

func (monitor *Monitor) withTracker(use func(t *served.Tracker, now time.Time)) {
	monitor.mu.Lock()
	defer monitor.mu.Unlock()
	before := monitor.tracker.Memory()
	use(monitor.tracker, time.Now())
	if memory := monitor.tracker.Memory(); memory != before {
		monitor.saver.Request(func() error { return statefile.Save(monitor.host.Paths.ServedCluster, memory, 0o640) })
	}
}

func (monitor *Monitor) load(context.Context) error {
	memory, err := statefile.Load(monitor.host.Paths.ServedCluster, statefile.JSON[served.Memory])
	if err != nil {
		monitor.log.Warn("the record of the served state is damaged: this host learns the group's cluster from the other edge hosts", "err", err)
	}
	// FirstStart means that the daemon has found no saved state for the proxy, so the proxy serves nothing, whatever the memory says. Keep
	// only which cluster the group should read.
	if monitor.host.FirstStart {
		memory = served.Memory{GroupCluster: memory.GroupCluster}
	}
	monitor.mu.Lock()
	defer monitor.mu.Unlock()
	monitor.tracker = served.NewTracker(time.Now(), memory)
	monitor.configuredPartners = monitor.host.CurrentConfig().Gossip.CountOtherMembers(monitor.host.Name)
	monitor.tracker.SetMembers(nil, monitor.configuredPartners) // no partner is known by name yet
	return nil
}

// Summary describes the served state, for the heartbeats that this host sends to its partners. The finding names any fault that the
// comparison with the partners has revealed, such as reading another cluster.
func (monitor *Monitor) Summary() (s served.Summary, finding served.Finding) {
	if !monitor.host.InGroup() {
		return s, finding
	}
	hasSynced := !monitor.host.LoopStatus().LastPass.IsZero()
	monitor.withTracker(func(t *served.Tracker, now time.Time) {
		s = t.Summary(now)
		finding = t.Finding(now)
		// Just after a restart, the reconcile loop may have updated the proxy before the tracker has seen the result. The summary then still
		// describes what the proxy served before the restart. The flag Unchecked tells the partners not to rely on it.
		if hasSynced && !monitor.hasObservedRun {
			s.Flags |= served.Unchecked
		}
	})
	return s, finding
}

// Accept carries out `headgate accept`. With that command, the operator confirms that this host is meant to read another cluster than its
// partners, or to lack most of their routes. Accept returns a sentence about what has changed, or "".
func (monitor *Monitor) Accept() (accepted string, err error) {
	var fault served.Fault
	monitor.withTracker(func(t *served.Tracker, now time.Time) { fault, err = t.Accept(now) })
	switch fault {
	case served.OtherCluster:
		return "the group now uses this host's cluster; hosts that read another cluster hand over their addresses", nil
	case served.MissingRoutes:
		return "this host may take addresses, although it lacks most routes of its group", nil
	default:
		return "", err
	}
}

func (monitor *Monitor) conditions() health.List {
	_, finding := monitor.Summary()
	return Conditions(finding)
}

// Conditions explains a finding to the operator.
func Conditions(finding served.Finding) health.List {
	var code health.Code
	var description, advice string
	switch finding.Fault {
	case served.OtherCluster:
		code = health.WrongCluster
		description = "this host reads another cluster than its group"
		advice = "correct its configuration or kubeconfig and run `headgate reload`; to move the group to this cluster, run `headgate accept`"
	case served.OutdatedShares:
		code = health.SharesOutdated
		description = "this host does not divide the traffic between the clusters as " + finding.Partner + " does"
		advice = "copy the setting clusters and its kubeconfigs from that host, and run `headgate reload`"
	case served.MissingRoutes:
		code = health.RoutesMissing
		description = fmt.Sprintf("this host lacks most of the routes that %s serves", finding.Partner)
		advice = "check its kubeconfig or manifests; if the routes are gone on purpose, run `headgate accept` on each host"
	case served.MissedChanges:
		code = health.BehindPartner
		description = fmt.Sprintf("%s serves changes that this host has not applied", finding.Partner)
		advice = "check this host's connection to the API server, including any proxy that could delay watches"
	default:
		return nil
	}
	return health.List{health.New(code, "%s: %s", description, advice).LoweringGrade(description)}
}
