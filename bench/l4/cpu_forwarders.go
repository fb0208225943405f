package main

import (
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"log/slog"
	"net/netip"
	"os"
	"os/exec"
	"path/filepath"
	"syscall"
	"time"

	"headgate/gateway/forward"
	"headgate/gateway/model"
	"headgate/internal/sorted"
	"headgate/sync/stream/forwarding"
	"headgate/sync/stream/relay"
	"headgate/test/kit/netns"
	"headgate/test/kit/testlog"
	"headgate/test/kit/viplab"
)

// forwarder is one of the compared methods of forwarding a TCP port to the backend pod, such as nftables rules or HAProxy.
type forwarder struct {
	key, name string
	// command writes the forwarder's configuration to dir, and returns the command line that starts it.
	command func(dir string, address netip.AddrPort) []string

	address netip.AddrPort // where the client connects
	pids    []int
}

// Each forwarder gets its own simulated host, so that the user-space proxies do not pay for the connection tracking that the NAT rules
// need.
func (l *cpuLab) startForwarders() []forwarder {
	forwarders := []forwarder{
		{key: "kernel_alone", name: "headgate, kernel, one host", command: l.kernelCommand},
		{key: "nftables", name: "two nftables rules", command: l.minimalNATCommand},
		{
			key: "nftables_fwd", name: "one nftables rule with fwd", command: l.minimalDSRCommand,
			// Direct server return needs an address that is not the host's own, and the same port as the pod.
			address: netip.AddrPortFrom(viplab.Address4(minimalDSROctet), viplab.PodPort),
		},
		{key: "process", name: "headgate, process", command: l.streamProcessCommand},
		{key: "nginx_stream", name: "nginx stream", command: l.nginxCommand},
		{key: "haproxy", name: "HAProxy", command: l.haproxyCommand},
		{key: "go_splice", name: "Go splice", command: func(_ string, a netip.AddrPort) []string {
			// With this argument, the benchmark's own binary acts as a minimal proxy.
			return []string{"/proc/self/exe", spliceCommand, a.String(), l.pod.String()}
		}},
	}
	const firstHostOctet = 60 // last octet of the first host's IP address
	for i := range forwarders {
		ownAddress := netip.AddrPortFrom(viplab.Address4(firstHostOctet+i), servicePort)
		forwarders[i].address = cmp.Or(forwarders[i].address, ownAddress)
		host := l.addHost(firstHostOctet + i)
		// While headgate listens for conntrack events in one network namespace, the kernel generates them in all namespaces.
		// Turn them off here, because a separate machine would not have that cost.
		host.Sysctl(l, "net/netfilter/nf_conntrack_events", "0")
		l.startForwarder(&forwarders[i], host)
	}
	return append(l.startPair(), forwarders...)
}

const servicePort = 5432

// Most forwarders listen on their host's own address. Three need a separate service address, and these are its last octets: the two
// services of startPair, and the forwarder of minimalDSRCommand.
const pairNATOctet, pairDSROctet, minimalDSROctet = 120, 121, 122

// pairForwarderCount is the number of forwarders that startPair returns. startForwarders puts them first, so the report recognizes them by
// their index.
const pairForwarderCount = 2

// startPair configures a high-availability pair of headgate hosts with two services: one with NAT, and one with direct server return. All
// CPU time of the VIP process on the active host is counted, including the replication of connection state to the standby host.
func (l *cpuLab) startPair() []forwarder {
	owner := l.edge.Hosts[0] // the active host
	withNAT := viplab.Service(model.TCP, viplab.Address4(pairNATOctet), servicePort, podNumber)
	// Direct server return does not rewrite packets, so the service must use the pod's port, and the node must have the service's address.
	withDSR := viplab.WithDirectReturn(viplab.Service(model.TCP, viplab.Address4(pairDSROctet), viplab.PodPort, podNumber))
	l.node.AddAddress(l, "lo", netip.PrefixFrom(withDSR.Address.Addr(), 32))
	l.edge.Serve(l, withNAT, withDSR)
	l.edge.MoveAllVIPs(l, owner)
	// The lab stands in for the host's daemon, to which the VIP process reports whether each service is ready for direct server return.
	isDSRReady := func() bool { return owner.Daemon(l).Verdicts()[withDSR.Key].Ready }
	netns.Eventually(l, viplab.WaitTimeout, "the pair has direct return", isDSRReady)
	return []forwarder{
		{key: "kernel", name: "headgate, kernel", address: withNAT.Address, pids: []int{owner.PID()}},
		{key: "direct_return", name: "headgate, direct return", address: withDSR.Address, pids: []int{owner.PID()}},
	}
}

func (l *cpuLab) startForwarder(fwd *forwarder, host *netns.Namespace) {
	dir, err := l.stage.Folder("cpu-" + fwd.key)
	l.must(err)
	argv := fwd.command(dir, fwd.address)
	log := &testlog.Buffer{}
	cmd := exec.CommandContext(context.WithoutCancel(l.Context()), argv[0], argv[1:]...)
	cmd.Stdout, cmd.Stderr = log, log
	l.must(host.Start(cmd))
	l.Cleanup(func() {
		_ = cmd.Process.Signal(syscall.SIGTERM)
		_ = cmd.Wait()
	})
	fwd.pids = []int{cmd.Process.Pid}
	deadline := time.Now().Add(20 * time.Second)
	for {
		const messageCount = 1
		err := l.client.Do(func() error {
			return exchangeMessages(fwd.address, messageCount, messageBytes, make([]byte, messageBytes))
		})
		if err == nil {
			return
		}
		if time.Now().After(deadline) {
			l.Fatalf("%s does not forward: %v\n%s", fwd.name, err, log)
		}
		<-time.After(50 * time.Millisecond)
	}
}

