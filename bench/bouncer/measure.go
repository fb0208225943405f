package main

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strconv"
	"time"

	"golang.org/x/sync/errgroup"

	"headgate/api/admin"
	"headgate/bench/cluster"
	"headgate/bench/edge"
	"headgate/bench/figure"
	"headgate/bench/load"
	"headgate/bench/stage"
)

const (
	address         = "127.0.0.1:8000"
	downloadTimeout = 90 * time.Second
	mib             = 1 << 20
)

// measurements holds the raw samples. ratios has one value per pair of load tests, and the other slices have one value per download.
type figures struct {
	ratios, stallsMs, downloadsMs, sharedMiB, workerMiB []float64
}

// testbed is a running gateway with a single nginx worker and the CrowdSec plugin, which downloads IP bans from a fake API.
type bed struct {
	gateway *edge.Gateway
	worker  int
	api     *localAPI
}

// measure starts the testbed, measures the downloads of the ban list, and then compares requests with and without the plugin.
func measure(ctx context.Context, s *stage.Stage, p plan) (*figures, error) {
	ctx, cancel := context.WithCancel(ctx)
	var servers errgroup.Group
	defer func() { cancel(); _ = servers.Wait() }() // Closed servers return an error, which is expected.
	b := bed{api: newLocalAPI()}
	api := &http.Server{Addr: fmt.Sprint(":", apiPort), Handler: b.api, ReadHeaderTimeout: time.Minute}
	servers.Go(api.ListenAndServe)
	context.AfterFunc(ctx, func() { _ = api.Close() })
	if err := errors.Join(cluster.ServeBackends(ctx, &servers), b.start(ctx, s, p)); err != nil {
		return nil, err
	}
	if _, err := b.ratio(ctx); err != nil { // Warm up LuaJIT and the worker's buffers before measuring memory.
		return nil, err
	}
	before, err := stage.MemoryOf(b.worker)
	if err != nil {
		return nil, err
	}
	f := new(figures)
	for range p.downloads {
		if err := b.download(ctx, before, f); err != nil {
			return nil, err
		}
	}
	if err := refusesTheBannedClient(ctx); err != nil {
		return nil, err
	}
	for range p.pairs {
		ratio, err := b.ratio(ctx)
		if err != nil {
			return nil, err
		}
		f.ratios = append(f.ratios, ratio)
	}
	return f, nil
}

func (b *bed) start(ctx context.Context, s *stage.Stage, p plan) error {
	dir, err := s.Folder("manifests")
	if err != nil {
		return err
	}
	source, err := os.ReadFile(p.plugin)
	if err = errors.Join(err, os.WriteFile(filepath.Join(dir, "crowdsec.lua"), source, 0o600),
		os.WriteFile(filepath.Join(dir, "site.yaml"), []byte(site()), 0o600)); err != nil {
		return fmt.Errorf("write the plugin and the manifests: %w", err)
	}
	c := edge.Config{
		Name: "edge", Binary: p.headgate, Manifests: dir, HTTP: address, HTTPS: "127.0.0.1:8443", Workers: 1,
		More: []string{fmt.Sprintf("pluginDir: %q", dir)},
	}
	var workers []int
	b.gateway, err = edge.Start(ctx, s, c, func(status admin.Status) error {
		if len(status.Problems) > 0 {
			return fmt.Errorf("the site is not served: %v", status.Problems)
		}
		return nil
	})
	for err == nil && len(workers) != 1 { // An old worker may still be exiting after the first reload.
		if err = stage.Wait(ctx, stage.Poll); err == nil {
			workers, err = b.gateway.Workers(ctx)
		}
	}
	if err == nil {
		b.worker = workers[0]
	}
	return err
}

// measureDownload makes the plugin download all bans once, and records the longest stall, the CPU time and the memory growth.
func (b *bed) download(ctx context.Context, before stage.Memory, f *figures) error {
	ctx, cancel := context.WithTimeout(ctx, downloadTimeout)
	defer cancel()
	var stalls edge.Stalls
	cpu, err := b.cpuOf(func() error {
		return stalls.Watch(ctx, b.gateway, func() error {
			b.api.polls.Store(0)
			b.api.sendsAll.Store(true)
			for !b.api.hasDelivered() {
				if err := stage.Wait(ctx, stage.Poll); err != nil {
					return fmt.Errorf("wait for the download: %w", err)
				}
			}
			return nil
		})
	})
	now, unread := stage.MemoryOf(b.worker)
	f.stallsMs = append(f.stallsMs, stalls.CPUMs)
	f.downloadsMs = append(f.downloadsMs, figure.Milliseconds(cpu))
	f.sharedMiB = append(f.sharedMiB, float64(now.Zones-before.Zones)/mib)
	f.workerMiB = append(f.workerMiB, float64(now.Own-before.Own)/mib)
	return errors.Join(err, unread)
}

func refusesTheBannedClient(ctx context.Context) error {
	dialer := net.Dialer{LocalAddr: &net.TCPAddr{IP: net.ParseIP(bannedClient)}}
	client := load.Config{Address: address, Dial: dialer.DialContext}.Client()
	defer client.CloseIdleConnections()
	if got := load.Get(ctx, client, "http://guarded.test/"); got.Status != http.StatusForbidden {
		return fmt.Errorf("the banned client is not refused: %s", got)
	}
	return nil
}

// workerCPUDuring returns the CPU time that the nginx worker uses while work runs.
func (b *bed) cpuOf(work func() error) (time.Duration, error) {
	before, first := stage.ProcessCPU(b.worker)
	err := work()
	after, last := stage.ProcessCPU(b.worker)
	return after - before, errors.Join(first, err, last)
}

// measureCPURatio returns the CPU time per request with the plugin, divided by the time without it.
// The client is not banned. That is the worst case, because the plugin has to do all of its lookups.
func (b *bed) ratio(ctx context.Context) (float64, error) {
	plain, first := b.cpuPerRequest(ctx, "plain.test")
	guarded, second := b.cpuPerRequest(ctx, "guarded.test")
	return guarded / plain, errors.Join(first, second)
}

var (
	wrkRequests = regexp.MustCompile(`(\d+) requests in`)
	wrkErrors   = regexp.MustCompile(`Non-2xx|Socket errors`)
)

func (b *bed) cpuPerRequest(ctx context.Context, host string) (float64, error) {
	var out []byte
	cpu, err := b.cpuOf(func() (err error) {
		wrk := exec.CommandContext(ctx, "wrk", "-t1", "-c32", "-d2s", "-H", "Host: "+host, "http://"+address+"/")
		out, err = wrk.CombinedOutput()
		return err
	})
	count := wrkRequests.FindSubmatch(out)
	if err != nil || count == nil || wrkErrors.Match(out) {
		return 0, errors.Join(fmt.Errorf("wrk has not been served by %s:\n%s", host, out), err)
	}
	requests, err := strconv.ParseFloat(string(count[1]), 64)
	return float64(cpu) / requests, err
}
