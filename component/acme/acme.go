// Package acme orders and renews the certificates that gateway/compose asks for, together with the other edge hosts
// (docs/design/0040-acme.md). acmez speaks the protocol. A snapshot layer adds the certificates as Secrets.
package acme

import (
	"context"
	"crypto/x509"
	"fmt"
	"log/slog"
	"net/netip"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"headgate/component"
	"headgate/component/acme/dns01"
	"headgate/component/acme/replica"
	"headgate/component/acme/secrets"
	"headgate/config"
	"headgate/gateway/claim"
	"headgate/gateway/model"
	"headgate/gateway/problem"
	"headgate/internal/retry"
	"headgate/internal/sorted"
	"headgate/internal/wakeup"
	"headgate/sync/source/layers"
)

// Config is what a Manager works with. Everything without a note is required.
type Config struct {
	config.ACME
	// Host is this host's name in the group, and Dir the folder of its records.
	Host, Dir string
	// Group is nil if this host is alone, and Cluster if it reads none.
	Group   Group
	Cluster *secrets.Cluster
	// SetTokens replaces the answers of the proxy to HTTP-01, by host name and token with a slash between them.
	SetTokens func(context.Context, map[string]string) error
	// Socket is where the proxy hands over the connections of TLS-ALPN-01.
	Socket   string
	Resolver dns01.Resolver
	// Served returns the names whose certificates the proxy has from the state log. It may be nil.
	Served func() []string
	// Addresses are those by which clients reach the group, as far as this host knows.
	Addresses func() []netip.Addr
	// Listeners are only compared: a change of them retries the orders that have failed.
	Listeners config.Listeners
	UserAgent string
	// Now is the wall clock.
	Now func() time.Time
	Log *slog.Logger
}

// Manager is safe for concurrent use.
type Manager struct {
	cfg        Config
	store      *replica.Store
	ca         *authority
	group      *group
	challenges *challenges
	dns        *dns01.Client
	overlay    overlay
	loadErr    atomic.Pointer[error] // why the records on disk could not be read; nil once they were
	wake       chan struct{}         // capacity 1: a signal, not a queue

	resolve       func(ctx context.Context, name string) ([]netip.Addr, error) // tests replace it
	publicRoots   *x509.CertPool                                               // nil means those of the host; tests replace it
	settings      settingsWatch
	txtRecords    recordLocks
	addingRecords chan struct{} // a semaphore for maxOrders calls of the DNS provider

	mu      sync.Mutex           // guards the rest
	wanted  []claim.Order        // sorted by name
	built   bool                 // wanted comes from a build; before that, it has the served names without their objects
	running map[string]openOrder // by the name that this host orders
	// held says why this host postpones the order of a name, and faults what is wrong with the host's part in ACME.
	held    map[string]string
	faults  []string
	results map[string]uint64
}

// New returns a Manager that does nothing until its Tasks run.
func New(cfg Config) *Manager {
	m := &Manager{cfg: cfg, wake: make(chan struct{}, 1), running: map[string]openOrder{}, results: map[string]uint64{}}
	m.resolve = cfg.Resolver.Addresses
	m.addingRecords = make(chan struct{}, maxOrders)
	m.ca = newAuthority(cfg)
	m.store = replica.New(cfg.Dir, cfg.Host, m.signal)
	m.group = newGroup(cfg, m.store)
	m.challenges = &challenges{store: m.store, setTokens: cfg.SetTokens, now: m.ca.now}
	m.dns = dns01.New(cfg.DNS, cfg.Resolver, cfg.Log)
	m.overlay.Notifier = layers.NewNotifier()
	m.overlay.restoring = true
	return m
}

// Tasks returns the Manager's background work. The tasks fail independently. For example, a host that cannot read acme.caFile orders
// nothing, but still serves its certificates and receives renewed ones from the other hosts.
func (m *Manager) Tasks() []component.Task {
	tasks := []component.Task{
		{Start: m.loadRecords},
		{Run: m.schedule},
		{
			Start: func(context.Context) error { return m.ca.loadRoots(m.cfg.CAFile) },
			Run: func(ctx context.Context) error {
				m.ca.followClock(ctx, m.signal)
				return nil
			},
		},
	}
	if m.cfg.Challenge == config.TLSALPN01 {
		tasks = append(tasks, m.challenges.handshakeTask(m.cfg.Socket))
	}
	return tasks
}

func (m *Manager) loadRecords(context.Context) error {
	if err := m.store.Load(m.cfg.Log); err != nil {
		err = fmt.Errorf("%w; make it a folder that the daemon's user can read", err)
		m.loadErr.Store(&err)
		return err
	}
	m.loadErr.Store(nil)
	m.wantServed()
	if len(m.store.All()) > 0 {
		m.publish()
		m.overlay.restored()
	}
	return nil
}

// wantServed keeps the served certificates renewed until the first build. That build can be weeks away if the host has restarted while
// its API server is unreachable. A stored certificate that the proxy does not serve is left to expire.
func (m *Manager) wantServed() {
	if m.cfg.Served == nil {
		return
	}
	var orders []claim.Order
	for _, name := range slices.Sorted(slices.Values(m.cfg.Served())) {
		if r := m.store.Get(name); r.Leaf() != nil {
			orders = append(orders, claim.Order{Name: model.HostName(name), Object: problem.Object{Namespace: r.State.Namespace}})
		}
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	if !m.built {
		m.wanted = orders
	}
}

func (m *Manager) signal() { wakeup.Send(m.wake) }

// Want takes Result.Orders of each build. It does not block.
func (m *Manager) Want(orders []claim.Order) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if !sorted.EqualSlices(orders, m.wanted) || !m.built {
		m.wanted = orders
		m.built = true
		m.signal()
	}
}

const (
	// idlePeriod is the time between two rounds while nothing happens, and leastPeriod the shortest one.
	idlePeriod  = 2 * time.Second
	leastPeriod = 100 * time.Millisecond
)

// schedule orders and replicates certificates until ctx ends. An order that is under way then is left to the next host.
func (m *Manager) schedule(ctx context.Context) error {
	var parts sync.WaitGroup
	defer parts.Wait()
	if m.cfg.Cluster != nil {
		parts.Go(func() { m.cfg.Cluster.Follow(ctx, m.store, m.signal) })
	}
	s := &scheduler{Manager: m, orders: &parts, locks: map[string]seenLock{}, advice: map[string]advised{}}
	for {
		s.round(ctx)
		if !retry.Sleep(ctx, leastPeriod) || !retry.SleepOrWake(ctx, idlePeriod-leastPeriod, m.wake) {
			return nil
		}
	}
}

// edit changes a record here and on all hosts that answer, and returns it with what they knew of it. The error names a member of the group
// whose proxy has not taken the challenge.
func (m *Manager) edit(ctx context.Context, name string, change func(*replica.Record) error) (*replica.Record, error) {
	r, err := m.store.Edit(name, change)
	if err != nil {
		return nil, err
	}
	if m.cfg.Cluster != nil {
		if _, unreadable := m.cfg.Cluster.Condition(); unreadable == nil {
			_ = m.cfg.Cluster.Write(ctx, m.store, name) // the next round tries again, and reports it
		}
	}
	err = m.group.push(ctx, r)
	return m.store.Get(name), err
}
