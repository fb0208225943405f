package main

import (
	"context"
	"crypto/tls"
	"fmt"
	"net"
	"net/http"
	"net/netip"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"headgate/api/admin"
	"headgate/api/vipclient"
	"headgate/bench/cluster"
	"headgate/bench/edge"
	"headgate/bench/load"
	"headgate/bench/stage"
	"headgate/internal/process"
	"headgate/test/kit/apiserver"
	"headgate/test/kit/labhost"
	"headgate/test/kit/netns"
	"headgate/test/kit/product"
	"headgate/test/kit/viplab"
)

const (
	nginxWorkerCount = 2
	// podMachine is the last octet of the IP address of the machine that runs all pods.
	podMachine = 50
	podNetwork = "10.244.0.0/16"
)

// gatewayPair is two gateway hosts that share a virtual IP (VIP). A client and the pods are on the same virtual network.
type gatewayPair struct {
	clientNamespace *netns.Namespace
	hosts           []*host
}

type host struct {
	*viplab.Host
	binary     string // the path of headgate
	settings   string // the initial content of headgate.yaml
	vipProcess *labhost.Process
}

func startPair(t testing.TB, binary string, api *cluster.Cluster) *gatewayPair {
	lab := viplab.New(t, viplab.Config{Binary: binary, Hosts: []string{"a", "b"}})
	servePods(t, lab.Join(t, podMachine))
	p := &gatewayPair{clientNamespace: lab.Client}
	for _, labHost := range lab.Hosts {
		h := &host{Host: labHost, binary: binary}
		otherHost := lab.Other(labHost)
		h.start(t, api, viplab.Address4(otherHost.Number))
		p.hosts = append(p.hosts, h)
	}
	for _, h := range p.hosts {
		h.awaitReady(t)
	}
	return p
}

func (h *host) start(t testing.TB, api *cluster.Cluster, otherHostIP netip.Addr) {
	podMachineIP := viplab.Address4(podMachine)
	h.Namespace.AddRoute(t, viplab.Interface, netip.MustParsePrefix(podNetwork), podMachineIP)
	h.relayToAPIServer(t, api.URL)
	h.settings = h.initialSettings(api.Kubeconfig, otherHostIP)
	product.Replace(t, h.configPath(), h.settings)
	h.installProbe(t)
	h.vipProcess = h.Run(t, "vip", h.binary, "vip", "run", "--config", h.configPath())
	daemonCommand := h.command(t, "run")
	product.RunWith(t, h.Namespace.Start, daemonCommand, h.Dir())
}

// relayToAPIServer makes the API server reachable from the host. The URL has a loopback address, but the host's network namespace has
// its own loopback interface. So the test listens on that address inside the namespace, and forwards the connections.
func (h *host) relayToAPIServer(t testing.TB, url string) {
	listener := listen(t, h.Namespace, strings.TrimPrefix(url, "https://"))
	apiServer := &apiserver.Cluster{URL: url}
	apiServer.Relay(t, listener)
}

// The VIP is also the only address in the pool for LoadBalancer Services.
func (h *host) initialSettings(kubeconfig string, otherHostIP netip.Addr) string {
	stateDir := filepath.Join(h.Dir(), "state")
	vip := viplab.Web4()
	lines := []string{
		fmt.Sprintf("kubeconfig: %q", kubeconfig),
		fmt.Sprintf("stateDir: %q", stateDir),
		fmt.Sprintf("runtimeDir: %q", h.runtimeDir()),
		fmt.Sprintf("proxy: {mode: managed, stopWithDaemon: true, workerProcesses: %d, includeDir: %q}", nginxWorkerCount, h.includeDir()),
		"status: {leaseNamespace: default}",
		fmt.Sprintf("gossip: {host: %s, keyFile: %q, members: [%s]}", h.Name, h.KeyFile, otherHostIP),
		fmt.Sprintf("vip: {interface: eth0, groups: [{name: web, addresses: [%s], nopreempt: true}]}", vip),
		fmt.Sprintf("loadBalancer: {pools: [{name: web, addresses: [%s]}]}", vip),
	}
	return strings.Join(lines, "\n") + "\n"
}

func (h *host) configPath() string { return filepath.Join(h.Dir(), "headgate.yaml") }
func (h *host) includeDir() string { return filepath.Join(h.Dir(), "include") }
func (h *host) runtimeDir() string { return filepath.Join(h.Dir(), "run") }

func (h *host) command(t testing.TB, arguments ...string) *exec.Cmd {
	return exec.CommandContext(context.WithoutCancel(t.Context()), h.binary, append(arguments, "--config", h.configPath())...)
}

func (h *host) runHeadgate(t testing.TB, arguments ...string) {
	product.Must(t, h.Namespace.Do(func() error { return runCommand(h.command(t, arguments...)) }))
}

func runCommand(cmd *exec.Cmd) error {
	if out, err := cmd.CombinedOutput(); err != nil {
		return fmt.Errorf("%s: %w\n%s", cmd, err, out)
	}
	return nil
}

