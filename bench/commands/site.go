package main

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"time"

	"headgate/api"
	"headgate/api/admin"
	"headgate/bench/edge"
	"headgate/bench/stage"
)

const (
	httpAddress, httpsAddress = "127.0.0.1:8000", "127.0.0.1:8443"
	loadTimeout               = 10 * time.Minute
	applyExtra                = "apply extra --filename extra.yaml"
	// quietGC is how a quiet daemon with 2,000 routes or more collects garbage. The benchmark's repetitions would make it busy, and only a
	// small site then collects less often, which halves the cost of a large operation there.
	quietGC = "GOGC=20"
)

// siteCommands run in this order against a daemon, after siteRequests. <run> differs in each run, so that each run has something to do.
// The changes come first, because the daemon keeps the builder of its previews only for a minute.
func siteCommands() []string {
	return []string{
		applyExtra, "get", "get extra", "rollback extra", "delete extra --dry-run",
		"status" + findings, "routes", "routes app0.test", "backends", "backends team0/app0", "gateways", "services", "certificates", "reach",
		"explain http://app0.test/p0" + findings, "top --once", "clusters" + findings, "__complete routes app1", "__complete backends team1",
		"reload", "log-level", "token list", "dashboard", "backup --out backup<run>.tar.gz",
		"diff" + findings, "check" + findings, "doctor" + findings, "support-bundle --out bundle<run>.tar.gz",
		"compare --old http://" + httpAddress + " --new http://" + httpAddress + " --host app0.test --rate 10000" + findings,
	}
}

func siteRequests() []admin.Request {
	requests := []admin.Request{
		{Method: http.MethodPost, Path: "/explain", Body: map[string]string{"url": "http://app0.test/p0"}},
		{Method: http.MethodPost, Path: "/diff", Body: map[string]string{"manifests": extraManifest(0)}},
		{Method: http.MethodPut, Path: "/manifests/other?dryRun=true", Body: api.YAML(service("name: other"))},
	}
	for path := range strings.FieldsSeq(`
		/status /overview /clients /problems /routes /routes?q=app1 /route?host=extra.test&path=/ /routes?troubled=true&sort=errors
		/gateways /upstreams /peers /peers/team0/app0 /pods?upstream=team0/app0 /certificates /services /reach /changes /changes/1 /audit
		/manifests /manifests/extra /manifests/extra/versions /reload /tokens /log-level /openapi.json`) {
		requests = append(requests, admin.Request{Method: http.MethodGet, Path: path})
	}
	return requests
}

func extraManifest(run int) string {
	const name = "name: extra, namespace: extra"
	timeout := fmt.Sprintf(", annotations: {nginx.ingress.kubernetes.io/proxy-read-timeout: '%d'}", 100+run)
	return ingress(name+timeout, "headgate", "extra.test", "/", "extra") + service(name)
}

// site is a running daemon.
type site struct {
	*edge.Gateway
	binary string
	dir    string // the working directory of the commands
	runs   int
}

func measureSites(ctx context.Context, s *stage.Stage, opts options, r *results) error {
	for i, shape := range servedShapes() {
		if len(wantedRows(r, shape)) == 0 {
			continue
		}
		for _, size := range shape.sizesUpTo(opts.routes) {
			if err := ctx.Err(); err != nil {
				return err
			}
			running, err := startSite(ctx, s, opts, fmt.Sprintf("s%d-%d", i, size), shape, size)
			if err == nil {
				running.measure(ctx, r, shape, size)
			}
			if running != nil { // The next daemon needs the ports.
				err = errors.Join(err, running.Stop(ctx))
			}
			if err != nil {
				r.fail(shape.name, size, err)
				break
			}
		}
	}
	return nil
}

func wantedRows(r *results, s shape) (names []string) {
	for _, line := range siteCommands() {
		names = append(names, s.name+"/"+nameOf(line))
	}
	for _, request := range siteRequests() {
		names = append(names, requestName(s, request))
	}
	return slices.DeleteFunc(names, func(name string) bool { return !r.wants(name) })
}

func requestName(s shape, request admin.Request) string {
	return s.name + "/" + request.Method + " " + request.Path
}

