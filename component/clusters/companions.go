package clusters

import (
	"context"
	"fmt"
	"slices"
	"sync"
	"sync/atomic"

	"k8s.io/client-go/kubernetes"

	"headgate/api/admin"
	"headgate/component"
	"headgate/component/clusters/companion"
	"headgate/config"
	"headgate/gateway/compose"
	"headgate/gateway/problem"
	"headgate/gateway/reach"
	"headgate/gateway/snapshot"
	"headgate/internal/sorted"
	"headgate/internal/wakeup"
	"headgate/sync/source/layers"
	"headgate/sync/source/rbac"
)

// Companions returns the component that maintains companion NodePort Services. In the daemon's list, it must come after the
// component that owns manager.
func Companions(h *component.Host, manager *Manager) component.Component {
	if h.Private {
		return component.Component{Name: "companions"}
	}
	c := &companions{Notifier: layers.NewNotifier(), host: h, wake: make(chan struct{}, 1), keepers: map[string]*clusterKeeper{}}
	c.manager = manager
	return component.Component{
		Name: "companions", Tasks: []component.Task{{Run: c.run}},
		Layer: c, AfterBuild: c.addProblems, AfterSync: c.afterSync, Status: c.observeHealth,
		Reconfigure: c.reconfigure,
	}
}

// companions runs a companion.Keeper for each cluster that has or needs a companion. Each one has its own goroutine, so an API server that
// hangs delays no other cluster.
type companions struct {
	*layers.Notifier
	host    *component.Host
	manager *Manager
	pending atomic.Pointer[component.Sync]
	wake    chan struct{} // capacity 1: only the newest sync run counts

	// searched has the Services of each cluster at the last sync run, and backends that run's backends. Only run uses them.
	searched map[string][]*snapshot.Service
	backends sorted.List[*reach.Backend]

	mu      sync.Mutex                // guards keepers and their fields
	keepers map[string]*clusterKeeper // by the cluster's name, which is "" if the configuration lists no clusters
}

type clusterKeeper struct {
	*companion.Keeper
	stop     context.CancelFunc
	home     bool
	services []*snapshot.Service
}

// Over implements layers.Layer. The layer adds no objects: it only causes a build when the problems have changed.
func (c *companions) Over(base *snapshot.Snapshot) (*snapshot.Snapshot, bool) { return base, true }

// reconfigure causes another build, because the reload's own build still saw the previous value of reach.companions.
func (c *companions) reconfigure(*config.Config) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if len(c.keepers) > 0 {
		c.Notify()
	}
}

func (c *companions) afterSync(run component.Sync) {
	c.pending.Store(&run)
	wakeup.Send(c.wake)
}

func (c *companions) run(ctx context.Context) error {
	var running sync.WaitGroup
	defer running.Wait()
	for {
		select {
		case <-ctx.Done():
			return nil
		case <-c.wake:
			if run := c.pending.Swap(nil); run != nil {
				c.distribute(ctx, run, &running)
			}
		}
	}
}

