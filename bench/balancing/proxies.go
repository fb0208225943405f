package main

import (
	"context"
	"encoding/json"
	"fmt"
	"io"
	"net"
	"os"
	"path/filepath"
	"strings"
	"time"

	"headgate/api/admin"
	"headgate/bench/edge"
	"headgate/bench/stage"
	"headgate/test/kit/product"
)

const startTimeout = time.Minute

// proxy is one of the compared programs. Its methods get only the services of its own contenders.
type proxy interface {
	// start returns the addresses at which the program serves.
	start(ctx context.Context, s *stage.Stage, services []*service) (addresses []string, err error)
	// update applies the active pods of some services, which all belong to one trial. Updates of different trials may run concurrently.
	update(ctx context.Context, services []*service) error
}

// contender is a proxy with one of its algorithms. "" is its default.
type contender struct {
	key       string
	proxy     proxy
	algorithm string
}

// replaceFile is atomic, because the proxies watch their folders. They ignore the temporary file by its extension.
func replaceFile(path string, content []byte) error {
	if err := os.WriteFile(path+".new", content, 0o644); err != nil {
		return err
	}
	return os.Rename(path+".new", path)
}

// updateEachTrial writes the first configuration of a proxy that has one file for each trial.
func updateEachTrial(ctx context.Context, p proxy, services []*service) error {
	for _, group := range groupBy(services, (*service).trial) {
		if err := p.update(ctx, group); err != nil {
			return err
		}
	}
	return nil
}

type headgate struct {
	opts      options
	manifests string // a folder that all hosts read
}

func (h *headgate) start(ctx context.Context, s *stage.Stage, services []*service) (addresses []string, err error) {
	if h.manifests, err = s.Folder("manifests"); err != nil {
		return nil, err
	}
	if err := replaceFile(filepath.Join(h.manifests, "class.yaml"), []byte(product.Class("headgate"))); err != nil {
		return nil, err
	}
	if err := updateEachTrial(ctx, h, services); err != nil {
		return nil, err
	}
	for i := range h.opts.hosts {
		ip := fmt.Sprint("127.0.1.", i+1)
		config := edge.Config{
			Name: fmt.Sprint("edge", i), Binary: h.opts.headgate, Manifests: h.manifests, Workers: h.opts.workers,
			HTTP: ip + ":80", HTTPS: ip + ":443", MetricsAddress: ip + ":9790", ExtraYAML: []string{`dashboard: {listen: ""}`},
		}
		if _, err := edge.Start(ctx, s, config, func(admin.Status) error { return nil }); err != nil {
			return nil, err
		}
		addresses = append(addresses, config.HTTP)
	}
	return addresses, nil
}

func (h *headgate) update(_ context.Context, services []*service) error {
	var text strings.Builder
	for _, s := range services {
		manifest := product.Service{Name: s.name}
		if s.contender.algorithm != "" {
			manifest.Annotations = "headgate.io/load-balance: " + s.contender.algorithm
		}
		text.WriteString(manifest.At(s.activeAddresses()...))
		fmt.Fprintf(&text, `---
{apiVersion: networking.k8s.io/v1, kind: Ingress,
 metadata: {name: %[1]s, annotations: {nginx.ingress.kubernetes.io/proxy-read-timeout: "900"}},
 spec: {ingressClassName: headgate, rules: [{host: %[2]s, http: {paths: [{path: /, pathType: Prefix,
 backend: {service: {name: %[1]s, port: {number: 80}}}}]}}]}}
`, s.name, s.hostname())
	}
	return replaceFile(filepath.Join(h.manifests, services[0].trial()+".yaml"), []byte(text.String()))
}

type haproxy struct {
	opts   options
	socket string
}

