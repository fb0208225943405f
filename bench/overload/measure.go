package main

import (
	"context"
	"fmt"
	"runtime/debug"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"headgate/bench/figure"
	"headgate/bench/stage"
	"headgate/test/hosts"
	"headgate/test/overload/flood"
	"headgate/test/product"
)

const (
	hungService = "hung Service"
	slowClients = "slow clients"

	neighbourInterval = 5 * time.Millisecond
	neighbourTimeout  = time.Second
	// floodPeriod is the time over which the flood's clients arrive, and after which a refused one tries again.
	floodPeriod = 5 * time.Second
)

// bench is one proxy with a number of workers, on an Ethernet of its own.
type bench struct {
	plan    plan
	proxy   string
	workers int

	lab  *hosts.Lab
	site *flood.Site
	pod  *slowPod
	pair []*hosts.Host // nil for HAProxy
}

type floodRow struct {
	Overload      string  `json:"overload"`
	Proxy         string  `json:"proxy"`
	Workers       int     `json:"workers"`
	OKPercent     float64 `json:"ok_percent"`
	P99           float64 `json:"p99_ms"`
	QuietP99      float64 `json:"quiet_p99_ms"`
	TurnedAway    int64   `json:"turned_away"`
	WebSocketsCut int     `json:"websockets_cut"`
	Moves         int     `json:"moves"`
	Reloads       int     `json:"reloads"`
}

func measure(ctx context.Context, _ *stage.Stage, p plan) (r result, err error) {
	if !slices.Contains([]flood.Protocol{flood.HTTP1, flood.TLS, flood.HTTP2}, p.protocol) {
		return r, fmt.Errorf("-protocol %s: use http1, tls or http2", p.protocol)
	}
	if err := product.Use(p.headgate); err != nil {
		return r, err
	}
	if err := growFileTable(2*p.connections + 1000); err != nil {
		return r, err
	}
	// The neighbour shares this process with the flood, and would wait for each scan of the flood's goroutines.
	debug.SetGCPercent(400)
	for _, workers := range p.workers {
		for _, proxy := range []string{headgateName, haproxyName, tunedHAProxyName} {
			b := &bench{plan: p, proxy: proxy, workers: workers}
			if err := stage.Within(ctx, b.runInto(&r)); err != nil { //nolint:contextcheck // Within passes ctx on in its testing.TB
				return r, fmt.Errorf("%s with %d workers: %w", proxy, workers, err)
			}
		}
	}
	return r, nil
}

// growFileTable makes room for so many open files now. Linux blocks new sockets while it enlarges the table of a process with
// threads, which would count against the first proxy that is measured.
func growFileTable(files int) error {
	fd, err := unix.FcntlInt(uintptr(unix.Stderr), unix.F_DUPFD_CLOEXEC, files)
	if err != nil {
		return fmt.Errorf("the benchmark needs %d open files; raise ulimit -n: %w", files, err)
	}
	return unix.Close(fd)
}

func (b *bench) runInto(r *result) func(testing.TB) {
	return func(t testing.TB) {
		b.lab = hosts.New(t)
		b.site = flood.NewSite(t, b.lab.Address(hosts.Ours).String())
		b.pod = newSlowPod(t, b.lab.Address(hosts.Ours).String())
		if b.proxy == headgateName {
			b.startHeadgate(t)
		} else {
			b.startHAProxy(t)
		}
		b.awaitService(t)
		if b.proxy != haproxyName { // a queue needs maxconn
			r.Queues = append(r.Queues, b.measureQueue(t))
		}
		_, quietP99 := b.measureNeighbour(t, b.plan.quiet)
		// The hung Service comes last, because HAProxy keeps its requests after their clients have left.
		for _, overload := range []string{slowClients, hungService} {
			row := b.measureFlood(t, overload)
			row.QuietP99 = quietP99
			r.Floods = append(r.Floods, row)
		}
	}
}

