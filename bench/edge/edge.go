// Package edge runs headgate for a benchmark. It starts the real binary, which in turn starts and manages nginx ("the proxy"). The
// processes belong to the benchmark's stage.Stage, which stops them at the end.
package edge

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net"
	"net/http"
	"net/netip"
	"net/url"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"time"

	"headgate/api/admin"
	"headgate/bench/load"
	"headgate/bench/stage"
	"headgate/test/kit/netns"
)

const (
	statusTimeout = 5 * time.Second
	readyTimeout  = 60 * time.Second
)

// A benchmark does not run under systemd, so it sets the CPU priorities of production itself. There, nginx is favored (Nice=-10 and
// further scheduler settings), and the daemon has the normal priority.
const (
	proxyPriority  = stage.HighPriority
	daemonPriority = stage.NormalPriority
)

// Config holds the settings of a gateway. Names such as proxy.binary are keys of headgate.yaml.
type Config struct {
	// Name distinguishes the gateway from others in the same benchmark. Keep it short, because it is part of Unix socket paths.
	Name   string
	Binary string
	// ProxyBinary is proxy.binary; "" lets headgate choose.
	ProxyBinary string
	// The Kubernetes objects come either from the cluster of Kubeconfig, or from the folder Manifests.
	Kubeconfig, Manifests string
	// HTTP and HTTPS are the listeners, "address:port".
	HTTP, HTTPS string
	// Workers is the number of nginx workers, ≥ 1.
	Workers int
	// KeepProxy leaves nginx running when the daemon exits, as in production.
	KeepProxy bool
	// MetricsAddress is metrics.listen, "address:port"; "" means 127.0.0.1:9790.
	MetricsAddress string
	// IngressNginxMetrics is metrics.ingressNginx.
	IngressNginxMetrics bool
	// RequestMetrics is metrics.requests; "" is the default, on.
	RequestMetrics Switch
	ExtraYAML      []string
	// Env has further variables of the daemon, as "NAME=value".
	Env []string
	// ReadyTimeout is how long the daemon may take to become ready. 0 means one minute.
	ReadyTimeout time.Duration
}

// Switch is a setting whose zero value means "on".
type Switch string

// Off turns a Switch off.
const Off Switch = "off"

// Gateway is a running headgate.
type Gateway struct {
	// Scraper fetches the metrics periodically while the daemon runs, as Prometheus would in production.
	Scraper *load.Scraper

	config Config
	dir    string
	stage  *stage.Stage
	daemon *stage.Process
}

// Start starts a gateway, and waits until it reports that it is ready and check accepts its status.
func Start(ctx context.Context, s *stage.Stage, c Config, check func(admin.Status) error) (*Gateway, error) {
	g, err := New(s, c)
	if err != nil {
		return nil, err
	}
	if err := g.Run(ctx); err != nil {
		return nil, err
	}
	return g, g.Await(ctx, check)
}

// New writes the configuration of a gateway without starting it.
func New(s *stage.Stage, c Config) (*Gateway, error) {
	dir, err := s.Folder(c.Name)
	if err != nil {
		return nil, err
	}
	c.MetricsAddress = cmp.Or(c.MetricsAddress, "127.0.0.1:9790")
	g := &Gateway{Scraper: &load.Scraper{Address: c.MetricsAddress}, config: c, dir: dir, stage: s}
	return g, g.Configure(c.ExtraYAML...)
}

// Configure replaces Config.ExtraYAML and rewrites headgate.yaml for the next Run.
func (g *Gateway) Configure(extraYAML ...string) error {
	g.config.ExtraYAML = extraYAML
	if err := os.WriteFile(g.ConfigPath(), g.configYAML(), 0o600); err != nil {
		return fmt.Errorf("write the configuration: %w", err)
	}
	return nil
}

// ConfigPath returns the path of headgate.yaml.
func (g *Gateway) ConfigPath() string { return filepath.Join(g.dir, "headgate.yaml") }

