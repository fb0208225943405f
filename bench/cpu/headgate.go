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
func startHeadgate(ctx context.Context, target side) (runningProxy, error) {
	return startHeadgateWith(ctx, target, edge.Config{})
}

// startBareHeadgate starts headgate without request metrics and passive health checks, so that it does no more than plain nginx.
func startBareHeadgate(ctx context.Context, target side) (runningProxy, error) {
	const withoutLogPhase = "upstreams: {eject: false, loadBalance: round_robin}"
	return startHeadgateWith(ctx, target, edge.Config{RequestMetrics: edge.Off, ExtraYAML: []string{withoutLogPhase}})
}

func startHeadgateWith(ctx context.Context, target side, config edge.Config) (runningProxy, error) {
	text, err := target.site.manifests()
	if err != nil {
		return runningProxy{}, err
	}
	dir, err := target.writeFiles(stringMap{"manifests/site.json": string(text)})
	if err != nil {
		return runningProxy{}, err
	}
	config.Name = target.name
	config.Binary = target.opts.binary
	config.ProxyBinary = target.opts.nginx
	config.Workers = target.site.workerCount()
	config.Manifests = filepath.Join(dir, "manifests")
	// Each of the two proxies has one port number, so its additional listeners use other loopback addresses.
	config.MetricsAddress = fmt.Sprint("127.0.0.3:", target.port())
	config.HTTP, config.HTTPS = target.listeners()
	proxy := runningProxy{accessLog: filepath.Join(dir, "access.log")}
	if target.site.accessLog {
		config.ExtraYAML = append(config.ExtraYAML, fmt.Sprintf("accessLog: {path: %q}", proxy.accessLog))
	}
	if target.site.hasFeatures() {
		// The annotation custom-headers may only set the response headers that are listed here.
		config.ExtraYAML = append(config.ExtraYAML, "allowedResponseHeaders: [X-Frame-Options, Referrer-Policy]")
	}
	if target.site.feature != nil {
		config.ExtraYAML = append(config.ExtraYAML, target.site.feature.config...)
	}
	if target.site.feature != nil && target.site.feature.plugin != "" {
		if _, err := target.writeFiles(stringMap{"plugins/bench.lua": target.site.feature.plugin}); err != nil {
			return runningProxy{}, err
		}
		config.ExtraYAML = append(config.ExtraYAML, fmt.Sprintf("pluginDir: %q", filepath.Join(dir, "plugins")))
	}
	checkReady := func(status admin.Status) error {
		if target.site.feature != nil && target.site.feature.providerDown {
			status.Problems = nil // The identity provider is unreachable on purpose, so a problem is expected.
		}
		hosts := target.site.hostCount + len(target.site.unusedFeatures)
		if status.Counts.Hostnames != hosts || len(status.Problems) > 0 {
			return fmt.Errorf("%d of %d hosts, problems: %v", status.Counts.Hostnames, hosts, status.Problems)
		}
		return nil
	}
	gateway, err := edge.Start(ctx, target.stage, config, checkReady)
	if err != nil {
		return runningProxy{}, err
	}
	conf, err := gateway.NginxConf()
	if err != nil {
		return runningProxy{}, err
	}
	// Make sure that the setting for request metrics has reached nginx.conf. Otherwise the benchmark would measure the wrong thing.
	metricsOn := strings.Contains(conf, "metrics = true")
	wantMetrics := config.RequestMetrics != edge.Off
	if metricsOn != wantMetrics {
		return runningProxy{}, fmt.Errorf("that headgate's nginx.conf turns metrics on is %t, against its configuration", metricsOn)
	}
	proxy.measuredPIDs = func(ctx context.Context) ([]int, error) {
		return target.workersAmong(gateway.Workers(ctx))
	}
	if target.underCallgrind {
		return restartUnderCallgrind(ctx, target, gateway, proxy)
	}
	status, err := gateway.Status(ctx)
	proxy.gateway = gateway
	proxy.masterPID = status.Proxy.MasterPID
	return proxy, err
}

// replaceManifest atomically replaces a manifest of a running headgate, so that the daemon never reads a partial file.
func (s side) replaceManifest(name string, text []byte) error {
	dir, err := s.writeFiles(stringMap{name: string(text)})
	if err != nil {
		return err
	}
	return os.Rename(filepath.Join(dir, name), filepath.Join(dir, "manifests", name))
}

// listeners returns the addresses of headgate's HTTP and HTTPS listeners for Ingresses. A listener that the site does not use gets a
// spare address.
func (s side) listeners() (http, https string) {
	spare := fmt.Sprint("127.0.0.2:", s.port())
	switch {
	case s.site.gatewayPort != 0: // The site uses a Gateway, whose listener takes the measured port. Move both listeners to unused ports.
		return fmt.Sprint("127.0.0.1:", s.port()+10000), fmt.Sprint("127.0.0.1:", s.port()+20000)
	case s.site.tls != nil:
		return spare, s.address
	default:
		return s.address, spare
	}
}

// restartUnderCallgrind stops headgate, and restarts only its nginx under callgrind to count instructions.
// nginx serves the stored state. The daemon stays off, so that its control requests are not counted.
func restartUnderCallgrind(ctx context.Context, target side, gateway *edge.Gateway, proxy runningProxy) (runningProxy, error) {
	// The patched nginx.conf has no periodic timers, and runs a Lua garbage collection when it gets a request at this address.
	proxy.gcAddress = fmt.Sprint("127.0.0.4:", target.port())
	conf, err := gateway.NginxConf()
	if err != nil {
		return proxy, err
	}
	if conf, err = patchConfForCounting(conf, proxy.gcAddress); err != nil {
		return proxy, err
	}
	if err := gateway.Stop(ctx); err != nil {
		return proxy, err
	}
	dir := filepath.Dir(proxy.accessLog)
	file := filepath.Join(dir, "counted.conf")
	if err := os.WriteFile(file, []byte(conf), 0o600); err != nil {
		return proxy, fmt.Errorf("write nginx.conf: %w", err)
	}
	counted, err := runNginx(ctx, target, dir, file)
	proxy.measuredPIDs = counted.measuredPIDs
	return proxy, err
}
