// Package acme orders and renews the certificates that gateway/compose asks for, together with the other edge hosts
// (docs/design/0040-acme.md). acmez speaks the protocol. The daemon lays the certificates over its source as Secrets.
package acme

import (
	"context"
	"log/slog"
	"net/netip"
	"slices"
	"sync"
	"time"

	"headgate/gateway/claim"
	"headgate/gateway/snapshot"
	"headgate/internal/wakeup"
	"headgate/sync/component/acme/dns01"
	"headgate/sync/component/acme/replica"
	"headgate/sync/component/acme/secrets"
	"headgate/sync/config"
)

// Config is what a Manager works with. Everything without a note is required.
type Config struct {
	config.ACME
	// Host is this host's name in the group, and Dir the folder of its records.
	Host, Dir string
	Source    Source
	// Group is nil if this host is alone, and Cluster if it reads none.
	Group   Group
	Cluster *secrets.Cluster
	// SetTokens replaces the answers of the proxy to HTTP-01, by host name and token with a slash between them.
	SetTokens func(context.Context, map[string]string) error
	// Socket is where the proxy hands over the connections of TLS-ALPN-01.
	Socket   string
	Resolver dns01.Resolver
	// Addresses are those by which clients reach the group, as far as this host knows.
	Addresses func() []netip.Addr
	UserAgent string
	// Now is the wall clock.
	Now func() time.Time
	Log *slog.Logger
}

// Source gives the objects below the certificates.
type Source interface {
	Changed() <-chan struct{}
	Snapshot() (s *snapshot.Snapshot, complete bool)
}

// Manager is safe for concurrent use.
type Manager struct {
	cfg        Config
	store      *replica.Store
	ca         *authority
	group      *group
	challenges *challenges
	overlay    overlay
	wake       chan struct{} // capacity 1: a signal, not a queue

	mu      sync.Mutex        // guards the rest
	wanted  []claim.Order     // sorted by name
	built   bool              // wanted is known
	running map[string]string // the namespace, by the name that this host orders
	// held says why this host postpones the order of a name, and faults what is wrong with the host's part in ACME.
	held    map[string]string
	faults  []string
	results map[string]uint64
}

// New reads the records of this host.
func New(cfg Config) (*Manager, error) {
	m := &Manager{cfg: cfg, wake: make(chan struct{}, 1), running: map[string]string{}, results: map[string]uint64{}}
	m.overlay.changed = make(chan struct{}, 1)
	var err error
	if m.ca, err = newAuthority(cfg); err != nil {
		return nil, err
	}
	if m.store, err = replica.Open(cfg.Dir, cfg.Host, m.signal, cfg.Log); err != nil {
		return nil, err
	}
	m.group, m.challenges = newGroup(cfg, m.store), &challenges{store: m.store, setTokens: cfg.SetTokens, now: m.ca.now}
	m.overlay.restoring = len(m.store.All()) == 0
	m.publish()
	return m, nil
}

func (m *Manager) signal() { wakeup.Send(m.wake) }

// Want takes Result.Orders of each build. It does not block.
func (m *Manager) Want(orders []claim.Order) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if same := len(orders) == len(m.wanted) && (len(orders) == 0 || &orders[0] == &m.wanted[0] || slices.Equal(orders, m.wanted)); !same || !m.built {
		m.wanted, m.built = orders, true
		m.signal()
	}
}

const (
	// idlePeriod is the time between two rounds while nothing happens, and leastPeriod the shortest one.
	idlePeriod  = 2 * time.Second
	leastPeriod = 100 * time.Millisecond
)

// Run works until ctx ends. An order that is under way then is left to the next host.
func (m *Manager) Run(ctx context.Context) error {
	var parts sync.WaitGroup
	defer parts.Wait()
	if m.cfg.Challenge == config.TLSALPN01 {
		listener, err := listenForHandshakes(m.cfg.Socket)
		if err != nil {
			return err
		}
		parts.Go(func() { m.challenges.serveHandshakes(ctx, listener) })
	}
	if m.cfg.Cluster != nil {
		parts.Go(func() { m.cfg.Cluster.Follow(ctx, m.store, m.signal) })
	}
	parts.Go(func() { m.forwardChanges(ctx) })
	parts.Go(func() { m.ca.followClock(ctx, m.signal) })
	s := &scheduler{Manager: m, orders: &parts, locks: map[string]seenLock{}, advice: map[string]advised{}}
	for {
		s.round(ctx)
		if !sleep(ctx, leastPeriod, nil) || !sleep(ctx, idlePeriod-leastPeriod, m.wake) {
			return nil
		}
	}
}

// sleep reports whether ctx goes on.
func sleep(ctx context.Context, d time.Duration, wake <-chan struct{}) bool {
	timer := time.NewTimer(d)
	defer timer.Stop()
	select {
	case <-ctx.Done():
	case <-wake:
	case <-timer.C:
	}
	return ctx.Err() == nil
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