func (h *haproxy) start(ctx context.Context, s *stage.Stage, services []*service) ([]string, error) {
	const address = "127.0.2.1:80"
	h.socket = filepath.Join(s.Dir, "haproxy.sock")
	var text strings.Builder
	fmt.Fprintf(&text, `global
    nbthread %d
    stats socket %s level admin
defaults
    mode http
    timeout connect 5s
    timeout client 900s
    timeout server 900s
frontend edge
    bind %s
    use_backend %%[req.hdr(host)]
`, h.opts.workers, h.socket, address)
	for _, service := range services {
		fmt.Fprintf(&text, "backend %s\n    balance %s\n", service.hostname(), service.contender.algorithm)
		for i, p := range service.pods {
			state := "disabled"
			if service.isActive[i] {
				state = "enabled"
			}
			fmt.Fprintf(&text, "    server pod%d %s %s\n", i, p.address, state)
		}
	}
	config := filepath.Join(s.Dir, "haproxy.cfg")
	if err := replaceFile(config, []byte(text.String())); err != nil {
		return nil, err
	}
	process, err := s.Start(ctx, "haproxy", nil, "haproxy", "-db", "-f", config)
	if err != nil {
		return nil, err
	}
	return []string{address}, process.Await(ctx, startTimeout, stage.Listens(address))
}

func (h *haproxy) update(ctx context.Context, services []*service) error {
	for _, s := range services {
		var commands []string
		for i, isActive := range s.isActive {
			verb := "disable"
			if isActive {
				verb = "enable"
			}
			commands = append(commands, fmt.Sprintf("%s server %s/pod%d", verb, s.hostname(), i))
		}
		if err := h.command(ctx, strings.Join(commands, "; ")); err != nil {
			return fmt.Errorf("change the pods in HAProxy: %w", err)
		}
	}
	return nil
}

func (h *haproxy) command(ctx context.Context, line string) error {
	conn, err := new(net.Dialer).DialContext(ctx, "unix", h.socket)
	if err != nil {
		return err
	}
	defer func() { _ = conn.Close() }()
	if _, err := fmt.Fprintln(conn, line); err != nil {
		return err
	}
	reply, err := io.ReadAll(conn)
	if complaint := strings.TrimSpace(string(reply)); complaint != "" {
		return fmt.Errorf("%s: %s", line, complaint)
	}
	return err
}

type traefik struct{ folder string }

func (t *traefik) start(ctx context.Context, s *stage.Stage, services []*service) (addresses []string, err error) {
	const address = "127.0.3.1:80"
	if t.folder, err = s.Folder("traefik"); err != nil {
		return nil, err
	}
	if err := updateEachTrial(ctx, t, services); err != nil {
		return nil, err
	}
	process, err := s.Start(ctx, "traefik", nil, "traefik", "--entrypoints.web.address="+address,
		"--entrypoints.web.transport.respondingTimeouts.readTimeout=0", "--entrypoints.web.transport.lifeCycle.graceTimeOut=1s",
		"--providers.file.directory="+t.folder, "--providers.providersThrottleDuration=100ms",
		"--global.checkNewVersion=false", "--global.sendAnonymousUsage=false")
	if err != nil {
		return nil, err
	}
	return []string{address}, process.Await(ctx, startTimeout, stage.Listens(address))
}

func (t *traefik) update(_ context.Context, services []*service) error {
	type object = map[string]any
	routers, balancers := object{}, object{}
	for _, s := range services {
		var servers []object
		for _, address := range s.activeAddresses() {
			servers = append(servers, object{"url": "http://" + address})
		}
		routers[s.name] = object{"rule": "Host(`" + s.hostname() + "`)", "service": s.name}
		balancers[s.name] = object{"loadBalancer": object{"servers": servers}}
	}
	text, err := json.Marshal(object{"http": object{"routers": routers, "services": balancers}})
	if err != nil {
		return fmt.Errorf("encode Traefik's configuration: %w", err)
	}
	return replaceFile(filepath.Join(t.folder, services[0].trial()+".yaml"), text)
}
