package main

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"strings"

	"headgate/api/admin"
	"headgate/bench/edge"
)

// startHeadgate starts headgate with its default settings, which include request metrics and passive health checks.
// target describes one of the two proxies in a comparison: its address, and the site that it serves.
func packaged(ctx context.Context, a side) (worker, error) {
	return headgate(ctx, a, edge.Config{})
}

// startBareHeadgate starts headgate without request metrics and passive health checks, so that it does no more than plain nginx.
func bare(ctx context.Context, a side) (worker, error) {
	return headgate(ctx, a, edge.Config{MetricsOfRequests: edge.Off, More: []string{"upstreams: {eject: false}"}})
}

// startHeadgateWith writes the site's manifests to a folder, starts headgate on it, and waits until all hostnames are served.
func headgate(ctx context.Context, a side, config edge.Config) (worker, error) {
	text, err := a.site.manifests()
	if err != nil {
		return worker{}, err
	}
	dir, err := a.write(set{"manifests/site.json": string(text)})
	if err != nil {
		return worker{}, err
	}
	config.Name, config.Binary, config.Proxy, config.Workers = a.name, a.plan.binary, a.plan.nginx, a.site.workerCount()
	config.Manifests = filepath.Join(dir, "manifests")
	config.Metrics = fmt.Sprint("127.0.0.3:", a.port())
	config.HTTP, config.HTTPS = a.listeners()
	w := worker{accessLog: filepath.Join(dir, "access.log")}
	if a.site.accessLog {
		config.More = append(config.More, fmt.Sprintf("accessLog: {path: %q}", w.accessLog))
	}
	if a.site.hasFeatures() {
		config.More = append(config.More, "allowedResponseHeaders: [X-Frame-Options, Referrer-Policy]")
	}
	if a.site.feature != nil {
		config.More = append(config.More, a.site.feature.config...)
	}
	if a.site.feature != nil && a.site.feature.plugin != "" {
		if _, err := a.write(set{"plugins/bench.lua": a.site.feature.plugin}); err != nil {
			return worker{}, err
		}
		config.More = append(config.More, fmt.Sprintf("pluginDir: %q", filepath.Join(dir, "plugins")))
	}
	g, err := edge.Start(ctx, a.stage, config, func(status admin.Status) error {
		if a.site.feature != nil && a.site.feature.providerDown {
			status.Problems = nil
		}
		if hosts := a.site.hosts + len(a.site.unused); status.Counts.Hosts != hosts || len(status.Problems) > 0 {
			return fmt.Errorf("%d of %d hosts, problems: %v", status.Counts.Hosts, hosts, status.Problems)
		}
		return nil
	})
	if err != nil {
		return worker{}, err
	}
	conf, err := g.Conf()
	if err != nil {
		return worker{}, err
	}
	if has := strings.Contains(conf, "metrics = true"); has != (config.MetricsOfRequests != edge.Off) {
		return worker{}, fmt.Errorf("that headgate's nginx.conf turns metrics on is %t, against its configuration", has)
	}
	w.pids = func(ctx context.Context) ([]int, error) { return a.workersAmong(g.Workers(ctx)) }
	if a.counted {
		return recount(ctx, a, g, w)
	}
	status, err := g.Status(ctx)
	w.gateway = g
	w.master = status.Proxy.MasterPID
	return w, err
}

// replaceManifest atomically replaces a manifest of a running headgate, so that the daemon never reads a partial file.
func (a side) replaceManifest(name string, text []byte) error {
	dir, err := a.write(set{name: string(text)})
	if err != nil {
		return err
	}
	return os.Rename(filepath.Join(dir, name), filepath.Join(dir, "manifests", name))
}

// listeners returns the addresses of headgate's HTTP and HTTPS listeners for Ingresses. A listener that the site does not use gets a
// spare address.
func (a side) listeners() (http, https string) {
	switch aside := fmt.Sprint("127.0.0.2:", a.port()); {
	case a.site.gatewayPort != 0: // The Gateway's own listener uses the measured port.
		return fmt.Sprint("127.0.0.1:", a.port()+10000), fmt.Sprint("127.0.0.1:", a.port()+20000)
	case a.site.tls != nil:
		return aside, a.address
	default:
		return a.address, aside
	}
}

// restartUnderCallgrind stops headgate, and restarts only its nginx under callgrind to count instructions.
// nginx serves the stored state. The daemon stays off, so that its control requests are not counted.
func recount(ctx context.Context, a side, g *edge.Gateway, w worker) (worker, error) {
	w.collector = fmt.Sprint("127.0.0.4:", a.port())
	conf, err := g.Conf()
	if err != nil {
		return w, err
	}
	if conf, err = countable(conf, w.collector); err != nil {
		return w, err
	}
	if err := g.End(ctx); err != nil {
		return w, err
	}
	dir := filepath.Dir(w.accessLog)
	file := filepath.Join(dir, "counted.conf")
	if err := os.WriteFile(file, []byte(conf), 0o600); err != nil {
		return w, fmt.Errorf("write nginx.conf: %w", err)
	}
	counted, err := runNginx(ctx, a, dir, file)
	w.pids = counted.pids
	return w, err
}
