package main

import (
	"fmt"
	"net"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"testing"

	"headgate/api/admin"
	"headgate/api/vipclient"
	"headgate/config"
	"headgate/test/kit/labhost"
	"headgate/test/kit/netns"
	"headgate/test/kit/product"
	"headgate/test/kit/viplab"
)

// configTemplate is the headgate.yaml of two hosts that share a virtual IP (VIP). All other settings keep their defaults.
const configTemplate = `manifests: [%q]
stateDir: %q
runtimeDir: %q
proxy: {workerProcesses: %d}
gossip: {host: %q, members: [%q, %q], keyFile: %q}
vip: {interface: %q, addresses: [%q]}
loadBalancer: {pools: [{name: pool, addresses: [192.0.2.120-192.0.2.129]}]}
`

const idleWorkers = 2

const ingressManifest = `---
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata: {name: web}
spec: {ingressClassName: headgate, defaultBackend: {service: {name: web, port: {number: 80}}}}
`

// podNumber is the last octet of the only pod's IP address.
const podNumber = 50

// host is a simulated gateway host. It runs the processes of headgate's four systemd units: the daemon, nginx, the stream proxy and
// the VIP manager.
type host struct {
	*viplab.Host
	config              config.Config // the default configuration with this host's StateDir and RuntimeDir, for finding its sockets and ports
	daemon, stream, vip *labhost.Process
	nginxMasterPID      int
}

// startHost starts the four processes on a machine. They run without systemd, but with a fake of its notification socket. The host serves
// one Ingress, which it reads from a folder of manifests.
func startHost(t testing.TB, binary string, machine *viplab.Host, workers int) *host {
	t.Helper()
	h := &host{Host: machine, config: config.Default()}
	h.config.StateDir = h.path("state")
	h.config.RuntimeDir = h.path("run")
	product.Must(t, os.Mkdir(h.path("manifests"), 0o755))
	serviceManifest := product.Service{Name: "web"}.At(podAddress())
	h.writeManifest(t, "web.yaml", product.Class("headgate")+ingressManifest+serviceManifest)
	settings := fmt.Sprintf(configTemplate,
		h.path("manifests"), h.config.StateDir, h.config.RuntimeDir, workers,
		h.Name, viplab.Address4(1), viplab.Address4(2), h.KeyFile,
		viplab.Interface, viplab.Web4(),
	)
	product.Replace(t, h.path("headgate.yaml"), settings)
	notify := "NOTIFY_SOCKET=" + h.listenAsSystemd(t)
	startUnit := func(name string, command ...string) *labhost.Process {
		argv := slices.Concat([]string{"env", notify}, product.ProxyVariables(), []string{binary}, command)
		return h.Run(t, name, append(argv, "--config", h.path("headgate.yaml"))...)
	}
	h.daemon = startUnit("daemon", "run")
	h.startProxy(t)
	h.awaitStatus(t, "the daemon is ready", func(s admin.Status) bool { return s.Ready && s.Counts.Routes > 0 })
	h.stream = startUnit("stream", "stream", "run")
	h.vip = startUnit("vip", "vip", "run")
	return h
}

// startProxy waits until the daemon has written nginx.conf, and starts nginx as its systemd unit would.
// nginx daemonizes into its own process group, so the cleanup has to kill that group.
func (h *host) startProxy(t testing.TB) {
	t.Helper()
	conf := filepath.Join(h.config.RuntimeDir, "nginx.conf")
	product.Must(t, product.Poll(viplab.WaitTimeout, func() error {
		_, err := os.Stat(conf)
		return err
	}))
	h.Run(t, "proxy", product.Proxy(), "-p", h.config.RuntimeDir+"/", "-c", conf, "-g", "pid proxy/nginx.pid;")
	product.Must(t, product.Poll(viplab.WaitTimeout, func() error {
		text, err := os.ReadFile(filepath.Join(h.config.RuntimeDir, "proxy", "nginx.pid"))
		if err == nil {
			h.nginxMasterPID, err = strconv.Atoi(strings.TrimSpace(string(text)))
		}
		return err
	}))
	t.Cleanup(func() { _ = syscall.Kill(-h.nginxMasterPID, syscall.SIGKILL) }) // A negative PID addresses the whole group.
}

func podAddress() string { return fmt.Sprintf("%s:%d", viplab.Address4(podNumber), viplab.PodPort) }

func (h *host) path(name string) string { return filepath.Join(h.Dir(), name) }

func (h *host) writeManifest(t testing.TB, name, manifests string) {
	t.Helper()
	product.Replace(t, filepath.Join(h.path("manifests"), name), manifests)
}

func (h *host) listenAsSystemd(t testing.TB) string {
	t.Helper()
	conn, err := net.ListenUnixgram("unixgram", &net.UnixAddr{Name: h.path("notify.sock")})
	product.Must(t, err)
	t.Cleanup(func() { _ = conn.Close() })
	go func() {
		message := make([]byte, 1024)
		for {
			if _, err := conn.Read(message); err != nil {
				return
			}
		}
	}()
	return h.path("notify.sock")
}

func (h *host) awaitStatus(t testing.TB, description string, condition func(admin.Status) bool) {
	t.Helper()
	err := product.Poll(viplab.WaitTimeout, func() error {
		s, err := admin.FetchStatus(t.Context(), h.config.RuntimeDir)
		if err == nil && !condition(s) {
			return fmt.Errorf("faults %q", s.Degraded())
		}
		return err
	})
	if err != nil {
		t.Fatalf("%s: not within %s: %s: %v\n%s", h.Name, viplab.WaitTimeout, description, err, h.daemon.Tail())
	}
}

// awaitVIPs waits until the host is ready, sees the other host as alive, and knows an owner for exactly count VIPs.
func (h *host) awaitVIPs(t testing.TB, count int) {
	t.Helper()
	err := product.Poll(viplab.WaitTimeout, func() error {
		s, err := vipclient.FetchStatus(t.Context(), vipclient.PathsOf(h.config))
		if err != nil {
			return err
		}
		owned := 0
		for _, v := range s.VIPs {
			if v.Owner != "" {
				owned++
			}
		}
		otherHostAlive := len(s.Members) == 1 && s.Members[0].Alive
		if !s.Ready || !otherHostAlive || owned != count {
			return fmt.Errorf("ready: %t, %d of %d VIPs have an owner, members: %+v", s.Ready, owned, count, s.Members)
		}
		return nil
	})
	if err != nil {
		t.Fatalf("%s: %v\n%s\n%s", h.Name, err, h.vip.Tail(), h.daemon.Tail())
	}
}

// pidsByUnit returns the process IDs of each unit, in the order of unitNames.
func (h *host) pidsByUnit(t testing.TB) [][]int {
	t.Helper()
	if !h.stream.Running() {
		t.Fatalf("the stream process of %s has ended:\n%s", h.Name, h.stream.Tail())
	}
	return [][]int{{h.vip.PID()}, append(h.workerPIDs(t), h.nginxMasterPID), {h.daemon.PID()}, {h.stream.PID()}}
}

func (h *host) workerPIDs(t testing.TB) []int {
	t.Helper()
	pids, err := netns.Children(h.nginxMasterPID)
	product.Must(t, err)
	return pids
}

func unitNames() []string { return []string{"vip", "proxy", "daemon", "stream"} }
