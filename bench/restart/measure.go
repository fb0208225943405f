package main

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"runtime"
	"syscall"
	"time"

	"golang.org/x/sync/errgroup"

	"headgate/api/admin"
	"headgate/bench/cluster"
	"headgate/bench/edge"
	"headgate/bench/load"
	"headgate/bench/stage"
	"headgate/test/kit/netns"
)

const (
	address = "127.0.0.1:8000"
	hosts   = 100
	peers   = 4
)

// eventResult holds the request statistics for one kind of event, with one segment per repetition.
type outcome struct {
	key, what string
	segments  []*load.Segment
}

// testbed is a running gateway that reads its Kubernetes objects from a folder.
type bed struct {
	plan    plan
	gateway *edge.Gateway
	folder  string
	routes  int // number of routes that the gateway should serve
}

// event is a disruption whose effect on clients is measured.
type event struct {
	key, what string // names in the JSON result ("" to omit it) and in the printed table
	play      func(context.Context) error
}

func (b *bed) events() []event {
	return []event{
		{"", "nothing (for comparison)", func(context.Context) error { return nil }},
		{"proxy_kill", "kill -9 of nginx's master and workers", b.killProxy},
		{"master_kill", "kill -9 of nginx's master alone", b.killMaster},
		{"worker_kill", "kill -9 of one worker", b.killWorker},
		{"daemon_restart", "restart of the daemon", func(ctx context.Context) error { return b.restart(ctx, syscall.SIGTERM) }},
		{"daemon_kill", "kill -9 of the daemon, and its restart", func(ctx context.Context) error { return b.restart(ctx, syscall.SIGKILL) }},
		{"reload", "reload for a new profile", b.reload},
	}
}

func measure(ctx context.Context, s *stage.Stage, p plan) ([]*outcome, error) {
	ctx, cancel := context.WithCancel(ctx)
	g, backends := errgroup.WithContext(ctx)
	defer func() { cancel(); _ = g.Wait() }() // The backends stop with ctx and never return an error.
	if err := cluster.ServeBackends(backends, g); err != nil {
		return nil, err //nolint:wrapcheck // the error already has context
	}
	b, err := setUp(ctx, s, p)
	if err != nil {
		return nil, err
	}
	generator := load.Start(ctx, load.Config{
		Address: address, Rate: p.rate, URL: func(n int64) string { return fmt.Sprintf("http://h%d.test/", n%hosts) },
	})
	defer generator.Stop()
	var all []*outcome
	for _, e := range b.events() {
		o := &outcome{key: e.key, what: e.what}
		all = append(all, o)
		for range p.repeats {
			segment, err := b.once(ctx, generator, e)
			if err != nil {
				return nil, fmt.Errorf("%s: %w", e.what, err)
			}
			o.segments = append(o.segments, segment)
		}
	}
	return all, nil
}

func setUp(ctx context.Context, s *stage.Stage, p plan) (*bed, error) {
	folder, err := s.Folder("manifests")
	if err != nil {
		return nil, err //nolint:wrapcheck // the error already has context
	}
	b := &bed{plan: p, folder: folder, routes: hosts}
	if err := b.write("site.yaml", site()); err != nil {
		return nil, err
	}
	b.gateway, err = edge.Start(ctx, s, edge.Config{
		Name: "edge", Binary: p.headgate, Manifests: folder, HTTP: address, HTTPS: "127.0.0.1:8443",
		Workers: runtime.NumCPU(), KeepProxy: true,
	}, b.complete)
	return b, err //nolint:wrapcheck // the error already has context
}

func (b *bed) complete(status admin.Status) error {
	if status.Counts.Routes != b.routes || len(status.Problems) > 0 || status.Revision.Applied != status.Revision.Desired {
		return fmt.Errorf("%d of %d routes, problems: %v", status.Counts.Routes, b.routes, status.Problems)
	}
	return nil
}