// distribute gives each cluster's keeper its demands, and starts and stops keepers. With reach.companions off, a keeper runs only until
// it has removed the companions that are left.
func (c *companions) distribute(ctx context.Context, run *component.Sync, running *sync.WaitGroup) {
	var backends sorted.List[*reach.Backend]
	if run.Config.Reach.Companions {
		backends = run.Result.Backends
	}
	sameBackends := companion.SameDemands(c.backends, backends)
	c.backends = backends
	all := run.Objects.Clusters
	if len(all) == 0 {
		all = []*snapshot.Cluster{{Home: true}}
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	active := map[string]*clusterKeeper{}
	searchedBefore := c.searched
	c.searched = map[string][]*snapshot.Service{}
	for _, cluster := range all {
		services := run.Objects.Services
		if !cluster.Home {
			services = cluster.Objects.Services
		}
		c.searched[cluster.Name] = services
		keeper := c.keepers[cluster.Name]
		if sameBackends && sorted.SameSlice(services, searchedBefore[cluster.Name]) && (keeper == nil || keeper.home == cluster.Home) {
			if keeper != nil {
				active[cluster.Name] = keeper
			}
			continue // a changed endpoint must not cause a search through all Services
		}
		demands := companion.DemandsOf(services, backends.Slice(), cluster.Qualifier())
		if len(demands) == 0 || cluster.Home && c.host.Cluster == nil { // a folder of manifests has no NodePorts to allocate
			continue
		}
		if keeper == nil {
			keeper = c.start(ctx, cluster.Name, running)
		}
		keeper.home = cluster.Home
		keeper.services = services
		keeper.Want(demands)
		active[cluster.Name] = keeper
	}
	for name, keeper := range c.keepers {
		if active[name] == nil {
			keeper.stop()
			c.Notify() // its problems end
		}
	}
	c.keepers = active
}

func (c *companions) start(ctx context.Context, name string, running *sync.WaitGroup) *clusterKeeper {
	settings := companion.Config{
		Lease: rbac.From(c.host.Config).CompanionLease(), Identity: c.host.Name, Changed: c.Notify,
		Logger: c.host.Log.With("component", "companions"),
	}
	if name == "" {
		settings.Client = c.host.Cluster.Client
	} else {
		settings.Client = func() kubernetes.Interface { return c.manager.Client(name) }
		settings.Logger = settings.Logger.With("cluster", name)
	}
	ctx, stop := context.WithCancel(ctx)
	keeper := &clusterKeeper{Keeper: companion.New(settings), stop: stop}
	running.Go(func() { keeper.Run(ctx) })
	return keeper
}

// observeHealth pauses the removal of companions while the home's routes or a cluster's Services may be outdated.
func (c *companions) observeHealth(status *admin.Status) {
	c.mu.Lock()
	defer c.mu.Unlock()
	for name, keeper := range c.keepers {
		away := slices.ContainsFunc(status.Clusters, func(other admin.Cluster) bool { return other.Name == name && !other.Source.Healthy })
		keeper.SetCurrent(status.Source.Healthy && !away)
	}
}

func (c *companions) addProblems(result *compose.Result) *compose.Result {
	c.mu.Lock()
	defer c.mu.Unlock()
	var problems []problem.Problem
	for name, keeper := range c.keepers {
		if !c.host.CurrentConfig().Reach.Companions {
			problems = append(problems, keeper.stillNeeded(name, result.Backends.Slice())...)
		}
		refusals := keeper.Refusals()
		if len(refusals) == 0 {
			continue
		}
		for _, service := range keeper.services {
			if why, refused := refusals[service.Key]; refused {
				problems = append(problems, keeper.problemOf(name, service, "cannot be written", why))
			}
		}
	}
	if len(problems) == 0 {
		return result
	}
	return result.With(problems)
}

// stillNeeded warns about the Services that will be unreachable once their companions are removed.
func (k *clusterKeeper) stillNeeded(name string, backends []*reach.Backend) (problems []problem.Problem) {
	cluster := snapshot.Cluster{Name: name, Home: k.home}
	needed := map[snapshot.Key]bool{}
	for _, b := range backends {
		if b.Companion && b.NeedsCompanion && b.Cluster == cluster.Qualifier() {
			needed[b.Service] = true
		}
	}
	const why = "reach.companions is off, but the pods cannot be reached without it; turn it on again, or give the Service a NodePort"
	for _, service := range k.services {
		if needed[service.Key] {
			problems = append(problems, k.problemOf(name, service, "will be removed", why))
		}
	}
	return problems
}

// problemOf returns a warning, because the build itself reports what happens to the traffic of a Service that cannot be reached.
func (k *clusterKeeper) problemOf(cluster string, service *snapshot.Service, what, why string) problem.Problem {
	object := problem.ObjectOf("Service", &service.Meta)
	where := ""
	if !k.home {
		where = " in cluster " + cluster
		object.UID = "" // Events are written in the home, which has no object with this UID
	}
	message := fmt.Sprintf("the companion Service %s %s%s: %s", snapshot.CompanionKey(service.Key).Name, what, where, why)
	return problem.New(object, "", problem.NoNodePort, message).AsWarning()
}