// startSite also returns the site of a daemon that has not become ready.
func startSite(ctx context.Context, s *stage.Stage, opts options, name string, shape shape, size int) (*site, error) {
	dir, err := s.Folder(name + "-work")
	if err != nil {
		return nil, err
	}
	manifests := filepath.Join(dir, "site")
	if err := shape.write(manifests, size); err != nil {
		return nil, err
	}
	g, err := edge.Start(ctx, s, edge.Config{
		Name: name, Binary: opts.headgate, Manifests: manifests, HTTP: httpAddress, HTTPS: httpsAddress, Workers: 1, ReadyTimeout: loadTimeout,
		Env: []string{quietGC},
	}, func(status admin.Status) error {
		if status.Counts.Routes != size {
			return fmt.Errorf("%d of %d routes", status.Counts.Routes, size)
		}
		return nil
	})
	if g == nil {
		return nil, err
	}
	return &site{Gateway: g, binary: opts.headgate, dir: dir}, err
}

func (s *site) measure(ctx context.Context, r *results, shape shape, size int) {
	defer s.Scraper.Pause()() // A scrape would count towards some operation.

	// The first apply builds the whole site again, so it runs only for the rows that need its manifest or its builder.
	if slices.ContainsFunc(wantedRows(r, shape), regexp.MustCompile(`extra|/manifests|POST /diff`).MatchString) {
		for range 2 { // A rollback needs two versions.
			if _, err := s.run(ctx, applyExtra); err != nil {
				r.fail(shape.name, size, err)
				break
			}
		}
	}
	for _, request := range siteRequests() {
		request.Timeout = loadTimeout
		r.sample(ctx, requestName(shape, request), size, linearBudget, func() (time.Duration, error) {
			s.awaitIdle(ctx)
			return s.daemonCPU(func() error { return admin.Call(ctx, s.RuntimeDir(), request, new(json.RawMessage)) })
		})
	}
	for _, line := range siteCommands() {
		r.sample(ctx, shape.name+"/"+nameOf(line), size, linearBudget, func() (time.Duration, error) { return s.run(ctx, line) })
	}
}

// awaitIdle lets the daemon finish a save, or a collection of the previous run's garbage, which can outlast several runs. It gives up
// silently, because the request then reports a dead daemon.
func (s *site) awaitIdle(ctx context.Context) {
	const window, maxWindows = 25 * time.Millisecond, 400
	for range maxWindows {
		if spent, err := s.daemonCPU(func() error { return stage.Wait(ctx, window) }); err != nil || spent < window/25 {
			return
		}
	}
}

// run returns the CPU time of a command and of the daemon meanwhile.
func (s *site) run(ctx context.Context, line string) (time.Duration, error) {
	s.runs++
	if err := os.WriteFile(filepath.Join(s.dir, "extra.yaml"), []byte(extraManifest(s.runs)), 0o600); err != nil {
		return 0, fmt.Errorf("write a manifest: %w", err)
	}
	if line == "reload" { // Only a changed setting of the routes makes the daemon look for those that would close.
		if err := s.Configure(fmt.Sprintf("allowedResponseHeaders: [X-Run%d]", s.runs)); err != nil {
			return 0, err
		}
	}
	// The flag follows the first word, because completion takes the last word for the text that the user has typed.
	words := strings.Fields(strings.ReplaceAll(line, "<run>", fmt.Sprint(s.runs)))
	afterCommand := 1
	if words[0] == "__complete" || words[0] == "token" {
		afterCommand = 2
	}
	line = strings.Join(slices.Insert(words, afterCommand, "--config", s.ConfigPath()), " ")
	var own time.Duration
	inDaemon, err := s.daemonCPU(func() (err error) {
		own, err = runCommand(ctx, s.binary, s.dir, line)
		return err
	})
	return own + inDaemon, err
}

func (s *site) daemonCPU(operation func() error) (time.Duration, error) {
	before, err := stage.ProcessCPU(s.PID())
	if err != nil {
		return 0, err
	}
	if err := operation(); err != nil {
		return 0, err
	}
	after, err := stage.ProcessCPU(s.PID())
	return after - before, err
}
