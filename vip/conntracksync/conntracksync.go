// Package conntracksync copies the connections that the kernel forwards from the owner of their address to the other hosts, which put them
// into their kernels at once. A takeover therefore needs no work. The connections of an address that all hosts serve go from each host to
// all others. It never decides who owns an address. The VIP process runs it.
package conntracksync

import (
	"cmp"
	"context"
	"fmt"
	"log/slog"
	"net"
	"net/netip"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"headgate/internal/retry"
	"headgate/internal/wakeup"
	"headgate/vip/conntrack"
)

// Edge is what a Copier knows of the hosts. Its methods are called from many goroutines.
type Edge interface {
	// Members are the other hosts that are alive, by name.
	Members() map[string]netip.Addr
	// Addresses are all that the hosts share.
	Addresses() []netip.Addr
	// Owner names the owner of an address. carried reports that it is this host, or was until a planned move a moment ago.
	Owner(a netip.Addr) (host string, carried bool)
	// Keys have 32 bytes each. The first one identifies this host, and all are accepted.
	Keys() [][]byte
	// Bindings lists the session affinity of the carried addresses, as flows from port 0. Bind takes that of other hosts.
	Bindings() ([]conntrack.Flow, error)
	Bind(peers map[conntrack.Key]netip.AddrPort) error
}

// Config is what a Copier needs.
type Config struct {
	// Listen is this host's address as the others know it; all hosts use the same port.
	Listen netip.AddrPort
	Edge   Edge
	Host   string
	// Spread reports that all hosts serve an address at once; nil means none. Home names the host that hands out a source port of such an
	// address. Both are called from many goroutines.
	Spread func(netip.Addr) bool
	Home   func(port uint16) string
	// Rest is called between small pieces of work that may be many.
	Rest func()
	Log  *slog.Logger
}

// Copier sends and receives copies. Its methods are safe for concurrent use.
type Copier struct {
	Config
	flush, taken, linked chan struct{} // capacity 1: one token is enough
	sent                 atomic.Int64
	refused, missed      atomic.Uint64
	resend               atomic.Bool // all bindings
	reshared             atomic.Bool // the source ports
	spread               ledger

	mu      sync.Mutex // guards the rest
	links   map[string]*link
	arrived map[conntrack.Key]netip.AddrPort // bindings
}

// New starts nothing.
func New(c Config) *Copier {
	if c.Spread == nil {
		c.Spread = func(netip.Addr) bool { return false }
	}
	return &Copier{Config: c, flush: make(chan struct{}, 1), taken: make(chan struct{}, 1), linked: make(chan struct{}, 1), links: map[string]*link{}}
}

// Flush sends even the youngest flows, because an address may be about to move. It does not block.
func (c *Copier) Flush() { wakeup.Send(c.flush) }

// Taken reports that this host has become the owner of an address. It does not block.
func (c *Copier) Taken() { wakeup.Send(c.taken) }

// Reshared reports that Home has changed. It does not block.
func (c *Copier) Reshared() {
	c.reshared.Store(true)
	wakeup.Send(c.flush)
}

// Status is the state of the copies.
type Status struct {
	// Flows counts the open flows that this host has sent.
	Flows int64 `json:"flows"`
	// Refused counts the copies that this host's kernel did not take, and Overruns how often events were lost.
	Refused  uint64       `json:"refused"`
	Overruns uint64       `json:"overruns"`
	Hosts    []HostStatus `json:"hosts,omitempty"`
}

// HostStatus says whether another host gets the copies.
type HostStatus struct {
	Host   string `json:"host"`
	InSync bool   `json:"inSync"`
	// Error is set once it has been out of reach for some seconds.
	Error string `json:"error,omitempty"`
}

// Status returns the present state.
func (c *Copier) Status() Status {
	s := Status{Flows: c.sent.Load() + c.spread.homed.Load(), Refused: c.refused.Load(), Overruns: c.missed.Load()}
	c.eachLink(func(l *link) { s.Hosts = append(s.Hosts, l.status()) })
	slices.SortFunc(s.Hosts, func(a, b HostStatus) int { return cmp.Compare(a.Host, b.Host) })
	return s
}

func (c *Copier) eachLink(do func(*link)) {
	c.mu.Lock()
	defer c.mu.Unlock()
	for _, l := range c.links {
		do(l)
	}
}

// Run copies until ctx ends, and may then be called again. It fails only at the start.
func (c *Copier) Run(ctx context.Context) error {
	table, err := conntrack.Open(c.Rest)
	if err != nil {
		return err
	}
	defer table.Close()
	events, err := conntrack.Watch()
	if err != nil {
		return err
	}
	defer events.Close()
	listener, err := new(net.ListenConfig).Listen(ctx, "tcp", c.Listen.String())
	if err != nil {
		return fmt.Errorf("%w: write another vip.flowPort on all hosts", err)
	}
	network, hangUp := context.WithCancel(context.WithoutCancel(ctx))
	var running sync.WaitGroup
	running.Go(func() { c.accept(network, listener) })
	running.Go(func() { c.connect(network) })
	running.Go(func() { c.copyBindings(ctx) })
	newSender(c, table, events).run(ctx)
	retry.Sleep(network, retryInterval) // the last flows are on their way
	hangUp()
	running.Wait()
	c.sent.Store(0)
	return nil
}

// connect keeps a link to each member.
func (c *Copier) connect(ctx context.Context) {
	var running sync.WaitGroup
	defer running.Wait()
	for more := true; more; more = retry.Sleep(ctx, retryInterval) {
		members := c.Edge.Members()
		c.mu.Lock()
		for host, l := range c.links {
			if members[host] != l.address.Addr() {
				l.stop()
				delete(c.links, host)
			}
		}
		for host, a := range members {
			if c.links[host] == nil {
				ctx, stop := context.WithCancel(ctx)
				l := &link{
					Config: c.Config, host: host, address: netip.AddrPortFrom(a, c.Listen.Port()), stop: stop,
					wake: make(chan struct{}, 1), linked: c.linked, heard: time.Now(),
				}
				c.links[host] = l
				running.Go(func() { l.run(ctx) })
			}
		}
		c.mu.Unlock()
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	clear(c.links)
}