// client connects from the first address of the benchmark.
func (b *bench) client() flood.Client {
	port := ":443"
	if b.plan.protocol == flood.HTTP1 {
		port = ":80"
	}
	return flood.Client{Proxy: b.lab.Address(hosts.VIP).String() + port, Protocol: b.plan.protocol}
}

func (b *bench) neighbour() flood.Client {
	c := b.client()
	c.SourceIP = b.lab.Address(hosts.Second).String()
	return c
}

func (b *bench) askNeighbour(t testing.TB) error {
	ctx, cancel := context.WithTimeout(t.Context(), neighbourTimeout)
	defer cancel()
	return b.neighbour().Get(ctx, flood.Healthy)
}

func (b *bench) awaitService(t testing.TB) {
	product.Eventually(t, func() error { return b.askNeighbour(t) })
}

// measureNeighbour sends requests at a fixed rate, whether or not earlier ones have ended. A failure counts as a timeout in p99.
func (b *bench) measureNeighbour(t testing.TB, duration time.Duration) (okPercent, p99 float64) {
	latencies := make([]time.Duration, duration/neighbourInterval)
	var succeeded atomic.Int64
	var requests sync.WaitGroup
	begin := time.Now()
	for i := range latencies {
		product.Must(t, stage.Wait(t.Context(), time.Until(begin.Add(time.Duration(i)*neighbourInterval))))
		requests.Go(func() {
			sent := time.Now()
			latencies[i] = neighbourTimeout
			if b.askNeighbour(t) == nil {
				latencies[i] = time.Since(sent)
				succeeded.Add(1)
			}
		})
	}
	requests.Wait()
	okPercent = figure.Round(100*float64(succeeded.Load())/float64(len(latencies)), 2)
	return okPercent, figure.Milliseconds(figure.Percentile(latencies, 0.99))
}

// offer adds clients evenly over the flood's retry period, until they ask for twice the capacity.
func (b *bench) offer(ctx context.Context, f *flood.Flood, overload string) {
	clients := 2 * b.plan.connections
	group := 2
	partial := flood.PartialHeaders
	switch {
	case b.plan.protocol == flood.HTTP2 && overload == hungService:
		group = 16 // the streams of one connection
	case b.plan.protocol == flood.HTTP2:
		partial = flood.PartialHTTP2
	case overload == hungService:
		clients /= 2 // each also takes a connection to the backend
	}
	begin := time.Now()
	for added := 0; added < clients; added += group {
		due := begin.Add(f.RetryAfter * time.Duration(added) / time.Duration(clients))
		if stage.Wait(ctx, time.Until(due)) != nil {
			return
		}
		if overload == hungService {
			f.Request(ctx, b.client(), flood.Hung, group)
		} else {
			f.Stall(ctx, b.client(), partial, group)
		}
	}
}

func (b *bench) measureFlood(t testing.TB, overload string) floodRow {
	b.awaitService(t)
	webSockets, err := b.neighbour().OpenWebSockets(t.Context(), 10)
	product.Must(t, err)
	movesBefore, reloadsBefore := b.disturbances(t)
	duration := b.plan.haproxyFlood
	if b.proxy == headgateName {
		duration = b.plan.flood
	}

	ctx, stop := context.WithCancel(t.Context())
	defer stop()
	f := &flood.Flood{RetryAfter: min(floodPeriod, b.plan.haproxyFlood)}
	var offering sync.WaitGroup
	offering.Go(func() { b.offer(ctx, f, overload) })
	row := floodRow{Overload: overload, Proxy: b.proxy, Workers: b.workers}
	row.OKPercent, row.P99 = b.measureNeighbour(t, duration)
	stop()
	offering.Wait()
	f.Wait()

	row.TurnedAway = f.Shed.Load() + f.Failed.Load()
	row.WebSocketsCut = webSockets.CheckAndClose()
	moves, reloads := b.disturbances(t)
	row.Moves = moves - movesBefore
	row.Reloads = reloads - reloadsBefore
	return row
}
