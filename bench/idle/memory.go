package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"headgate/api/admin"
	"headgate/bench/figure"
	"headgate/bench/load"
	"headgate/bench/rsachain"
	"headgate/bench/stage"
	"headgate/test/kit/product"
	"headgate/test/kit/viplab"
)

const (
	traefikBudget  = 1.00
	burstBudgetMiB = 15
	burstClients   = 4000
	usualWorkers   = 4
)

// contender is a proxy that serves the site.
type contender struct {
	title string
	// keyFormat gives the keys in RESULT. Its verb stands for a unit, for "total" or for "own".
	keyFormat string
	machine   *viplab.Host
	scraper   *load.Scraper
	// pidsByUnit returns the processes in the order of unitNames.
	pidsByUnit func(testing.TB) [][]int
}

type memoryRun struct {
	options
	chains []rsachain.Chain
	table  figure.Table
	result map[string]any
	bytes  map[string]int64 // by key in RESULT
}

//nolint:contextcheck // the steps use t.Context()
func reportMemory(ctx context.Context, out io.Writer, opts options) error {
	chains, err := rsachain.Issue(siteHostnames)
	if err != nil {
		return err
	}
	r := &memoryRun{options: opts, chains: chains, result: map[string]any{}, bytes: map[string]int64{}}
	r.table.Row(slices.Concat([]string{"PSS in MiB"}, unitNames(), []string{"all units", "of that, own"})...)
	heading := figure.Heading{
		Command: stage.Command("bench-memory"), Machine: stage.Machine(),
		Versions: stage.Versions(ctx, []string{opts.headgate, "version"}, []string{product.Proxy(), "-v"}, []string{"haproxy", "-v"},
			[]string{"keepalived", "-v"}),
		Notes: []string{
			fmt.Sprintf("%d hosts with an RSA chain and %d paths each, from a folder", siteHostnames, pathsPerHostname),
			fmt.Sprintf("read after requests and scrapes, with %d open TLS connections; the peers have %d threads", siteClients, usualWorkers),
			"own memory is anonymous and shared memory, which the kernel cannot take back",
		},
	}
	starters := []func(testing.TB) contender{
		func(t testing.TB) contender { return r.serveSite(t, usualWorkers).asContender("4 workers", "%s_4_mib") },
		func(t testing.TB) contender { return r.startPeer(t, "HAProxy", configureHAProxy) },
	}
	_, noTraefik := exec.LookPath("traefik")
	if noTraefik == nil {
		starters = append(starters, func(t testing.TB) contender { return r.startPeer(t, "Traefik", configureTraefik) })
		heading.Versions += ", traefik " + strings.TrimSpace(strings.TrimPrefix(stage.Versions(ctx, []string{"traefik", "version"}), "Version:"))
	} else {
		r.result["not_installed"] = []string{"traefik"}
		heading.Notes = append(heading.Notes, "traefik is not measured: it is not on the PATH; conda-forge has a package of that name")
	}
	// PSS divides a shared page among the processes that map it, so each step runs alone.
	var steps []func(testing.TB)
	for _, start := range starters {
		steps = append(steps, func(t testing.TB) { r.visitAndRecord(t, start(t)) })
	}
	steps = append(steps,
		func(t testing.TB) { r.visitAndRecord(t, r.serveSite(t, 32).asContender("32 workers", "%s_32_mib")) }, r.measureWithGateway)
	if opts.later > 0 {
		steps = append(steps, func(t testing.TB) { r.measureLater(t, starters) })
		heading.Notes = append(heading.Notes, "for the later reading, all proxies run at once, and share the pages of libc and OpenSSL")
	}
	for _, step := range steps {
		if err := stage.RunWithTB(ctx, step); err != nil {
			return err
		}
	}
	r.table.Row()
	if noTraefik == nil {
		ratio := float64(r.bytes["total_4_mib"]) / float64(r.bytes["traefik_total_mib"])
		r.compareWithBudget("4 workers / Traefik", "total_4_traefik", figure.Round(ratio, 3), traefikBudget)
	}
	if opts.afterBurst > 0 {
		leftMiB := float64(r.bytes["after_burst_own_mib"]-r.bytes["before_burst_own_mib"]) / (1 << 20)
		r.compareWithBudget("own memory left by the burst", "left_by_burst_mib", figure.Round(leftMiB, 1), burstBudgetMiB)
	}
	r.table.Row()
	return errors.Join(heading.Write(out), r.table.Write(out), figure.Result(out, r.result))
}

func (r *memoryRun) compareWithBudget(title, key string, value, budget float64) {
	r.result[key] = value
	verdict := fmt.Sprint("budget ", budget)
	if value > budget {
		verdict += " MISSED"
	}
	r.table.Row(title, fmt.Sprint(value), verdict)
}

// privateCopy returns a copy of a program, whose pages no other process shares. It writes one page at a time, because a large write
// gives large folios in the page cache, and the kernel then maps more of the file than it would after a read from the disk.
func privateCopy(t testing.TB, program string) string {
	path := filepath.Join(product.PublicDir(t), filepath.Base(program))
	file, err := os.OpenFile(path, os.O_WRONLY|os.O_CREATE, 0o755)
	product.Must(t, err)
	for page := range slices.Chunk([]byte(product.Read(t, program)), os.Getpagesize()) {
		_, err := file.Write(page)
		product.Must(t, err)
	}
	product.Must(t, file.Close())
	return path
}

