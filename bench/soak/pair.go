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
	workers = 2
	// podMachine is the last octet of the IP address of the machine that runs all pods.
	podMachine = 50
	podNetwork = "10.244.0.0/16"
)

// pair is two gateway hosts that share a virtual IP (VIP). A client and the pods are on the same virtual network.
type pair struct {
	clientNamespace *netns.Namespace
	hosts           []*host
}

// host runs headgate's four processes with default settings. They are the daemon, the VIP process, nginx, and the stream process for
// TCP and UDP. There is no systemd, so the daemon starts the last two.
type host struct {
	*viplab.Host
	binary     string // the path of headgate
	settings   string // the initial content of headgate.yaml
	vipProcess *labhost.Process
}

// startPair creates the virtual network, in which each machine is a network namespace, and starts the pods and both hosts.
// viplab.Address4(n) is the address of machine number n, and viplab.Web4() is the VIP.
func startPair(t testing.TB, binary string, api *cluster.Cluster) *pair {
	lab := viplab.New(t, viplab.Config{Binary: binary, Hosts: []string{"a", "b"}})
	servePods(t, lab.Join(t, podMachine))
	p := &pair{clientNamespace: lab.Client}
	for _, labHost := range lab.Hosts {
		h := &host{Host: labHost, binary: binary}
		h.start(t, api, viplab.Address4(lab.Other(labHost).Number))
		p.hosts = append(p.hosts, h)
	}
	for _, h := range p.hosts {
		h.awaitReady(t)
	}
	return p
}

// start writes the host's configuration, and starts its VIP process and its daemon. other is the address of the second host.
func (h *host) start(t testing.TB, api *cluster.Cluster, other netip.Addr) {
	h.Namespace.AddRoute(t, viplab.Interface, netip.MustParsePrefix(podNetwork), viplab.Address4(podMachine))
	// The kubeconfig has a loopback address, so relay that address from the host's network namespace to the API server.
	listener := listen(t, h.Namespace, strings.TrimPrefix(api.URL, "https://"))
	apiServer := &apiserver.Cluster{URL: api.URL}
	apiServer.Relay(t, listener)
	// %[8]s is the VIP. It also forms the address pool, so LoadBalancer Services share it.
	h.settings = fmt.Sprintf(`kubeconfig: %q
stateDir: %q
runtimeDir: %q
proxy: {mode: managed, stopWithDaemon: true, workerProcesses: %d}
status: {leaseNamespace: default}
gossip: {host: %s, keyFile: %q, members: [%s]}
vip: {interface: eth0, groups: [{name: web, addresses: [%[8]s], nopreempt: true}]}
loadBalancer: {pools: [{name: web, addresses: [%[8]s]}]}
`, api.Kubeconfig, filepath.Join(h.Dir(), "state"), h.runtimeDir(), workers, h.Name, h.Key, other, viplab.Web4())
	product.Replace(t, h.configPath(), h.settings)
	h.vipProcess = h.Run(t, "vip", h.binary, "vip", "run", "--config", h.configPath())
	product.RunWith(t, h.Namespace.Start, h.command(t, "run"), h.Dir())
}

func (h *host) configPath() string { return filepath.Join(h.Dir(), "headgate.yaml") }
func (h *host) runtimeDir() string { return filepath.Join(h.Dir(), "run") }

func (h *host) command(t testing.TB, arguments ...string) *exec.Cmd {
	return exec.CommandContext(context.WithoutCancel(t.Context()), h.binary, append(arguments, "--config", h.configPath())...)
}

// runHeadgate runs a headgate subcommand on the host.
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
		p := h.status(t).StreamProcess
		return p != nil && p.PID != 0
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

// processes returns the process IDs by role. It omits old nginx workers that are shutting down.
func (h *host) processes(t testing.TB) map[string]int {
	s := h.status(t)
	if s.StreamProcess == nil || !h.vipProcess.Running() || s.Proxy.Restarts > 0 {
		t.Fatalf("a process of %s has ended:\n%s", h.Name, h.Tail())
	}
	all := map[string]int{
		"daemon": s.PID, "VIP process": h.vipProcess.PID(), "stream process": s.StreamProcess.PID, "nginx master": s.Proxy.MasterPID,
	}
	serving := slices.DeleteFunc(labhost.Children(s.Proxy.MasterPID), func(pid int) bool {
		title, _ := process.ByPID(pid).CommandLine() // This is empty if the process has exited.
		return title != "nginx: worker process"
	})
	// During a reload, an old worker can briefly keep its title. The new workers are at the end of the list.
	newest := serving[max(0, len(serving)-workers):]
	for i, pid := range newest {
		all[fmt.Sprint("nginx worker ", i+1)] = pid
	}
	return all
}

// reconfigure changes a setting that requires an nginx reload. n must differ in each call.
func (h *host) reconfigure(t testing.TB, n int) {
	product.Replace(t, h.configPath(), h.settings+fmt.Sprintf("http: {keepAliveRequests: %d}\n", 1001+n))
	h.runHeadgate(t, "reload")
}

// moveVIP hands the VIP to the other host. The soak test passes each periodic action the number of its earlier runs, which moveVIP and
// scrape do not need.
func (p *pair) moveVIP(t testing.TB, _ int) {
	from, to := p.hosts[0], p.hosts[1]
	if from.Owner() != from.Name { // Owner returns the name of the VIP's owner, as that host sees it
		from, to = to, from
	}
	from.SendCommand(t, "move", vipclient.Order{VIP: "web", Host: to.Name})
	product.Until(t, "the VIP moves to "+to.Name, func() bool { return from.Owner() == to.Name && to.Owner() == to.Name })
}

// scrape reads the metrics of both hosts, as Prometheus does.
func (p *pair) scrape(t testing.TB, _ int) {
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

// awaitCertificate waits until the gateway presents the certificate for its first DNS name.
func (p *pair) awaitCertificate(t testing.TB, c *tls.Certificate) {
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

func (p *pair) dialTLS(ctx context.Context, name string) (*tls.Conn, error) {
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
