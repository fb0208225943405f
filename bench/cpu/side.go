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

// side is one of the two proxies in a comparison, with everything that is needed to start it.
type side struct {
	name    string       // such as "base" or "candidate"; also used in file names
	address string       // "127.0.0.1:port"
	site    site         // the workload: the routes that the proxy serves, and the requests that clients send
	opts    options      // the command-line settings
	stage   *stage.Stage // the benchmark's temporary folder and processes
	// underCallgrind runs the proxy under callgrind, to count instructions.
	underCallgrind bool
	// sent counts the requests, to give each a unique serial number.
	sent  *atomic.Int64
	proxy runningProxy // set once the proxy has been started
}

// proxyStarter starts a particular proxy, such as headgate or HAProxy, for a side.
type proxyStarter func(context.Context, side) (runningProxy, error)

// runningProxy describes the processes of a proxy that has been started.
type runningProxy struct {
	// measuredPIDs returns the processes whose CPU time is measured: nginx's workers, or the only process of a proxy such as HAProxy.
	// It is called before and after each load, because a replaced process invalidates the sample.
	measuredPIDs func(context.Context) ([]int, error)
	// accessLog is the file of the access log, if the site has one.
	accessLog string
	// gcAddress is the HTTP address that triggers a Lua garbage collection under callgrind. It is "" for a proxy without Lua.
	gcAddress string
	// masterPID is the process ID of nginx's master; 0 for other proxies.
	masterPID int
	// gateway is nil unless the proxy is headgate.
	gateway *edge.Gateway
}

// allPIDs returns the IDs of all processes of the proxy: the measured ones, and nginx's master and headgate's daemon if it has them.
func (w runningProxy) allPIDs(ctx context.Context) ([]int, error) {
	pids, err := w.measuredPIDs(ctx)
	if w.masterPID != 0 {
		pids = append(pids, w.masterPID)
	}
	if w.gateway != nil {
		pids = append(pids, w.gateway.PID())
	}
	return pids, err
}

func (s side) port() uint16 { return netip.MustParseAddrPort(s.address).Port() }

// writeFiles writes files into the side's folder, and returns that folder.
func (s side) writeFiles(files stringMap) (string, error) {
	for name, text := range files {
		dir, err := s.stage.Folder(filepath.Join(s.name, filepath.Dir(name)))
		if err != nil {
			return "", err
		}
		if err := os.WriteFile(filepath.Join(dir, filepath.Base(name)), []byte(text), 0o600); err != nil {
			return "", fmt.Errorf("write %s: %w", name, err)
		}
	}
	return s.stage.Folder(s.name)
}

// startProcess starts a server and waits until it listens. The server gets a high CPU priority, unless it runs under callgrind.
func (s side) startProcess(ctx context.Context, argv ...string) (*stage.Process, error) {
	priority := stage.HighPriority
	if s.underCallgrind {
		priority, argv = stage.NormalPriority, append(s.callgrindCommand(), argv...)
	}
	var noDetachedPIDs func() []int // nil, because the server has no detached children for the stage to kill later
	p, err := s.stage.StartWithPriority(ctx, priority, s.name, noDetachedPIDs, argv...)
	if err != nil {
		return nil, err
	}
	return p, p.Await(ctx, waitTimeout, stage.Listens(s.address))
}

// singleProcessProxy describes a proxy that has only one process.
func singleProcessProxy(p *stage.Process) runningProxy {
	return runningProxy{measuredPIDs: func(context.Context) ([]int, error) { return []int{p.PID()}, nil }}
}

// workersAmong picks the workers from the children of an nginx master, and checks their number. It takes both results of the call that
// lists the children, as in s.workersAmong(netns.Children(pid)), and passes an error on.
func (s side) workersAmong(children []int, err error) ([]int, error) {
	if err != nil {
		return nil, err
	}
	workers := slices.DeleteFunc(children, isCacheProcess)
	if len(workers) != s.site.workerCount() {
		return nil, fmt.Errorf("%d workers, want %d", len(workers), s.site.workerCount())
	}
	slices.Sort(workers)
	return workers, nil
}

// connections returns how many connections the clients keep open. One nginx worker accepts 16 connections in a row before it lets another
// worker accept any. So it takes 16 connections for each worker to put load on all workers.
func (s side) connections() int { return max(s.opts.connections, 16*s.site.workers) }