func (r *memoryRun) serveSite(t testing.TB, workers int) *host {
	h := startHost(t, privateCopy(t, r.headgate), newMachineWithPod(t), workers)
	h.writeManifest(t, "site.yaml", siteManifests(r.chains))
	h.awaitRoutes(t, siteHostnames*pathsPerHostname)
	h.awaitStableWorkers(t, workers)
	return h
}

// awaitStableWorkers outlasts the reload that follows a start. It loads an unchanged nginx.conf, so the status does not show its end.
// A worker from before it would stay, and be counted, if it got one of the clients.
func (h *host) awaitStableWorkers(t testing.TB, count int) {
	product.Must(t, product.Poll(viplab.WaitTimeout, func() error {
		before := h.workerPIDs(t)
		product.Must(t, stage.Wait(t.Context(), 3*time.Second))
		if after := h.workerPIDs(t); len(after) != count || !slices.Equal(before, after) {
			return fmt.Errorf("the workers were %v and are %v, want the same %d", before, after, count)
		}
		return nil
	}))
}

func (h *host) awaitRoutes(t testing.TB, count int) {
	h.awaitStatus(t, "the site is served", func(s admin.Status) bool {
		return s.Counts.Routes >= count && s.Revision.Applied == s.Revision.Desired
	})
}

func (h *host) asContender(title, keyFormat string) contender {
	scraper := &load.Scraper{Address: h.config.Metrics.Listen, Dial: h.Namespace.Dial}
	return contender{title: title, keyFormat: keyFormat, machine: h.Host, scraper: scraper, pidsByUnit: h.pidsByUnit}
}

// visitAndRecord leaves the clients' connections open.
func (r *memoryRun) visitAndRecord(t testing.TB, c contender) (closeConnections func()) {
	closeConnections = visitSite(t, c.machine, siteClients, requestsPerClient)
	for range 5 {
		product.Must(t, stage.Wait(t.Context(), time.Second))
		product.Must(t, c.scraper.Discard(t.Context()))
	}
	r.record(t, c)
	return closeConnections
}

// measureLater gives Go's heaps the time to fill up to their next collection.
func (r *memoryRun) measureLater(t testing.TB, starters []func(testing.TB) contender) {
	var all []contender
	for _, start := range starters {
		c := start(t)
		c.title, c.keyFormat = c.title+" after "+r.later.String(), "later_"+c.keyFormat
		visitSite(t, c.machine, siteClients, requestsPerClient)
		all = append(all, c)
	}
	for end := time.Now().Add(r.later); time.Now().Before(end); {
		product.Must(t, stage.Wait(t.Context(), load.ScrapeInterval))
		for _, c := range all {
			product.Must(t, c.scraper.Discard(t.Context()))
		}
	}
	for _, c := range all {
		r.visitAndRecord(t, c)
	}
}

// measureWithGateway shows the costs that the usual site hides: a Gateway enlarges nginx.conf, a reload leaves the old configuration in the
// heap, and a burst leaves the buffers of its connections there.
func (r *memoryRun) measureWithGateway(t testing.TB) {
	h := r.serveSite(t, usualWorkers)
	h.writeManifest(t, "gateway.yaml", gatewayManifests)
	h.awaitRoutes(t, siteHostnames*pathsPerHostname+2) // the HTTPRoute, and the Ingress that every host has
	h.reloadProxy(t)
	closeConnections := r.visitAndRecord(t, h.asContender("4 workers, a Gateway and a reload", "gateway_%s_mib"))
	if r.afterBurst == 0 {
		return
	}
	closeConnections()
	product.Must(t, stage.Wait(t.Context(), r.afterBurst))
	r.record(t, h.asContender("  without clients", "before_burst_%s_mib"))
	closeConnections = visitSite(t, h.Host, burstClients, 1)
	r.record(t, h.asContender(fmt.Sprintf("  with a burst of %d connections", burstClients), "burst_%s_mib"))
	closeConnections()
	product.Must(t, stage.Wait(t.Context(), r.afterBurst))
	r.record(t, h.asContender("  "+r.afterBurst.String()+" after the burst", "after_burst_%s_mib"))
}

func (h *host) reloadProxy(t testing.TB) {
	oldWorkers := h.workerPIDs(t)
	product.Must(t, syscall.Kill(h.nginxMasterPID, syscall.SIGHUP))
	product.Must(t, product.Poll(viplab.WaitTimeout, func() error {
		if slices.ContainsFunc(h.workerPIDs(t), func(pid int) bool { return slices.Contains(oldWorkers, pid) }) {
			return errors.New("an old worker still runs")
		}
		return nil
	}))
}

func (r *memoryRun) record(t testing.TB, c contender) {
	store := func(name string, size int64) string {
		key := fmt.Sprintf(c.keyFormat, name)
		r.bytes[key], r.result[key] = size, size>>20
		return fmt.Sprint(size >> 20)
	}
	cells := make([]string, len(unitNames()))
	pidsByUnit := c.pidsByUnit(t)
	var total int64
	for i, pids := range pidsByUnit {
		size, err := stage.ProportionalMemory(pids...)
		product.Must(t, err)
		total += size
		cells[i] = store(unitNames()[i], size)
	}
	own, err := stage.OwnMemory(slices.Concat(pidsByUnit...)...)
	product.Must(t, err)
	r.table.Row(slices.Concat([]string{c.title}, cells, []string{store("total", total), store("own", own)})...)
}