// Run can be called again after the daemon has exited.
func (g *Gateway) Run(ctx context.Context) (err error) {
	// nginx can outlive the daemon, so the stage needs nginx's PIDs to stop it. The stage calls listDetachedPIDs during its cleanup, when ctx
	// may already be canceled.
	listDetachedPIDs := func() []int { return g.nginxPIDs(context.WithoutCancel(ctx)) }
	argv := []string{g.config.Binary, "run", "--config", g.ConfigPath()}
	if len(g.config.Env) > 0 {
		argv = slices.Concat([]string{"env"}, g.config.Env, argv)
	}
	g.daemon, err = g.stage.StartWithPriority(ctx, daemonPriority, g.config.Name, listDetachedPIDs, argv...)
	if err == nil {
		go g.Scraper.Run(g.daemon.WhileRunning(ctx))
	}
	return err
}

func (g *Gateway) Kill(ctx context.Context, sig syscall.Signal) error {
	return g.daemon.Kill(ctx, sig)
}

// KillAll simulates a power cut: it sends SIGKILL to the daemon and nginx, and waits until they have exited.
func (g *Gateway) KillAll(ctx context.Context) error { return g.signalAllAndWait(ctx, syscall.SIGKILL) }

func (g *Gateway) Stop(ctx context.Context) error { return g.signalAllAndWait(ctx, syscall.SIGTERM) }

func (g *Gateway) signalAllAndWait(ctx context.Context, sig syscall.Signal) error {
	pids := g.nginxPIDs(ctx)
	if err := g.Kill(ctx, sig); err != nil {
		return err
	}
	for _, pid := range pids {
		_ = syscall.Kill(pid, sig) // The process may already have exited.
	}
	for _, pid := range pids {
		for syscall.Kill(pid, 0) == nil {
			if err := stage.Wait(ctx, stage.PollInterval); err != nil {
				return fmt.Errorf("wait for the end of process %d: %w", pid, err)
			}
		}
	}
	return nil
}

// Await waits until the daemon is ready and check returns nil. Then it sets the CPU priority of nginx.
func (g *Gateway) Await(ctx context.Context, check func(admin.Status) error) error {
	ready := func(ctx context.Context) error {
		status, err := g.Status(ctx)
		if err != nil {
			return err
		}
		if !status.Ready {
			return errors.New("it is not ready: " + status.Error)
		}
		return check(status)
	}
	if err := g.daemon.Await(ctx, cmp.Or(g.config.ReadyTimeout, readyTimeout), ready); err != nil {
		return err
	}
	return g.setProxyPriority(ctx)
}

func (g *Gateway) setProxyPriority(ctx context.Context) error {
	for _, pid := range g.nginxPIDs(ctx) {
		if err := stage.SetPriority(pid, proxyPriority); err != nil {
			return err
		}
	}
	return nil
}

// Status updates and Events are off, because they would need RBAC objects and are not measured.
func (g *Gateway) configYAML() []byte {
	source := fmt.Sprintf("kubeconfig: %q", g.config.Kubeconfig)
	if g.config.Manifests != "" {
		source = fmt.Sprintf("manifests: [%q]", g.config.Manifests)
	}
	lines := []string{
		source,
		fmt.Sprintf("listeners: {http: [%q], https: [%q]}", g.config.HTTP, g.config.HTTPS),
		fmt.Sprintf("proxy: {mode: managed, binary: %q, stopWithDaemon: %t, workerProcesses: %d}",
			g.config.ProxyBinary, !g.config.KeepProxy, g.config.Workers),
		"status: {enabled: false}",
		fmt.Sprintf("metrics: {listen: %q, requests: %t, ingressNginx: %t}",
			g.config.MetricsAddress, g.config.RequestMetrics != Off, g.config.IngressNginxMetrics),
		fmt.Sprintf("stateDir: %q", filepath.Join(g.dir, "state")),
		fmt.Sprintf("runtimeDir: %q", g.RuntimeDir()),
	}
	return []byte(strings.Join(append(lines, g.config.ExtraYAML...), "\n") + "\n")
}

