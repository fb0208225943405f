package main

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"syscall"
	"time"

	"headgate/api/admin"
	"headgate/bench/edge"
	"headgate/bench/stage"
)

const (
	fewHosts = 500
	// Once a minute, an nginx worker sweeps its metrics to remove those of deleted routes. sweepTime is long enough to include one sweep.
	sweepTime = 65 * time.Second
)

func awaitSweep(ctx context.Context, _ *edge.Gateway, _ *bed, _ plan, _ *figures) error {
	return stage.Wait(ctx, sweepTime)
}

// measureMemory reads the memory of the daemon and of the nginx worker, right after three Prometheus scrapes.
func memory(ctx context.Context, g *edge.Gateway, site *bed, _ plan, f *figures) (err error) {
	if f.worker, err = workerAfterScrapes(ctx, g, site); err != nil {
		return err
	}
	daemon, err := stage.MemoryOf(g.PID())
	if err != nil {
		return err
	}
	f.daemon = daemon.Resident()
	f.daemonAnonymous, err = stage.AnonymousMemory(g.PID())
	return err
}

// measureMemoryWithFewHosts measures a fresh worker that gets requests for only fewHosts hostnames.
// That worker still has to report and sweep the metrics of all hostnames.
func memoryWithFewHosts(ctx context.Context, g *edge.Gateway, site *bed, _ plan, f *figures) (err error) {
	if site.ingresses <= fewHosts {
		f.workerOfFew = f.worker
		return nil
	}
	if err := errors.Join(replaceWorker(ctx, g), touchFirst(ctx, site, fewHosts), stage.Wait(ctx, sweepTime)); err != nil {
		return err
	}
	f.workerOfFew, err = workerAfterScrapes(ctx, g, site)
	return err
}

// replaceWorker stops the nginx worker, and waits until the master has started a new worker.
func replaceWorker(ctx context.Context, g *edge.Gateway) error {
	old, err := onlyWorker(ctx, g)
	if err != nil {
		return err
	}
	if err := syscall.Kill(old, syscall.SIGQUIT); err != nil {
		return fmt.Errorf("stop the worker: %w", err)
	}
	return g.Await(ctx, func(admin.Status) error {
		worker, err := onlyWorker(ctx, g)
		if worker == old {
			return errors.New("the old worker still runs")
		}
		return err
	})
}

func workerAfterScrapes(ctx context.Context, g *edge.Gateway, site *bed) (stage.Memory, error) {
	for range 3 {
		text, err := g.Scraper.Scrape(ctx)
		if err != nil {
			return stage.Memory{}, err
		}
		if hosts := bytes.Count(text, []byte("\nheadgate_proxy_requests_total{")); hosts < site.ingresses {
			return stage.Memory{}, fmt.Errorf("a scrape has only %d of %d hosts", hosts, site.ingresses)
		}
	}
	worker, err := onlyWorker(ctx, g)
	if err != nil {
		return stage.Memory{}, err
	}
	return stage.MemoryOf(worker)
}

func onlyWorker(ctx context.Context, g *edge.Gateway) (int, error) {
	workers, err := g.Workers(ctx)
	if err != nil {
		return 0, err
	}
	if len(workers) != 1 {
		return 0, fmt.Errorf("the workers are %v, want one", workers)
	}
	return workers[0], nil
}
