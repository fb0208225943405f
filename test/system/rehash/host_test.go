// Package rehash_test checks that connections survive when an ECMP router rehashes, so that their packets arrive at another edge host.
// It tests three packages against real kernels:
//   - vip/drain connects the hosts in a ring of tunnels. A host passes a packet of an unknown connection on to the next host.
//   - vip/nat forwards Services to pods.
//   - vip/conntracksync copies connection tracking entries to the other hosts.
//
// The router has a static multipath route. test/system/bgp tests the same with the complete product and real BGP routers.
package rehash_test

import (
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"log/slog"
	"net"
	"net/netip"
	"os"
	"slices"
	"sync/atomic"
	"testing"

	"headgate/gateway/forward"
	"headgate/gateway/model"
	"headgate/test/kit/needs"
	"headgate/vip/conntrack"
	"headgate/vip/conntracksync"
	"headgate/vip/drain"
	"headgate/vip/nat"
)

// If the environment variable hostConfigEnv holds a hostConfig in JSON, the test binary runs as the process of one edge host.
// That process reads commands from stdin, and responds to each with its status.
const hostConfigEnv = "HEADGATE_TEST_REHASH_HOST"

const (
	tunnelPort  = 7948 // the setting vip.flowPort: the tunnel, and the replication of connection tracking entries
	proxyPort   = 8443 // an echo server, which runs on each host in place of nginx, and on the pod
	streamPort  = 8993 // an echo server in place of the stream process, which binds to the VIP instead of the wildcard address
	servicePort = 5432 // a Service that the kernel forwards to the pod
	guardedPort = 5433 // a Service whose source ranges admit no client
)

type hostConfig struct {
	Name       string
	Settings   string       // the path of the file in which vip/nat records the sysctls that it has changed
	Own        netip.Addr   // the host's own address, which the tunnel uses
	Shared     []netip.Addr // the virtual IP addresses: IPv4, then IPv6
	Pods       []netip.Addr // the two addresses of the pod, in the same order
	HostSource bool         // the pod sees the host's own address, as with vip.snat: host
}

// hostCommand is a message from the test to a host's process. An empty command only requests the status.
type hostCommand struct {
	Hosts    []drain.Host // the other edge hosts; nil leaves them unchanged
	Unsettle bool         // tells the host that the router is about to rehash
}

type hostStatus struct {
	Tunnel   *drain.TunnelStatus
	Copies   conntracksync.Status
	Prepared bool // whether the router may send packets to this host
}

func TestMain(m *testing.M) {
	text := os.Getenv(hostConfigEnv)
	if text == "" {
		needs.OrSkipPackage(needs.Programs("nft"))
		os.Exit(m.Run())
	}
	p := new(hostProcess)
	must(json.Unmarshal([]byte(text), &p.hostConfig))
	p.run(context.Background())
}

func must(err error) {
	if err != nil {
		fmt.Fprintln(os.Stderr, err)
		os.Exit(1)
	}
}

type hostProcess struct {
	hostConfig
	otherHosts  atomic.Pointer[[]drain.Host] // the other hosts, from the last hostCommand
	hostsInRing atomic.Pointer[drain.Shares] // the names of the hosts in the ring; a host's position selects its range of NAT source ports
}

