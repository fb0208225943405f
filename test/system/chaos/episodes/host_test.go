package episodes

import (
	"context"
	"encoding/json"
	"fmt"
	"net/netip"
	"os"
	"path/filepath"
	"regexp"
	"strconv"
	"strings"
	"syscall"
	"time"

	"headgate/api/admin"
	"headgate/test/kit/labhost"
	"headgate/test/kit/product"
	"headgate/test/kit/viplab"
)

// host is an edge host. Its daemon starts nginx and the stream process, which both outlive it.
type host struct {
	*viplab.Host
	lab         *lab
	daemon, vip *labhost.Process
	connections int    // proxy.workerConnections; a change reloads nginx
	namespaceID string // as in /proc/PID/ns/net
}

func newHost(l *lab, machine *viplab.Host) *host {
	h := &host{Host: machine, lab: l, connections: 1024}
	product.Must(l.t, h.Namespace.Do(func() (err error) {
		h.namespaceID, err = os.Readlink("/proc/thread-self/ns/net")
		return err
	}))
	l.t.Cleanup(h.killAll)
	h.configure()
	return h
}

func (h *host) path(name string) string { return filepath.Join(h.Dir(), name) }

func (h *host) configPath() string { return h.path("headgate.yaml") }

func (h *host) configure() {
	l := h.lab
	var members []netip.Addr
	for _, member := range l.network.Hosts {
		members = append(members, member.Address())
	}
	public, internal := l.shared(publicVIPNumber), l.shared(internalVIPNumber)
	first, last := l.shared(firstPoolNumber), l.shared(firstPoolNumber+poolSize-1)
	settings := fmt.Sprintf(`kubeconfig: %s
stateDir: %s
runtimeDir: %s
proxy: {mode: managed, workerProcesses: 1, workerConnections: %d}
dns: {servers: [127.0.0.1]}
gossip: {host: %s, members: %s, keyFile: %s}
vip: {interface: eth0, addresses: %s}
publish: {addresses: %s}
ingressClasses: [{name: internal, addresses: %s}]
loadBalancer: {pools: [{name: lab, addresses: ["%s-%s", "%s-%s"]}, {name: busy, addresses: [%s], autoAssign: false}]}
`, h.path("kubeconfig"), h.path("state"), h.path("run"), h.connections, h.Name, asJSON(members), h.KeyFile,
		asJSON(append(public, internal...)), asJSON(public), asJSON(internal), first[0], last[0], first[1], last[1], l.busyAddress().Addr())
	if l.usesBGP {
		settings += fmt.Sprintf("bgp: {asn: %d, peers: [{address: %s, asn: %d}], advertisements: [{from: all}]}\n",
			viplab.HostASN, viplab.Address4(254), viplab.RouterASN)
	}
	product.Replace(l.t, h.configPath(), settings)
}

func asJSON(value any) string {
	text, _ := json.Marshal(value) // only plain data
	return string(text)
}

func (h *host) boot() {
	shell(h.lab.t, h.Namespace, "ip route replace %s via %s; ip route replace %s via %s",
		podNetwork4, viplab.Address4(nodeNumber), podNetwork6, viplab.Address6(nodeNumber))
	if !h.lab.usesBGP {
		shell(h.lab.t, h.Namespace, "ip route replace %s via %s", clientNetwork,
			h.lab.network.Client.Addresses(h.lab.t, viplab.Interface)[0].Addr())
	}
	h.startVIP()
	h.startDaemon()
}

func (h *host) startDaemon() {
	h.daemon = h.Run(h.lab.t, "daemon", product.Binary(), "run", "--config", h.configPath())
}

func (h *host) startVIP() {
	h.vip = h.Run(h.lab.t, "vip", product.Binary(), "vip", "run", "--config", h.configPath())
}