// awaitReady waits until everything is served, and gives nginx the CPU priority that it has under systemd.
func (h *host) awaitReady(t testing.TB) {
	h.runHeadgate(t, "status", "--wait")
	// The stream process only starts after a host has assigned an address to the LoadBalancer Services.
	product.Until(t, "the stream process runs", func() bool {
		streamProcess := h.status(t).StreamProcess
		return streamProcess != nil && streamProcess.PID != 0
	})
	if problems := h.status(t).Problems; len(problems) > 0 {
		t.Fatalf("%s does not serve the site as it is written: %v", h.Name, problems)
	}
	for role, pid := range h.processes(t) {
		if strings.HasPrefix(role, "nginx") {
			product.Must(t, stage.SetPriority(pid, stage.HighPriority))
		}
	}
}

func (h *host) status(t testing.TB) admin.Status {
	s, err := admin.FetchStatus(t.Context(), h.runtimeDir())
	product.Must(t, err)
	return s
}

func (h *host) reloads(t testing.TB) int { return int(edge.Reloads(h.status(t))) }

func (h *host) processes(t testing.TB) map[string]int {
	s := h.status(t)
	if s.StreamProcess == nil || !h.vipProcess.Running() || s.Proxy.Restarts > 0 {
		t.Fatalf("a process of %s has ended:\n%s", h.Name, h.Tail())
	}
	all := map[string]int{
		"daemon": s.PID, "VIP process": h.vipProcess.PID(), "stream process": s.StreamProcess.PID, "nginx master": s.Proxy.MasterPID,
	}
	for i, pid := range activeWorkerPIDs(s.Proxy.MasterPID) {
		all[workerRole(i)] = pid
	}
	return all
}

func activeWorkerPIDs(masterPID int) []int {
	// An old worker changes its process title to "nginx: worker process is shutting down".
	pids := slices.DeleteFunc(labhost.Children(masterPID), func(pid int) bool {
		title, _ := process.ByPID(pid).CommandLine() // This is empty if the process has exited.
		return title != "nginx: worker process"
	})
	// If there are still too many, some old workers have not changed their titles yet. They come first in the list.
	oldWorkerCount := max(0, len(pids)-nginxWorkerCount)
	return pids[oldWorkerCount:]
}

// reconfigure forces an nginx reload, by giving keepAliveRequests a value that it has not had before: 1001, 1002 and so on.
func (h *host) reconfigure(t testing.TB, earlierCalls int) {
	product.Replace(t, h.configPath(), h.settings+fmt.Sprintf("http: {keepAliveRequests: %d}\n", 1001+earlierCalls))
	h.runHeadgate(t, "reload")
}

func (p *gatewayPair) moveVIP(t testing.TB, _ int) {
	from, to := p.hosts[0], p.hosts[1]
	if from.Owner() != from.Name {
		from, to = to, from
	}
	from.SendCommand(t, "move", vipclient.Order{VIP: "web", Host: to.Name})
	product.Until(t, "the VIP moves to "+to.Name, func() bool { return from.Owner() == to.Name && to.Owner() == to.Name })
}

func (p *gatewayPair) scrape(t testing.TB, _ int) {
	for _, h := range p.hosts {
		for _, address := range []string{"127.0.0.1:9790", "127.0.0.1:9791"} { // the daemon and the VIP process
			client := load.Config{Address: address, Dial: dialFrom(h.Namespace)}.Client()
			response := load.Get(t.Context(), client, "http://localhost/metrics")
			if response.Err != nil || response.Status != http.StatusOK {
				t.Fatalf("the metrics of %s at %s: %s", h.Name, address, response)
			}
			client.CloseIdleConnections()
		}
	}
}

func (p *gatewayPair) awaitCertificate(t testing.TB, c *tls.Certificate) {
	product.Eventually(t, func() error {
		conn, err := p.dialTLS(t.Context(), c.Leaf.DNSNames[0])
		if err != nil {
			return err
		}
		defer func() { _ = conn.Close() }()
		if !conn.ConnectionState().PeerCertificates[0].Equal(c.Leaf) {
			return fmt.Errorf("%s still has its old certificate", c.Leaf.DNSNames[0])
		}
		return nil
	})
}

func (p *gatewayPair) dialTLS(ctx context.Context, name string) (*tls.Conn, error) {
	raw, err := dialFrom(p.clientNamespace)(ctx, "tcp", vipAddress(httpsPort))
	if err != nil {
		return nil, err
	}
	conn := tls.Client(raw, &tls.Config{ServerName: name, InsecureSkipVerify: true})
	return conn, conn.HandshakeContext(ctx)
}

func vipAddress(port uint16) string { return netip.AddrPortFrom(viplab.Web4(), port).String() }

func dialFrom(n *netns.Namespace) func(ctx context.Context, network, address string) (net.Conn, error) {
	return func(ctx context.Context, network, address string) (conn net.Conn, err error) {
		err = n.Do(func() error {
			conn, err = (&net.Dialer{Timeout: waitTimeout}).DialContext(ctx, network, address)
			return err
		})
		return conn, err
	}
}

func listen(t testing.TB, n *netns.Namespace, address string) (l net.Listener) {
	product.Must(t, n.Do(func() (err error) {
		l, err = new(net.ListenConfig).Listen(t.Context(), "tcp", address)
		return err
	}))
	return l
}