// RuntimeDir returns the folder of the sockets.
func (g *Gateway) RuntimeDir() string { return filepath.Join(g.dir, "run") }

func (g *Gateway) Status(ctx context.Context) (admin.Status, error) {
	ctx, cancel := context.WithTimeout(ctx, statusTimeout)
	defer cancel()
	return admin.FetchStatus(ctx, g.RuntimeDir())
}

// Endpoints returns the IP addresses that nginx currently has for an upstream such as "default/web/80".
func (g *Gateway) Endpoints(ctx context.Context, upstream string) ([]string, error) {
	ctx, cancel := context.WithTimeout(ctx, statusTimeout)
	defer cancel()
	var response struct {
		Peers []struct {
			Address netip.AddrPort `json:"address"`
		} `json:"peers"`
	}
	if err := g.QueryProxy(ctx, "/v1/peers?upstream="+url.QueryEscape(upstream), &response); err != nil {
		return nil, err
	}
	var list []string
	for _, p := range response.Peers {
		list = append(list, p.Address.Addr().String())
	}
	return list, nil
}

// QueryProxy sends a GET request to nginx's control socket, and decodes the JSON response.
func (g *Gateway) QueryProxy(ctx context.Context, path string, response any) error {
	client := &http.Client{
		Transport: &http.Transport{DisableKeepAlives: true, DialContext: func(ctx context.Context, _, _ string) (net.Conn, error) {
			return new(net.Dialer).DialContext(ctx, "unix", filepath.Join(g.RuntimeDir(), "proxy", "control.sock"))
		}},
	}
	req, err := http.NewRequestWithContext(ctx, http.MethodGet, "http://proxy"+path, nil)
	if err != nil {
		return fmt.Errorf("ask the proxy: %w", err)
	}
	res, err := client.Do(req)
	if err != nil {
		return fmt.Errorf("ask the proxy: %w", err)
	}
	defer func() { _ = res.Body.Close() }()
	if res.StatusCode != http.StatusOK {
		return fmt.Errorf("the proxy answers %s to %s", res.Status, path)
	}
	if err := json.NewDecoder(res.Body).Decode(response); err != nil {
		return fmt.Errorf("read the proxy's answer: %w", err)
	}
	return nil
}

func (g *Gateway) PID() int { return g.daemon.PID() }

func (g *Gateway) NginxConf() (string, error) {
	b, err := os.ReadFile(filepath.Join(g.RuntimeDir(), "nginx.conf"))
	if err != nil {
		return "", fmt.Errorf("read the proxy's configuration: %w", err)
	}
	return string(b), nil
}

func (g *Gateway) Workers(ctx context.Context) ([]int, error) {
	status, err := g.Status(ctx)
	if err != nil {
		return nil, err
	}
	return netns.Children(status.Proxy.MasterPID)
}

// Reloads returns the total number of nginx reloads, for all reasons.
func Reloads(s admin.Status) uint64 {
	var sum uint64
	for _, n := range s.Reloads {
		sum += n
	}
	return sum
}

func (g *Gateway) nginxPIDs(ctx context.Context) []int {
	master := g.masterPID(ctx)
	if master == 0 {
		return nil
	}
	workers, err := netns.Children(master)
	if err != nil {
		return nil
	}
	return append(workers, master)
}

func (g *Gateway) masterPID(ctx context.Context) int {
	if status, err := g.Status(ctx); err == nil && status.Proxy.MasterPID != 0 {
		return status.Proxy.MasterPID
	}
	text, err := os.ReadFile(filepath.Join(g.RuntimeDir(), "nginx.pid"))
	if err != nil {
		return 0
	}
	pid, err := strconv.Atoi(strings.TrimSpace(string(text)))
	if err != nil {
		return 0
	}
	return pid
}
