package main

import (
	"context"
	"fmt"
	"io"
	"math"
	"math/rand/v2"
	"net"
	"net/http"
	"strings"
	"sync"
	"time"

	"headgate/bench/load"
	"headgate/bench/stage"
)

// service is one case with one seed and one contender. It has its own pods and clients.
type service struct {
	name      string
	workload  workload
	seed      int
	contender contender
	pods      []*pod
	isActive  []bool // by pod: whether the proxy should send requests to it

	client    *http.Client
	addresses []string // of the contender's proxy

	mu        sync.Mutex // guards the results below
	latencies []time.Duration
	requests  int
	failed    int
}

func newService(w workload, seed int, c contender, network podNetwork, scale clock) *service {
	s := &service{name: fmt.Sprintf("%s-%d-%s", w.key, seed, strings.ReplaceAll(c.key, "_", "-")), workload: w, seed: seed, contender: c}
	for i := range w.totalPods() {
		p := network.add()
		p.slowFactor = w.coldFactor
		s.pods, s.isActive = append(s.pods, p), append(s.isActive, i < w.pods)
	}
	odd := s.pods[w.pods-1]
	odd.failsFromSeconds = w.leastFailedWork() * float64(scale)
	if w.slowFactor > 0 {
		odd.slowFactor = w.slowFactor
		odd.slowUntil.Store(math.MaxInt64)
	}
	return s
}

// trial names the services that get the same arrivals: those of one case and seed.
func (s *service) trial() string { return fmt.Sprint(s.workload.key, "-", s.seed) }

func (s *service) hostname() string { return s.name + ".test" }

func (s *service) activeAddresses() (addresses []string) {
	for i, p := range s.pods {
		if s.isActive[i] {
			addresses = append(addresses, p.address.String())
		}
	}
	return addresses
}

// nextAddress spreads the clients over the edge hosts at random, as a router does.
func (s *service) nextAddress() string { return s.addresses[rand.IntN(len(s.addresses))] }

func (s *service) get(ctx context.Context, path string, duration time.Duration) (status int, err error) {
	url := fmt.Sprintf("http://%s%s?for=%dus", s.nextAddress(), path, duration.Microseconds())
	request, err := http.NewRequestWithContext(ctx, http.MethodGet, url, nil)
	if err != nil {
		return 0, err
	}
	request.Host = s.hostname()
	response, err := s.client.Do(request)
	if err != nil {
		return 0, err
	}
	defer func() { _ = response.Body.Close() }()
	_, err = io.Copy(io.Discard, response.Body)
	return response.StatusCode, err
}

// isServed reports whether the proxy has loaded the service.
func (s *service) isServed(ctx context.Context) bool {
	status, _ := s.get(ctx, "/", 0)
	return status == http.StatusOK
}

// measureRequest leaves quick errors out of the latencies, or a failing pod would improve them. A request that ctx ends counts as failed,
// and also with the time that it has waited.
func (s *service) measureRequest(ctx context.Context, work time.Duration) {
	began := time.Now()
	status, err := s.get(ctx, "/work", work)
	took := time.Since(began)
	s.mu.Lock()
	defer s.mu.Unlock()
	s.requests++
	succeeded := err == nil && status == http.StatusOK
	if !succeeded {
		s.failed++
	}
	if succeeded || ctx.Err() != nil {
		s.latencies = append(s.latencies, took)
	}
}

// openIdleConnections returns when they have all reached a pod. They last until ctx ends.
func (s *service) openIdleConnections(ctx context.Context, scale clock) error {
	if s.workload.idle == noIdleConnections {
		return nil
	}
	count := idlePerPod * s.workload.pods
	for i := range count {
		if s.workload.idle == longPolls {
			go s.poll(ctx, rand.New(rand.NewPCG(uint64(s.seed), uint64(i))), scale)
		} else if err := s.openWebSocket(ctx); err != nil {
			return fmt.Errorf("%s: %w", s.name, err)
		}
	}
	return await(ctx, "the idle connections of "+s.name, func() bool {
		var arrived int64
		for _, p := range s.pods {
			arrived += p.idle.Load()
		}
		return arrived >= int64(count)
	})
}

func (s *service) openWebSocket(ctx context.Context) error {
	conn, err := new(net.Dialer).DialContext(ctx, "tcp", s.nextAddress())
	if err != nil {
		return err
	}
	context.AfterFunc(ctx, func() { _ = conn.Close() })
	return load.Upgrade(conn, s.hostname())
}

// poll repeats a long poll of about 30 s. The first one is shorter or longer, so that the clients are out of step.
func (s *service) poll(ctx context.Context, random *rand.Rand, scale clock) {
	for seconds := 10 + 30*random.Float64(); ctx.Err() == nil; seconds = 25 + 10*random.Float64() {
		if status, _ := s.get(ctx, "/poll", scale.duration(seconds)); status != http.StatusOK {
			_ = stage.Wait(ctx, scale.duration(1)) // The loop's condition looks at ctx.
		}
	}
}

func await(ctx context.Context, what string, isDone func() bool) error {
	ctx, cancel := context.WithTimeout(ctx, startTimeout)
	defer cancel()
	for !isDone() {
		if err := stage.Wait(ctx, stage.PollInterval); err != nil {
			return fmt.Errorf("wait for %s: %w", what, err)
		}
	}
	return nil
}

func groupBy[Key comparable](services []*service, keyOf func(*service) Key) map[Key][]*service {
	groups := map[Key][]*service{}
	for _, s := range services {
		groups[keyOf(s)] = append(groups[keyOf(s)], s)
	}
	return groups
}
