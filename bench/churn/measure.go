package main

import (
	"context"
	"fmt"
	"math/rand/v2"
	"runtime"
	"time"

	"golang.org/x/sync/errgroup"

	"headgate/api/admin"
	"headgate/bench/cluster"
	"headgate/bench/edge"
	"headgate/bench/load"
	"headgate/bench/stage"
)

const (
	gatewayAddress = "127.0.0.1:8000"
	nginxAddress   = "127.0.0.1:8001"
	// The main Service, named "churning", alternates between these numbers of endpoints.
	few, many = 5, 7
	// endpointsPerService applies to all other Services. Each of them alternates between two sets of endpoints.
	servicePeers = 4
	churning     = "churning"
	growEvery    = time.Second
	changeEvery  = 50 * time.Millisecond
	// cooldown is a pause that keeps the effects of one phase out of the next.
	rest = 500 * time.Millisecond
)

// change is a kind of endpoint change that the benchmark makes during a churn phase.
type change string

const (
	resize  change = "resize"   // the main Service grows or shrinks
	moveOne change = "move one" // another Service switches to its other set of endpoints
)

// measurements holds the results of all rounds.
type figures struct {
	headgate, nginx rival
	changes         int    // number of changes that headgate had to apply
	stale           int    // requests that reached an endpoint after the proxy had confirmed its removal
	staleFirst      string // description of the first stale request
	reloads         uint64
	late            time.Duration // the longest time by which a change was behind schedule
	spent           time.Duration // CPU time of the headgate daemon during the churn phases
}

// proxyStats holds one proxy's request statistics for each kind of phase:
//   - quiet: nothing changes.
//   - busy: the API server gets as many writes as during churn, but to an object that the proxy ignores.
//     This shows how much latency comes from sharing CPU cores with the API server.
//   - churn: endpoints change.
type rival struct{ quiet, busy, churn load.Segment }

// testbed holds the running API server and both proxies: headgate, and a plain nginx for comparison.
type bed struct {
	plan    plan
	cluster *cluster.Cluster
	gateway *edge.Gateway
	nginx   *nginx
	random  *rand.Rand
	watch   *watch
	size    int    // current number of endpoints of the main Service
	moved   []bool // for each other Service, whether it uses its second set of endpoints
	changes int
	writes  int // number of writes during busy phases
	late    time.Duration
}

func measure(ctx context.Context, s *stage.Stage, p plan) (figures, error) {
	ctx, cancel := context.WithCancel(ctx)
	g, backends := errgroup.WithContext(ctx)
	defer func() { cancel(); _ = g.Wait() }() // The backends stop with ctx and never return an error.
	if err := cluster.ServeBackends(backends, g); err != nil {
		return figures{}, err //nolint:wrapcheck // the error already has context
	}
	b, err := setUp(ctx, s, p)
	if err != nil {
		return figures{}, err
	}
	before, err := b.gateway.Status(ctx)
	if err != nil {
		return figures{}, err
	}
	f := figures{}
	for range p.rounds {
		if err := b.round(ctx, &f); err != nil {
			return figures{}, err
		}
	}
	after, err := b.gateway.Status(ctx)
	if err != nil {
		return figures{}, err
	}
	f.changes, f.reloads, f.late = b.changes, edge.Reloads(after)-edge.Reloads(before), b.late
	f.stale, f.staleFirst = b.watch.found()
	return f, nil
}

