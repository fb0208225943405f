package main

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"time"

	"headgate/api/admin"
	"headgate/bench/cluster"
	"headgate/bench/edge"
	"headgate/bench/figure"
	"headgate/bench/stage"
	"headgate/internal/process"
	"headgate/test/kit/product"
)

// perHolder are the WebSockets of one process, and of one worker. Each takes two files, and two of a worker's 16,384 connections.
// A worker admits WebSockets up to 80 % of those.
const perHolder = 6400

const ingressText = `---
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata:
  name: %[1]s
  annotations: {nginx.ingress.kubernetes.io/proxy-read-timeout: "86400", nginx.ingress.kubernetes.io/proxy-send-timeout: "86400"}
spec:
  ingressClassName: headgate
  rules:
  - host: %[1]s.test
    http: {paths: [{path: /, pathType: Prefix, backend: {service: {name: %[1]s, port: {number: 80}}}}]}
`

// measure has a stage of its own, so that one row's memory is free before the next one begins.
func (r *row) measure(ctx context.Context, binary string) (err error) {
	s, err := stage.New()
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, s.Close()) }()
	var shares []share
	for left := r.Sockets; left > 0; left -= perHolder {
		shares = append(shares, share{Number: len(shares), Sockets: min(left, perHolder), TLS: r.scheme == "wss", Message: r.message})
	}
	g, err := r.startGateway(ctx, s, binary, shares)
	if err != nil {
		return err
	}
	before, err := workersMemory(ctx, g)
	if err != nil {
		return err
	}
	workers, err := g.Workers(ctx)
	if err != nil || len(workers) != len(shares) {
		return fmt.Errorf("%d workers for %d shares: %w", len(workers), len(shares), err)
	}
	for i, each := range shares {
		// nginx gives most connections to its first workers, even when those are full. So the others are stopped meanwhile.
		others := slices.Concat(workers[:i], workers[i+1:])
		if err := errors.Join(signal(others, syscall.SIGSTOP), startHolder(ctx, s, each), signal(others, syscall.SIGCONT)); err != nil {
			return err
		}
	}
	after, err := workersMemory(ctx, g)
	if err != nil {
		return err
	}
	grown := float64(after - before)
	r.MiB, r.KiBEach = figure.Round(grown/(1<<20), 0), figure.Round(grown/(1<<10)/float64(r.Sockets), 1)
	return allOpen(ctx, g, r.Sockets)
}

func signal(pids []int, sig syscall.Signal) (err error) {
	for _, pid := range pids {
		err = errors.Join(err, syscall.Kill(pid, sig))
	}
	return err
}

func (r *row) startGateway(ctx context.Context, s *stage.Stage, binary string, shares []share) (*edge.Gateway, error) {
	dir, err := s.Folder("manifests")
	if err != nil {
		return nil, err
	}
	site := []string{product.Class("headgate")}
	for _, each := range shares {
		site = append(site, product.Service{Name: each.name()}.At(each.backend()), fmt.Sprintf(ingressText, each.name()))
	}
	if err := os.WriteFile(filepath.Join(dir, "site.yaml"), []byte(strings.Join(site, "")), 0o600); err != nil {
		return nil, fmt.Errorf("write the manifests: %w", err)
	}
	c := edge.Config{
		Name: "edge", Binary: binary, Manifests: dir, HTTP: "0.0.0.0:80", HTTPS: "0.0.0.0:443", Workers: len(shares),
	}
	if r.small {
		c.More = []string{"ingressDefaults: {proxyBufferSize: 4KiB}", "tls: {bufferSize: 4KiB}"}
	}
	return edge.Start(ctx, s, c, func(status admin.Status) error {
		if len(status.Problems) > 0 || len(status.Degraded()) > 0 {
			return fmt.Errorf("the site is not served: %v %v", status.Problems, status.Degraded())
		}
		return nil
	})
}

// startHolder returns once all WebSockets of the share are open and idle.
func startHolder(ctx context.Context, s *stage.Stage, of share) error {
	self, err := os.Executable()
	if err != nil {
		return fmt.Errorf("find the program itself: %w", err)
	}
	order, err := json.Marshal(of)
	if err != nil {
		return fmt.Errorf("encode a share: %w", err)
	}
	p, err := s.Start(ctx, of.name(), nil, self, holdCommand, string(order))
	if err != nil {
		return err
	}
	return p.Await(ctx, 5*time.Minute, func(context.Context) error {
		if _, said := p.Said(allIdle); !said {
			return errors.New("it still opens WebSockets")
		}
		return nil
	})
}

func workersMemory(ctx context.Context, g *edge.Gateway) (sum int64, err error) {
	workers, err := g.Workers(ctx)
	if err != nil {
		return 0, err
	}
	for _, pid := range workers {
		m, err := stage.MemoryOf(pid)
		if err != nil {
			return 0, err
		}
		sum += m.Own
	}
	return sum, nil
}

// allOpen checks that the workers still have both connections of each WebSocket.
func allOpen(ctx context.Context, g *edge.Gateway, sockets int) error {
	workers, err := g.Workers(ctx)
	if err != nil {
		return err
	}
	open := 0
	for _, pid := range workers {
		files, err := process.ByPID(pid).OpenFiles()
		if err != nil {
			return fmt.Errorf("count the files of a worker: %w", err)
		}
		open += files
	}
	if open < 2*sockets {
		return fmt.Errorf("the workers have only %d files open for %d WebSockets", open, sockets)
	}
	return nil
}

// share is the WebSockets of one process, which is both their client and their backend.
type share struct {
	Number, Sockets, Message int
	TLS                      bool
}

func (s share) name() string { return fmt.Sprint("h", s.Number) }

// address is that of the backend, and the one at which the clients reach the proxy: no two shares compete for ports.
func (s share) address() string { return cluster.Peer(s.Number) }

func (s share) backend() string { return fmt.Sprint(s.address(), ":", cluster.BackendPort) }