// run starts the three packages under test, and then executes commands until stdin is closed.
//
// The packages call a virtual IP "routed" if it is announced to a router, and "spread" if all hosts serve it at once. Here every virtual IP
// is both.
//
// All hosts use the virtual IP as their NAT source address. To avoid collisions, each host gets its own range of source ports.
func (p *hostProcess) run(ctx context.Context) {
	log := slog.Default().With("host", p.Name)
	listen := netip.AddrPortFrom(p.Own, tunnelPort)
	rules := p.installServiceRules()
	p.otherHosts.Store(new([]drain.Host))
	p.hostsInRing.Store(new(drain.Shares))
	isShared := func(a netip.Addr) bool { return slices.Contains(p.Shared, a) }
	conntrackSync := conntracksync.New(conntracksync.Config{
		Listen: listen, Edge: p, Host: p.Name, Log: log, IsRouted: isShared, IsSpread: isShared,
		HomeOfPort: func(port uint16) string { return p.hostsInRing.Load().HostOfPort(port) }, // the host that allocates this source port
	})
	// When a host joins or leaves the ring, the source ports are divided again.
	reassignPorts := func(ring drain.Shares) {
		p.hostsInRing.Store(&ring)
		position := slices.Index(ring, p.Name)
		must(rules.SetPorts(ring.Ports(position)))
		conntrackSync.NotifyRehash()
	}
	tunnel := drain.NewTunnel(drain.TunnelConfig{Host: p.Name, Listen: listen, Log: log, OnRingChange: reassignPorts})
	tunnel.Set(drain.Plan{Routed: p.Shared, Spread: p.Shared})
	go func() { must(conntrackSync.Run(ctx)) }()
	go func() { must(tunnel.Run(ctx)) }()
	input := json.NewDecoder(os.Stdin)
	for {
		var command hostCommand
		if input.Decode(&command) != nil {
			return
		}
		if command.Hosts != nil {
			p.otherHosts.Store(&command.Hosts)
			tunnel.Set(drain.Plan{Hosts: command.Hosts, Routed: p.Shared, Spread: p.Shared})
		}
		if command.Unsettle {
			tunnel.ExpectRehash()
			conntrackSync.NotifyRehash()
		}
		status := hostStatus{Tunnel: tunnel.Status(), Copies: conntrackSync.Status(), Prepared: tunnel.Prepared()}
		must(json.NewEncoder(os.Stdout).Encode(status))
	}
}

func (p *hostProcess) installServiceRules() *nat.Rules {
	services := map[forward.Key]*forward.Service{}
	for i, vip := range p.Shared {
		stream := forward.Key{Address: netip.AddrPortFrom(vip, streamPort), Transport: model.TCP}
		services[stream] = &forward.Service{Key: stream, Local: true}
		for _, transport := range []model.Transport{model.TCP, model.UDP} {
			for _, port := range []uint16{servicePort, guardedPort} {
				// A Restricted Service admits only the clients in its source ranges, and guardedPort has no ranges.
				key := forward.Key{Address: netip.AddrPortFrom(vip, port), Transport: transport}
				services[key] = &forward.Service{
					Key: key, Restricted: port == guardedPort, Peers: []forward.Peer{{Address: netip.AddrPortFrom(p.Pods[i], proxyPort), Weight: 1}},
				}
			}
		}
	}
	links, err := net.Interfaces()
	must(err)
	// A ReplyPath says that the pods behind eth0 can reply to a virtual IP, so NAT uses the virtual IP as the source. Without a ReplyPath, NAT
	// uses the host's own IP.
	network := &nat.Network{
		Links: links, VIPs: p.Shared, Routed: p.Shared, Spread: p.Shared, ReplyPaths: []nat.ReplyPath{{Interface: "eth0", Routed: true}},
	}
	if p.HostSource {
		network.ReplyPaths = nil
	}
	rules, err := nat.Open(p.Settings)
	must(err)
	rules.LimitEvents()
	must(rules.Apply(services, network))
	return rules
}

// Members and the methods below implement conntracksync.Edge, through which that package learns about the group of hosts. In this test:
//   - No virtual IP has a single owner.
//   - All hosts authenticate with one fixed key.
//   - There are no bindings, the entries that keep a client on one pod.
func (p *hostProcess) Members() map[string]netip.Addr {
	members := map[string]netip.Addr{}
	for _, h := range *p.otherHosts.Load() {
		if h.Alive {
			members[h.Name] = h.Address
		}
	}
	return members
}

func (p *hostProcess) Addresses() []netip.Addr                   { return slices.Clone(p.Shared) }
func (p *hostProcess) IgnoresCopy(conntrack.Flow) bool           { return false }
func (*hostProcess) WithholdsCopy(conntrack.Key) bool            { return false }
func (*hostProcess) Owner(netip.Addr) (string, bool)             { return "", false }
func (*hostProcess) Keys() [][]byte                              { return [][]byte{bytes.Repeat([]byte{1}, 32)} }
func (*hostProcess) Bindings() ([]conntrack.Flow, error)         { return nil, nil }
func (*hostProcess) Bind(map[conntrack.Key]netip.AddrPort) error { return nil }
