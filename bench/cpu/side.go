package main

import (
	"context"
	"fmt"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"sync/atomic"

	"headgate/bench/edge"
	"headgate/bench/stage"
)

// side is one half of a row.
type side struct {
	name    string // of its files
	address string // "127.0.0.1:port"
	site    site
	plan    plan
	stage   *stage.Stage
	// counted runs the proxy under callgrind.
	counted bool
	// sent numbers the requests.
	sent   *atomic.Int64
	worker worker
}

// proxy starts what serves a side.
type proxy func(context.Context, side) (worker, error)

// worker is the process that does the work, or all of them in a row with several workers.
type worker struct {
	// pids is asked before and after each load: a worker that was replaced meanwhile spoils the sample.
	pids func(context.Context) ([]int, error)
	// accessLog is the file of the access log, if the site has one.
	accessLog string
	// collector is the address at which a counted worker collects the garbage of Lua; "" if it runs no Lua.
	collector string
	// master is the process ID of nginx's master; 0 for other proxies.
	master int
	// gateway is nil unless the proxy is headgate.
	gateway *edge.Gateway
}

// processes lists the workers, and the master and the daemon if the proxy has them.
func (w worker) processes(ctx context.Context) ([]int, error) {
	pids, err := w.pids(ctx)
	if w.master != 0 {
		pids = append(pids, w.master)
	}
	if w.gateway != nil {
		pids = append(pids, w.gateway.PID())
	}
	return pids, err
}

func (a side) port() uint16 { return netip.MustParseAddrPort(a.address).Port() }

// write puts files into the folder of the side, and returns the folder.
func (a side) write(files set) (string, error) {
	for name, text := range files {
		dir, err := a.stage.Folder(filepath.Join(a.name, filepath.Dir(name)))
		if err != nil {
			return "", err
		}
		if err := os.WriteFile(filepath.Join(dir, filepath.Base(name)), []byte(text), 0o600); err != nil {
			return "", fmt.Errorf("write %s: %w", name, err)
		}
	}
	return a.stage.Folder(a.name)
}

// run starts a server and waits until it listens.
func (a side) run(ctx context.Context, argv ...string) (*stage.Process, error) {
	rank := stage.First
	if a.counted {
		rank, argv = stage.Beside, append(a.callgrind(), argv...)
	}
	p, err := a.stage.StartAt(ctx, rank, a.name, nil, argv...)
	if err != nil {
		return nil, err
	}
	return p, p.Await(ctx, waitTimeout, stage.Listens(a.address))
}

// itself is the worker of a proxy that has only one process.
func itself(p *stage.Process) worker {
	return worker{pids: func(context.Context) ([]int, error) { return []int{p.PID()}, nil }}
}

// workersAmong picks the workers from the children of an nginx master, and checks their number.
func (a side) workersAmong(children []int, err error) ([]int, error) {
	if err != nil {
		return nil, err
	}
	workers := slices.DeleteFunc(children, managesCache)
	if len(workers) != a.site.workerCount() {
		return nil, fmt.Errorf("%d workers, want %d", len(workers), a.site.workerCount())
	}
	slices.Sort(workers)
	return workers, nil
}

// connections is how many the clients keep open. nginx lets another worker accept after every 16 connections, so it takes that many
// for each worker to reach them all.
func (a side) connections() int { return max(a.plan.connections, 16*a.site.workers) }
