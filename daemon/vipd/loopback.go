package vipd

import (
	"context"
	"errors"
	"log/slog"
	"maps"
	"net/netip"
	"os"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/sync/errgroup"

	"headgate/internal/tick"
	"headgate/vip/addr"
)

// loopback keeps the addresses of BGP on the loopback interface, whether or not this host announces them. So a packet is served whenever it
// arrives, and connections go on after a withdrawal and during a restart.
type loopback struct {
	config   addr.Config
	lifetime time.Duration
	changed  func()                                // called when refusals has changed
	refusals atomic.Pointer[map[netip.Addr]string] // by address: why the kernel does not have it; never nil
	opened   chan struct{}                         // closed once set is there

	mu     sync.Mutex // guards the rest
	set    *addr.Set  // nil on a host that has never had such an address
	wanted []netip.Addr
}

// loopbackRefresh is the time between two refreshes of the lifetimes, and between two attempts after a failure.
const loopbackRefresh = 5 * time.Second

func newLoopback(stateFile string, lifetime time.Duration, log *slog.Logger, rest, changed func()) *loopback {
	l := &loopback{config: addr.Config{StateFile: stateFile, Log: log, Rest: rest}, lifetime: lifetime, changed: changed, opened: make(chan struct{})}
	l.refusals.Store(new(map[netip.Addr]string))
	return l
}

// existed reports whether an earlier run since the boot has had such addresses, if it is called before hold.
func (l *loopback) existed() bool {
	_, err := os.Stat(l.config.StateFile)
	return err == nil
}

// hold replaces the addresses.
func (l *loopback) hold(addresses []netip.Addr) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.wanted = addresses
	l.apply()
}

func (l *loopback) refresh() {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.apply()
}

func (l *loopback) apply() {
	if l.set == nil && len(l.wanted) == 0 && !l.existed() {
		return
	}
	refusals := map[netip.Addr]string{}
	if held, err := l.put(); err != nil {
		for _, a := range l.wanted {
			refusals[a] = "the kernel does not have its addresses: " + err.Error()
		}
		for _, a := range held {
			delete(refusals, a.IP)
		}
	}
	if maps.Equal(refusals, *l.refusals.Swap(&refusals)) {
		return
	}
	for _, why := range refusals {
		l.config.Log.Error("addresses cannot be announced", "count", len(refusals), "err", why)
		break
	}
	l.changed()
}

// put applies the addresses. With an error, it returns those that the kernel has.
func (l *loopback) put() (held []addr.Address, err error) {
	if l.set == nil {
		if l.set, err = addr.New(l.config); err != nil {
			return nil, err
		}
		close(l.opened)
	}
	var answers error
	if slices.ContainsFunc(l.wanted, netip.Addr.Is4) {
		answers = hideFromARP()
	}
	var list []addr.Address
	for _, a := range l.wanted {
		if a.Is6() || answers == nil {
			list = append(list, addr.Address{IP: a, Interface: "lo", Lifetime: l.lifetime})
		}
	}
	if err = errors.Join(answers, l.set.Apply(list)); err != nil {
		held, _ = l.set.Held() // what cannot be read counts as missing
	}
	return held, err
}

// hideFromARP keeps all interfaces from answering ARP for the addresses of the loopback, as Linux would by default. NDP needs no setting.
func hideFromARP() error {
	settings, err := addr.Sysctls("all")
	for _, s := range settings {
		if s.AboutARP() && s.Err != nil {
			return errors.New(s.Complaint())
		}
	}
	return err
}

// run refreshes the addresses, and adds them again when another program has removed them.
func (l *loopback) run(ctx context.Context) error {
	select {
	case <-ctx.Done():
		return nil
	case <-l.opened:
	}
	g, ctx := errgroup.WithContext(ctx)
	g.Go(func() error { return l.set.Run(ctx) })
	for {
		select {
		case <-ctx.Done():
			return g.Wait()
		case <-l.set.Changes():
		case <-tick.After(loopbackRefresh):
		}
		l.refresh()
	}
}

// close leaves the addresses in the kernel until they expire.
func (l *loopback) close() {
	if l.set != nil {
		l.set.Close()
	}
}