func setUp(ctx context.Context, s *stage.Stage, p plan) (*bed, error) {
	c, err := cluster.Start(ctx, s, cluster.Config{Binary: p.testcluster, Rank: stage.Elsewhere})
	if err != nil {
		return nil, err //nolint:wrapcheck // the error already has context
	}
	b := &bed{
		plan: p, cluster: c, size: many, moved: make([]bool, p.upstreams), watch: newWatch(many),
		random: rand.New(rand.NewPCG(p.seed, 0)), //nolint:gosec // only picks the Service to change
	}
	err = cluster.Each(ctx, p.upstreams, func(ctx context.Context, i int) error {
		if err := c.Service(ctx, name(i), b.peers(i)...); err != nil {
			return err //nolint:wrapcheck // the error already has context
		}
		return c.Create(ctx, cluster.Ingress(name(i), name(i), "/")) //nolint:wrapcheck // the error already has context
	})
	if err != nil {
		return nil, fmt.Errorf("fill the cluster: %w", err)
	}
	if err := c.Service(ctx, churning, churners(many)...); err != nil {
		return nil, err //nolint:wrapcheck // the error already has context
	}
	if err := c.Create(ctx, cluster.Ingress(churning, churning, "/")); err != nil {
		return nil, err //nolint:wrapcheck // the error already has context
	}
	if err := c.CreateUnwatched(ctx); err != nil {
		return nil, err //nolint:wrapcheck // the error already has context
	}
	b.gateway, err = edge.Start(ctx, s, edge.Config{
		Name: "edge", Binary: p.headgate, Kubeconfig: c.Kubeconfig, HTTP: gatewayAddress, HTTPS: "127.0.0.1:8443", Workers: runtime.NumCPU(),
	}, func(status admin.Status) error {
		if status.Counts.Routes != p.upstreams+1 || len(status.Problems) > 0 {
			return fmt.Errorf("%d routes, %d problems", status.Counts.Routes, len(status.Problems))
		}
		return nil
	})
	if err != nil {
		return nil, err //nolint:wrapcheck // the error already has context
	}
	b.nginx, err = startNginx(ctx, s, b)
	return b, err
}

func name(i int) string { return fmt.Sprintf("s%d", i) }

// mainEndpoints returns the first n endpoint addresses, which are reserved for the main Service.
func churners(n int) []string {
	var list []string
	for i := range n {
		list = append(list, cluster.Peer(i))
	}
	return list
}

// endpointsOf returns the current endpoints of the i-th other Service.
func (b *bed) peers(i int) []string {
	from := 2500 + 2*servicePeers*i // The offset keeps them apart from the main Service's endpoints.
	if b.moved[i] {
		from += servicePeers
	}
	var list []string
	for p := range servicePeers {
		list = append(list, cluster.Peer(from+p))
	}
	return list
}

// host returns the hostname for the n-th request. Half of the requests go to the main Service.
func (b *bed) host(n int64) string {
	if n%2 == 0 {
		return churning + ".test"
	}
	return name(int(n/2)%b.plan.upstreams) + ".test"
}

// runRound runs each kind of phase once. Interleaving the phases spreads background noise evenly over them.
func (b *bed) round(ctx context.Context, f *figures) error {
	g := load.Start(ctx, load.Config{Address: gatewayAddress, Rate: b.plan.rate, URL: b.url, Heard: b.watch.heard})
	err := b.stretches(ctx, g, &f.headgate, func(ctx context.Context) error { return b.churnCluster(ctx, f) })
	if err == nil {
		err = b.busy(ctx, g, f)
	}
	g.Stop()
	if err != nil {
		return err
	}
	g = load.Start(ctx, load.Config{Address: nginxAddress, Rate: b.plan.rate, URL: b.url})
	err = b.stretches(ctx, g, &f.nginx, func(ctx context.Context) error { return b.churn(ctx, b.nginx.change) })
	g.Stop()
	return err
}

// churnCluster runs headgate's churn phase, and records the daemon's CPU time.
func (b *bed) churnCluster(ctx context.Context, f *figures) error {
	before, err := stage.ProcessCPU(b.gateway.PID())
	if err != nil {
		return err //nolint:wrapcheck // the error already has context
	}
	if err := b.churn(ctx, b.changeCluster); err != nil {
		return err
	}
	after, err := stage.ProcessCPU(b.gateway.PID())
	f.spent += after - before
	return err //nolint:wrapcheck // the error already has context
}

