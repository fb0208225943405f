// Package rehash_test runs the kernel side of several hosts behind a router with a static multipath route: the ring of vip/drain, the rules
// of vip/nat and the copies of vip/conntracksync. test/system/bgp does the same with the whole product and real routers.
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

// hostVariable makes the test binary the VIP process of a host. It reads orders from its input, and answers each with a report.
const hostVariable = "HEADGATE_TEST_REHASH_HOST"

const (
	flowPort                            = 7948
	proxyPort, servicePort, guardedPort = 8443, 5432, 5433
)

type setup struct {
	Name, Settings string
	Own            netip.Addr
	Shared, Pods   []netip.Addr // one of each family
	HostSource     bool         // as vip.snat: host
}

type order struct {
	Hosts    []drain.Host // nil: as before
	Unsettle bool
}

type report struct {
	Tunnel   *drain.TunnelStatus
	Copies   conntracksync.Status
	Prepared bool
}

func TestMain(m *testing.M) {
	text := os.Getenv(hostVariable)
	if text == "" {
		needs.OrSkipPackage(needs.Programs("nft"))
		os.Exit(m.Run())
	}
	p := new(process)
	must(json.Unmarshal([]byte(text), &p.setup))
	p.run(context.Background())
}

func must(err error) {
	if err != nil {
		fmt.Fprintln(os.Stderr, err)
		os.Exit(1)
	}
}

type process struct {
	setup
	hosts  atomic.Pointer[[]drain.Host]
	shares atomic.Pointer[drain.Shares]
}

func (p *process) run(ctx context.Context) {
	log, listen, rules := slog.Default().With("host", p.Name), netip.AddrPortFrom(p.Own, flowPort), p.serve()
	p.hosts.Store(new([]drain.Host))
	p.shares.Store(new(drain.Shares))
	copier := conntracksync.New(conntracksync.Config{
		Listen: listen, Edge: p, Host: p.Name, Rest: func() {}, Log: log,
		Spread: func(a netip.Addr) bool { return slices.Contains(p.Shared, a) },
		Home:   func(port uint16) string { return p.shares.Load().Home(port) },
	})
	tunnel := drain.NewTunnel(drain.TunnelConfig{Host: p.Name, Listen: listen, Log: log, Shared: func(s drain.Shares) {
		p.shares.Store(&s)
		must(rules.SetPorts(s.Ports(slices.Index(s, p.Name))))
		copier.Reshared()
	}})
	tunnel.Set(drain.Plan{Routed: p.Shared, Spread: p.Shared})
	go func() { must(copier.Run(ctx)) }()
	go func() { must(tunnel.Run(ctx)) }()
	for input := json.NewDecoder(os.Stdin); ; {
		var o order
		if input.Decode(&o) != nil {
			return
		}
		if o.Hosts != nil {
			p.hosts.Store(&o.Hosts)
			tunnel.Set(drain.Plan{Hosts: o.Hosts, Routed: p.Shared, Spread: p.Shared})
		}
		if o.Unsettle {
			tunnel.Unsettle()
		}
		must(json.NewEncoder(os.Stdout).Encode(report{tunnel.Status(), copier.Status(), tunnel.Prepared()}))
	}
}

// serve forwards servicePort for everybody, and guardedPort for nobody.
func (p *process) serve() *nat.Rules {
	services := map[forward.Key]*forward.Service{}
	for i, a := range p.Shared {
		for _, transport := range []model.Transport{model.TCP, model.UDP} {
			for _, port := range []uint16{servicePort, guardedPort} {
				key := forward.Key{Address: netip.AddrPortFrom(a, port), Transport: transport}
				services[key] = &forward.Service{Key: key, Restricted: port == guardedPort, Peers: []forward.Peer{{Address: netip.AddrPortFrom(p.Pods[i], proxyPort), Weight: 1}}}
			}
		}
	}
	links, err := net.Interfaces()
	must(err)
	network := &nat.Network{Links: links, VIPs: p.Shared, Routed: p.Shared, Spread: p.Shared, Returns: []nat.Return{{Interface: "eth0", Routed: true}}}
	if p.HostSource {
		network.Returns = nil
	}
	rules, err := nat.Open(p.Settings, func() {})
	must(err)
	rules.LimitEvents()
	must(rules.Apply(services, network))
	return rules
}

func (p *process) Members() map[string]netip.Addr {
	members := map[string]netip.Addr{}
	for _, h := range *p.hosts.Load() {
		if h.Alive {
			members[h.Name] = h.Address
		}
	}
	return members
}

func (p *process) Addresses() []netip.Addr                   { return slices.Clone(p.Shared) }
func (*process) Owner(netip.Addr) (string, bool)             { return "", false }
func (*process) Keys() [][]byte                              { return [][]byte{bytes.Repeat([]byte{1}, 32)} }
func (*process) Bindings() ([]conntrack.Flow, error)         { return nil, nil }
func (*process) Bind(map[conntrack.Key]netip.AddrPort) error { return nil }