// writeManifest writes a manifest atomically, so that the daemon never reads a partial file.
func (b *bed) write(name, text string) error {
	temp := filepath.Join(b.folder, "."+name)
	if err := os.WriteFile(temp, []byte(text), 0o600); err != nil {
		return fmt.Errorf("write a manifest: %w", err)
	}
	if err := os.Rename(temp, filepath.Join(b.folder, name)); err != nil {
		return fmt.Errorf("write a manifest: %w", err)
	}
	return nil
}

// measureEvent triggers an event, and returns the request statistics from shortly before it until a while after the recovery.
func (b *bed) once(ctx context.Context, g *load.Generator, e event) (*load.Segment, error) {
	const before = 200 * time.Millisecond
	g.Cut() // Discard earlier requests.
	if err := stage.Wait(ctx, before); err != nil {
		return nil, err //nolint:wrapcheck // only fails when interrupted
	}
	if err := e.play(ctx); err != nil {
		return nil, err
	}
	if err := b.gateway.Await(ctx, b.complete); err != nil {
		return nil, err //nolint:wrapcheck // the error already has context
	}
	if err := stage.Wait(ctx, b.plan.around); err != nil {
		return nil, err //nolint:wrapcheck // only fails when interrupted
	}
	return g.Cut(), nil
}

// nginxPIDs returns the process IDs of the nginx master and of its workers.
func (b *bed) processes(ctx context.Context) (int, []int, error) {
	status, err := b.gateway.Status(ctx)
	if err != nil {
		return 0, nil, err //nolint:wrapcheck // the error already has context
	}
	if status.Proxy.MasterPID == 0 {
		return 0, nil, errors.New("the daemon names no master")
	}
	workers, err := netns.Children(status.Proxy.MasterPID)
	return status.Proxy.MasterPID, workers, err //nolint:wrapcheck // the error already has context
}

func (b *bed) killProxy(ctx context.Context) error {
	master, workers, err := b.processes(ctx)
	if err != nil {
		return err
	}
	return errors.Join(kill(append([]int{master}, workers...)...), b.replaced(ctx, master))
}

func (b *bed) killMaster(ctx context.Context) error {
	master, _, err := b.processes(ctx)
	if err != nil {
		return err
	}
	return errors.Join(kill(master), b.replaced(ctx, master))
}

func (b *bed) killWorker(ctx context.Context) error {
	_, workers, err := b.processes(ctx)
	if err != nil {
		return err
	}
	return kill(workers[0])
}

func kill(pids ...int) error {
	for _, pid := range pids {
		if err := syscall.Kill(pid, syscall.SIGKILL); err != nil {
			return fmt.Errorf("kill %d: %w", pid, err)
		}
	}
	return nil
}

// awaitNewMaster waits until the daemon reports a new nginx master. Until then, its status still describes the killed nginx.
func (b *bed) replaced(ctx context.Context, master int) error {
	err := b.gateway.Await(ctx, func(status admin.Status) error {
		if now := status.Proxy.MasterPID; now == 0 || now == master {
			return fmt.Errorf("the master is %d", now)
		}
		return nil
	})
	return err //nolint:wrapcheck // the error already has context
}

func (b *bed) restart(ctx context.Context, sig syscall.Signal) error {
	return errors.Join(b.gateway.Kill(ctx, sig), b.gateway.Run(ctx))
}

// triggerReload adds an Ingress with a new combination of proxy settings (a "profile"), which requires an nginx reload.
func (b *bed) reload(ctx context.Context) error {
	before, err := b.gateway.Status(ctx)
	if err != nil {
		return err //nolint:wrapcheck // the error already has context
	}
	n := b.routes - hosts
	b.routes++
	if err := b.write(fmt.Sprintf("more-%d.yaml", n), newProfile(n)); err != nil {
		return err
	}
	return b.gateway.Await(ctx, func(status admin.Status) error { //nolint:wrapcheck // the error already has context
		if edge.Reloads(status) == edge.Reloads(before) {
			return errors.New("nginx was not reloaded")
		}
		return b.complete(status)
	})
}