// stop reports a process that had already ended, or that needs longer than systemd would wait.
func (h *host) stop(name string, p *labhost.Process, signal syscall.Signal) {
	const unitStopTimeout = 30 * time.Second
	began := time.Now()
	if err := p.Stop(signal); err != nil {
		h.lab.violate("%s of %s: %v", name, h.Name, err)
		return
	}
	// A process that has not logged anything yet may have no handler for the signal. systemd counts that end as clean, too.
	isClean := p.ExitCode() == 0 || p.EndedBy(signal) && p.Log() == ""
	if signal == syscall.SIGTERM && (!isClean || time.Since(began) > unitStopTimeout) {
		h.lab.violate("%s of %s has stopped with code %d after %v", name, h.Name, p.ExitCode(), time.Since(began))
	}
}

func (h *host) headgate(arguments ...string) error {
	_, err := h.Exec(append(append([]string{product.Binary()}, arguments...), "--config", h.configPath())...)
	return err
}

// cleanUpVIP does what the unit does after the VIP process has ended.
func (h *host) cleanUpVIP() { product.Must(h.lab.t, h.headgate("vip", "cleanup")) }

// signal signals the processes in the host's network namespace whose command line contains text, and returns how many there were.
func (h *host) signal(text string, signal syscall.Signal) (count int) {
	entries, _ := os.ReadDir("/proc")
	for _, entry := range entries {
		pid, err := strconv.Atoi(entry.Name())
		if err != nil || pid == os.Getpid() {
			continue
		}
		if id, _ := os.Readlink("/proc/" + entry.Name() + "/ns/net"); id != h.namespaceID {
			continue
		}
		if command, _ := os.ReadFile("/proc/" + entry.Name() + "/cmdline"); strings.Contains(string(command), text) {
			_ = syscall.Kill(pid, signal) // it may have ended by now
			count++
		}
	}
	return count
}

func (h *host) killAll() {
	product.Until(h.lab.t, "all processes of "+h.Name+" have ended", func() bool { return h.signal("", syscall.SIGKILL) == 0 })
}

// powerOff leaves only the disk. The caller has cut the network.
func (h *host) powerOff() {
	h.checkForCrashes()
	h.killAll()
	h.vip.Wait(h.lab.t) // A process leaves its namespace with its first thread, but holds its lock until the last one has ended.
	h.cleanUpVIP()
	product.Must(h.lab.t, os.RemoveAll(h.path("run")))
	shell(h.lab.t, h.Namespace,
		"nft flush ruleset; ip neigh flush all; ip address flush dev lo dynamic; ip address flush dev eth0 dynamic")
	h.ForgetFlows(h.lab.t)
}

func (h *host) status() (s admin.Status, err error) {
	ctx, cancel := context.WithTimeout(context.Background(), 10*time.Second)
	defer cancel()
	err = admin.Call(ctx, h.path("run"), admin.Request{Path: "/status"}, &s)
	return s, err
}

var crashPattern = regexp.MustCompile(`.*(panic: |has panicked|fatal error: |exited on signal (6|7|11)\b|lua entry thread aborted).*`)

func (h *host) checkForCrashes() {
	if !h.daemon.Running() || !h.vip.Running() {
		h.lab.violate("the daemon or the VIP process of %s has ended by itself", h.Name)
	}
	if line := crashPattern.FindString(h.LogOf("daemon") + h.LogOf("vip") + product.ErrorLogs(h.Dir())); line != "" {
		h.lab.violate("%s has logged: %s", h.Name, line)
	}
}

func (h *host) saveState(dir string) {
	status, err := h.status()
	commands := fmt.Sprintf("cp -r %s %s; { ip address; nft list ruleset; cat /proc/net/nf_conntrack; } >%[2]s/kernel.txt", h.Dir(), dir)
	if _, copyErr := h.Namespace.Shell(commands); copyErr != nil {
		h.lab.t.Log(copyErr)
	}
	product.Replace(h.lab.t, filepath.Join(dir, "status.txt"), fmt.Sprintln(asJSON(status), err))
}
