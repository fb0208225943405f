package main

import (
	"context"
	"errors"
	"math"
	"net/http"
	"os/exec"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/sync/errgroup"

	"headgate/bench/stage"
)

// propagationTime is enough for every proxy to apply a change of its pods. The requests begin only after it, so that a proxy gains nothing
// by learning of a cold pod late.
const propagationTime = 3 * time.Second

type measurements struct {
	workloads    []workload
	contenders   []contender
	services     []*service
	notInstalled []string
	// meanLag is how late the requests were sent. It grows if the machine is too busy.
	meanLag time.Duration
}

// run is the state of one measurement.
type run struct {
	clock          clock
	arrivals, lags atomic.Int64 // the number of arrivals, and the sum of their lags in nanoseconds
}

func measure(ctx context.Context, s *stage.Stage, opts options) (m measurements, err error) {
	if opts.seeds < 1 || opts.seeds > 50 || opts.hosts < 1 || opts.workers < 1 {
		return m, errors.New("-seeds must be between 1 and 50, and -hosts and -workers at least 1")
	}
	if m.workloads, err = selectWorkloads(opts.only); err != nil {
		return m, err
	}
	m.contenders, m.notInstalled = findContenders(opts)
	network := podNetwork{}
	for _, w := range m.workloads {
		for seed := 1; seed <= opts.seeds; seed++ {
			for _, c := range m.contenders {
				m.services = append(m.services, newService(w, seed, c, network, clock(opts.timeScale)))
			}
		}
	}
	ctx, stopPods := context.WithCancel(ctx)
	defer stopPods()
	if err := network.serve(ctx); err != nil {
		return m, err
	}
	if err := startProxies(ctx, s, m.services); err != nil {
		return m, err
	}
	r := &run{clock: clock(opts.timeScale)}
	cases, casesCtx := errgroup.WithContext(ctx)
	for _, services := range groupBy(m.services, func(s *service) string { return s.workload.key }) {
		cases.Go(func() error { return r.runCase(casesCtx, services) })
	}
	if err := cases.Wait(); err != nil {
		return m, err
	}
	m.meanLag = time.Duration(r.lags.Load() / r.arrivals.Load())
	return m, ctx.Err()
}

func findContenders(opts options) (contenders []contender, notInstalled []string) {
	ours, haproxy := &headgate{opts: opts}, &haproxy{opts: opts}
	contenders = []contender{
		{"default", ours, ""}, {"round_robin", ours, "round_robin"}, {"least_conn", ours, "least_conn"},
		{"haproxy_roundrobin", haproxy, "roundrobin"}, {"haproxy_leastconn", haproxy, "leastconn"}, {"haproxy_random", haproxy, "random(2)"},
	}
	if _, err := exec.LookPath("traefik"); err != nil {
		return contenders, []string{"traefik"}
	}
	return append(contenders, contender{"traefik", &traefik{}, ""}), nil
}

func proxyOf(s *service) proxy { return s.contender.proxy }

func startProxies(ctx context.Context, s *stage.Stage, all []*service) error {
	client := &http.Client{Transport: &http.Transport{MaxIdleConnsPerHost: math.MaxInt}}
	for p, services := range groupBy(all, proxyOf) {
		addresses, err := p.start(ctx, s, services)
		if err != nil {
			return err
		}
		for _, service := range services {
			service.client, service.addresses = client, addresses
			if err := await(ctx, "the route of "+service.name, func() bool { return service.isServed(ctx) }); err != nil {
				return err
			}
		}
	}
	return nil
}

// runCase runs the services of one case, with all its seeds and contenders.
func (r *run) runCase(ctx context.Context, services []*service) error {
	trials, ctx := errgroup.WithContext(ctx)
	// These limits keep the run within 20,000 file descriptors. The idle connections of one seed of all cases take 11,000.
	trials.SetLimit(2)
	if services[0].workload.idle != noIdleConnections {
		trials.SetLimit(1)
	}
	for _, sameSeed := range groupBy(services, (*service).trial) {
		trials.Go(func() error { return r.runTrial(ctx, sameSeed) })
	}
	return trials.Wait()
}

func (r *run) runTrial(ctx context.Context, services []*service) error {
	ctx, closeIdleConnections := context.WithCancel(ctx)
	defer closeIdleConnections()
	for _, s := range services {
		if err := s.openIdleConnections(ctx, r.clock); err != nil {
			return err
		}
	}
	w := services[0].workload
	start := time.Now().Add(propagationTime)
	if w.addedPods > 0 {
		for i := range w.addedPods {
			r.addPod(services, w.pods+i, start)
		}
		if err := updateProxies(ctx, services); err != nil {
			return err
		}
	}
	tasks, ctx := errgroup.WithContext(ctx)
	if w.replaceEvery > 0 {
		tasks.Go(func() error { return r.replacePods(ctx, services, start) })
	}
	tasks.Go(func() error { return r.sendRequests(ctx, services, start) })
	return tasks.Wait()
}

func (r *run) addPod(services []*service, index int, coldFrom time.Time) {
	for _, s := range services {
		s.pods[index].slowUntil.Store(coldFrom.Add(r.clock.duration(s.workload.coldSeconds)).UnixNano())
		s.isActive[index] = true
	}
}

func updateProxies(ctx context.Context, services []*service) error {
	for p, ownServices := range groupBy(services, proxyOf) {
		if err := p.update(ctx, ownServices); err != nil {
			return err
		}
	}
	return nil
}

// replacePods is a rolling update. In each step a new pod joins, an old one leaves half a step later, and its long polls end soon after.
func (r *run) replacePods(ctx context.Context, services []*service, start time.Time) error {
	w := services[0].workload
	const secondsToTerminate = 2
	for old := range w.pods {
		waitFor := func(secondsIntoStep float64) error {
			return stage.Wait(ctx, time.Until(start.Add(r.clock.duration(float64(old)*w.replaceEvery+secondsIntoStep))))
		}
		if err := waitFor(0); err != nil {
			return err
		}
		r.addPod(services, w.pods+old, time.Now())
		if err := errors.Join(updateProxies(ctx, services), waitFor(w.replaceEvery/2)); err != nil {
			return err
		}
		for _, s := range services {
			s.isActive[old] = false
		}
		if err := errors.Join(updateProxies(ctx, services), waitFor(w.replaceEvery/2+secondsToTerminate)); err != nil {
			return err
		}
		for _, s := range services {
			close(s.pods[old].terminated)
		}
	}
	return nil
}

// sendRequests sends each arrival of a trial to all contenders at once, and returns when all requests have ended.
func (r *run) sendRequests(ctx context.Context, services []*service, start time.Time) error {
	w, seed := services[0].workload, services[0].seed
	patience, giveUp := context.WithDeadline(ctx, start.Add(r.clock.duration(w.seconds+w.patienceSeconds())))
	defer giveUp()
	var requests sync.WaitGroup
	defer requests.Wait()
	for _, a := range w.arrivals(seed, r.clock) {
		due := start.Add(a.at)
		if err := stage.Wait(ctx, time.Until(due)); err != nil {
			return err
		}
		r.arrivals.Add(1)
		r.lags.Add(int64(time.Since(due)))
		for _, s := range services {
			requests.Go(func() { s.measureRequest(patience, a.work) })
		}
	}
	return nil
}