func (l *cpuLab) writeFile(dir, name, format string, args ...any) string {
	path := filepath.Join(dir, name)
	l.must(os.WriteFile(path, fmt.Appendf(nil, format, args...), 0o600))
	return path
}

func (l *cpuLab) streamModel(address netip.AddrPort) *model.Model {
	return &model.Model{
		Streams:   []*model.Stream{{Address: address, Transport: model.TCP, Upstream: "pod"}},
		Upstreams: sorted.Of(&model.Upstream{ID: "pod", Peers: []model.Peer{{Address: l.pod, Weight: 1}}}),
	}
}

func (l *cpuLab) headgateCommand(dir, process string) []string {
	configFile := l.writeFile(dir, "headgate.yaml", "{stateDir: %q, runtimeDir: %q}", dir, filepath.Join(dir, "run"))
	return []string{l.headgate, process, "run", "--config", configFile}
}

// kernelCommand runs headgate's VIP process, which programs the kernel. The benchmark takes the daemon's role and sends it the rules.
func (l *cpuLab) kernelCommand(dir string, address netip.AddrPort) []string {
	ctx, cancel := context.WithCancel(l.Context())
	l.Cleanup(cancel)
	vipClient := forwarding.NewClient(filepath.Join(dir, "run", "vip", "vip.sock"), slog.New(slog.DiscardHandler))
	// The VIP process has not started yet. The client keeps retrying in the background until the socket exists.
	go func() { _ = vipClient.Run(ctx) }()
	go vipClient.Set(ctx, forward.Plan(l.streamModel(address)))
	return l.headgateCommand(dir, "vip")
}

// minimalNATCommand gives a lower bound for the cost of NAT. Its rules do no load balancing, filtering, counting or replication.
func (l *cpuLab) minimalNATCommand(dir string, address netip.AddrPort) []string {
	rulesFile := l.writeFile(dir, "rules.nft", `
table ip bench {
  chain pick { type nat hook prerouting priority dstnat; tcp dport %d dnat to %s; }
  chain source { type nat hook postrouting priority srcnat; snat to %s; }
}
`, address.Port(), l.pod, address.Addr())
	// The argument after the script becomes $0. The shell then sleeps, because every forwarder needs a process whose CPU time can be read.
	return []string{"sh", "-ec", `echo 1 >/proc/sys/net/ipv4/ip_forward; nft -f "$0"; exec sleep infinity`, rulesFile}
}

// minimalDSRCommand gives a lower bound for the cost of direct server return: one extra Ethernet hop, without load balancing or
// connection tracking.
func (l *cpuLab) minimalDSRCommand(dir string, address netip.AddrPort) []string {
	l.node.AddAddress(l, "lo", netip.PrefixFrom(address.Addr(), 32))
	rulesFile := l.writeFile(dir, "rules.nft", `
table netdev bench {
  chain hand_over { type filter hook ingress device %[1]s priority 0; ip daddr %[2]s fwd ip to %[3]s device %[1]s; }
}
`, viplab.Interface, address.Addr(), l.pod.Addr())
	return []string{
		"sh", "-ec", `ip address add "$1" dev "$2"; nft -f "$0"; exec sleep infinity`,
		rulesFile, address.Addr().String(), viplab.Interface, // $0, $1 and $2
	}
}

// streamProcessCommand runs headgate's user-space TCP proxy.
func (l *cpuLab) streamProcessCommand(dir string, address netip.AddrPort) []string {
	m := l.streamModel(address)
	m.Streams[0].Retry = true // The kernel cannot retry a connection, so a stream with retries is served by the user-space proxy.
	table, err := json.Marshal(relay.TableOf(m))
	l.must(err)
	l.writeFile(dir, "streams.json", "%s", table) // The proxy reads its services from this file in its state folder.
	l.must(os.MkdirAll(filepath.Join(dir, "run", "proxy"), 0o750))
	return l.headgateCommand(dir, "stream")
}

func (l *cpuLab) nginxCommand(dir string, address netip.AddrPort) []string {
	return []string{"nginx", "-e", "stderr", "-p", dir, "-c", l.writeFile(dir, "nginx.conf", `
load_module /usr/lib/nginx/modules/ngx_stream_module.so;
daemon off; master_process off; pid nginx.pid;
events {}
stream { server { listen %s; proxy_pass %s; proxy_buffer_size 128k; } }
`, address, l.pod)}
}

func (l *cpuLab) haproxyCommand(dir string, address netip.AddrPort) []string {
	return []string{"haproxy", "-db", "-f", l.writeFile(dir, "haproxy.cfg", `
global
  nbthread 1
  maxconn 256
listen bench
  mode tcp
  option splice-auto
  timeout connect 5s
  timeout client 1m
  timeout server 1m
  bind %s
  server pod %s
`, address, l.pod)}
}