func (b *bed) busy(ctx context.Context, g *load.Generator, f *figures) error {
	if err := stage.Wait(ctx, rest); err != nil {
		return err //nolint:wrapcheck // only fails when interrupted
	}
	g.Cut() // Discard the requests of the cooldown.
	err := b.churn(ctx, b.writeUnwatched)
	f.headgate.busy.Add(g.Cut())
	return err
}

func (b *bed) stretches(ctx context.Context, g *load.Generator, into *rival, churn func(context.Context) error) error {
	if err := stage.Wait(ctx, rest); err != nil {
		return err //nolint:wrapcheck // only fails when interrupted
	}
	g.Cut() // Discard the requests of the cooldown.
	if err := stage.Wait(ctx, b.plan.stretch); err != nil {
		return err //nolint:wrapcheck // only fails when interrupted
	}
	into.quiet.Add(g.Cut())
	err := churn(ctx)
	into.churn.Add(g.Cut())
	return err
}

// churn calls apply at a fixed interval for one phase. It fails if it falls behind, because slower changes would flatter the result.
func (b *bed) churn(ctx context.Context, play func(context.Context, change) error) error {
	start := time.Now()
	for n := 0; ; n++ {
		due := start.Add(time.Duration(n) * changeEvery)
		if due.Sub(start) >= b.plan.stretch {
			return b.kept(n, time.Since(start))
		}
		if err := stage.Wait(ctx, time.Until(due)); err != nil {
			return err //nolint:wrapcheck // only fails when interrupted
		}
		b.late = max(b.late, time.Since(due))
		what := moveOne
		if n%int(growEvery/changeEvery) == 0 {
			what = resize
		}
		if err := play(ctx, what); err != nil {
			return err
		}
	}
}

// checkPace returns an error if a phase took over 10% longer than planned.
func (b *bed) kept(changes int, took time.Duration) error {
	const tolerance = 10 // percent
	if took > b.plan.stretch*(100+tolerance)/100 {
		return fmt.Errorf("%d changes took %s and not %s: the machine is too busy for their pace, and slower ones would say less; run it at rest",
			changes, took.Round(time.Millisecond), b.plan.stretch)
	}
	return nil
}

// changeCluster writes one endpoint change to the API server.
func (b *bed) changeCluster(ctx context.Context, what change) error {
	b.changes++
	if what == moveOne {
		i := b.random.IntN(b.plan.upstreams)
		b.moved[i] = !b.moved[i]
		return b.cluster.Point(ctx, name(i), b.peers(i)...) //nolint:wrapcheck // the error already has context
	}
	b.size = few + many - b.size // toggle between the two sizes
	now := churners(b.size)
	b.watch.back(now)
	if err := b.cluster.Point(ctx, churning, now...); err != nil {
		return err //nolint:wrapcheck // the error already has context
	}
	return b.acknowledged(ctx, now)
}

func (b *bed) writeUnwatched(ctx context.Context, _ change) error {
	b.writes++
	return b.cluster.WriteUnwatched(ctx, b.writes) //nolint:wrapcheck // the error already has context
}

// awaitEndpoints waits until the proxy has applied the resize. Any later request to a removed endpoint counts as stale.
func (b *bed) acknowledged(ctx context.Context, now []string) error {
	const every, timeout = 2 * time.Millisecond, 5 * time.Second
	end := time.Now().Add(timeout)
	for {
		held, err := b.gateway.Peers(ctx, fmt.Sprintf("%s/%s/80", cluster.Namespace, churning))
		if err == nil && len(held) == len(now) {
			b.watch.gone(now)
			return nil
		}
		if time.Now().After(end) {
			return fmt.Errorf("the proxy holds %v and not %v after %s: %w", held, now, timeout, err)
		}
		if err := stage.Wait(ctx, every); err != nil {
			return err //nolint:wrapcheck // only fails when interrupted
		}
	}
}

func (b *bed) url(n int64) string { return "http://" + b.host(n) + "/" }
