package conntracksync

import (
	"bytes"
	"context"
	"log/slog"
	"maps"
	"net"
	"net/netip"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"headgate/vip/conntrack"
)

// simulatedGroup runs real Replicators on models of the kernel and the network, with the fake clock of testing/synctest. It has one
// address, and stands in for the election and the routers.
type simulatedGroup struct {
	t        *testing.T
	isSpread bool
	hosts    []*simulatedHost
	wire     sync.Mutex
	running  sync.WaitGroup
}

type simulatedHost struct {
	group   *simulatedGroup
	name    string
	address netip.AddrPort
	table   *modelTable
	process atomic.Pointer[simulatedProcess]
	isCut   atomic.Bool
	// These two are the host's own view, which lags behind a fault.
	members atomic.Pointer[map[string]netip.Addr]
	owner   atomic.Pointer[simulatedHost]
}

func (h *simulatedHost) reaches(other *simulatedHost) bool {
	return !h.isCut.Load() && !other.isCut.Load()
}

// simulatedProcess is one run of a host's VIP process. It implements Edge and system.
type simulatedProcess struct {
	*Replicator
	host        *simulatedHost
	events      *modelEvents
	listener    *simulatedListener
	stop        func()
	isKilled    atomic.Bool
	pausedUntil atomic.Pointer[time.Time]
}

func newSimulatedGroup(t *testing.T, hosts int) *simulatedGroup {
	g := &simulatedGroup{t: t}
	for i := range byte(hosts) {
		h := &simulatedHost{
			group: g, name: string('a' + rune(i)), address: netip.AddrPortFrom(netip.AddrFrom4([4]byte{10, 0, 0, i}), 7947),
			table: &modelTable{entries: map[conntrack.Key]*modelEntry{}},
		}
		g.hosts = append(g.hosts, h)
		h.members.Store(new(map[string]netip.Addr))
		h.owner.Store(g.hosts[0])
	}
	t.Cleanup(g.running.Wait)
	return g
}

func (g *simulatedGroup) start() {
	for _, h := range g.hosts {
		h.start()
		for _, other := range g.hosts {
			h.notice(other)
		}
	}
}

func (h *simulatedHost) start() {
	g := h.group
	ctx, stop := context.WithCancel(g.t.Context())
	p := &simulatedProcess{host: h, stop: stop, listener: &simulatedListener{waiting: make(chan net.Conn, 64), closed: make(chan struct{})}}
	p.events = &modelEvents{process: p, ready: make(chan struct{}, 1)}
	p.pausedUntil.Store(new(time.Time))
	isSpread := func(a netip.Addr) bool { return g.isSpread && a == simulatedService().Addr() }
	p.Replicator = New(Config{
		Listen: h.address, Edge: p, Host: h.name, IsRouted: isSpread, IsSpread: isSpread, Log: slog.New(slog.DiscardHandler),
		HomeOfPort: func(port uint16) string { return g.homeOf(port).name },
	})
	p.system = p
	h.process.Store(p)
	g.running.Go(func() {
		if err := p.Run(ctx); err != nil {
			g.t.Error(err)
		}
	})
}

func (h *simulatedHost) kill() {
	p := h.process.Load()
	p.isKilled.Store(true)
	p.stop()
}

func (g *simulatedGroup) homeOf(port uint16) *simulatedHost { return g.hosts[int(port)%len(g.hosts)] }

func (h *simulatedHost) changeMembers(change func(map[string]netip.Addr)) {
	members := map[string]netip.Addr{}
	maps.Copy(members, *h.members.Load())
	change(members)
	delete(members, h.name)
	h.members.Store(&members)
	h.process.Load().NotifyRehash()
}

func (h *simulatedHost) notice(other *simulatedHost) {
	h.changeMembers(func(members map[string]netip.Addr) { members[other.name] = other.address.Addr() })
}

func (h *simulatedHost) miss(other *simulatedHost) {
	h.changeMembers(func(members map[string]netip.Addr) { delete(members, other.name) })
}

func (h *simulatedHost) believeIn(owner *simulatedHost) {
	if h.owner.Swap(owner) != h && owner == h {
		h.process.Load().NotifyTakeover()
	}
	h.process.Load().Flush()
}

func simulatedService() netip.AddrPort { return flowFrom(0).Service }

// A pause takes effect only in calls that hold no lock, because the fake clock stands still while a goroutine waits for a mutex.
func (p *simulatedProcess) awaitThaw() { time.Sleep(time.Until(*p.pausedUntil.Load())) }

func (p *simulatedProcess) Members() map[string]netip.Addr {
	p.awaitThaw()
	return *p.host.members.Load()
}

func (p *simulatedProcess) Owner(netip.Addr) (host string, forwardedHere bool) {
	owner := p.host.owner.Load()
	return owner.name, owner == p.host
}

func (p *simulatedProcess) openTable() (flowTable, error)             { return p.host.table.open(), nil }
func (p *simulatedProcess) watch() (flowEvents, error)                { return p.events, nil }
func (*simulatedProcess) Addresses() []netip.Addr                     { return []netip.Addr{simulatedService().Addr()} }
func (*simulatedProcess) IgnoresCopy(conntrack.Flow) bool             { return false }
func (*simulatedProcess) WithholdsCopy(conntrack.Key) bool            { return false }
func (*simulatedProcess) Keys() [][]byte                              { return [][]byte{bytes.Repeat([]byte{1}, 32)} }
func (*simulatedProcess) Bindings() ([]conntrack.Flow, error)         { return nil, nil }
func (*simulatedProcess) Bind(map[conntrack.Key]netip.AddrPort) error { return nil }
