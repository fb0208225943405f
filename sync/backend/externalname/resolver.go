// Package externalname resolves the names of ExternalName Services. It looks up A and AAAA records, refreshes them when the TTL expires,
// and keeps the last good addresses if a lookup fails.
package externalname

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net/netip"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/miekg/dns"

	"headgate/gateway/snapshot"
	"headgate/internal/retry"
	"headgate/internal/wakeup"
)

const (
	defaultMinTTL      = time.Second
	defaultMaxTTL      = 5 * time.Minute
	defaultMinRetry    = time.Second
	defaultMaxRetry    = time.Minute
	defaultConcurrency = 8

	// maxAddresses limits the addresses of one name. The numerically lowest are kept.
	maxAddresses = 256
)

// Config configures a Resolver. The zero value uses the servers in /etc/resolv.conf.
type Config struct {
	// Servers are tried in this order. If it is empty, the servers come from ResolvConf, and changes of that file are picked up.
	Servers []netip.AddrPort
	// ResolvConf is the path of the resolver configuration (resolv.conf(5)); "" means /etc/resolv.conf.
	// Its nameserver, timeout and attempts are honoured. Search domains are not: spec.externalName is a full name.
	ResolvConf string
	// MinTTL and MaxTTL clamp the time until a successful lookup is repeated. The defaults are 1 s and 5 min.
	MinTTL, MaxTTL time.Duration
	// MinRetry and MaxRetry bound the exponential back-off after a failure or a negative answer;
	// 0 means 1 s and 1 min.
	MinRetry, MaxRetry time.Duration
	// Concurrency is the number of names that are resolved at the same time; 0 means 8.
	Concurrency int
	// Logger gets a line when a name starts or stops resolving; nil discards.
	Logger *slog.Logger
}

// Resolver keeps a set of DNS names resolved in the background. It is safe for concurrent use.
type Resolver struct {
	config Config
	log    *slog.Logger
	lookup func(ctx context.Context, name string) lookupResult

	changed   chan struct{} // capacity 1, so signals coalesce
	wake      chan struct{} // tells Run that wanted has changed; capacity 1
	published atomic.Pointer[[]*snapshot.Resolution]

	mu     sync.Mutex // guards wanted
	wanted []string
}

type lookupResult struct {
	v4, v6 familyResult
}

// If the name has no such records (NODATA), addresses is empty and err is nil.
type familyResult struct {
	addresses []netip.Addr
	ttl       time.Duration
	err       error
}

// Only the goroutine of Run accesses a nameState.
type nameState struct {
	v4, v6     []netip.Addr         // last good addresses
	resolution *snapshot.Resolution // the published result; nil until the first lookup has finished
	due        time.Time
	failures   int // consecutive failures, for the backoff
	running    bool
}

// New returns a Resolver. It sends no queries until Run is called.
func New(config Config) *Resolver {
	config.MinTTL = orDefault(config.MinTTL, defaultMinTTL)
	config.MaxTTL = max(orDefault(config.MaxTTL, defaultMaxTTL), config.MinTTL)
	config.MinRetry = orDefault(config.MinRetry, defaultMinRetry)
	config.MaxRetry = max(orDefault(config.MaxRetry, defaultMaxRetry), config.MinRetry)
	if config.Concurrency <= 0 {
		config.Concurrency = defaultConcurrency
	}
	if config.ResolvConf == "" {
		config.ResolvConf = "/etc/resolv.conf"
	}
	log := config.Logger
	if log == nil {
		log = slog.New(slog.DiscardHandler)
	}
	r := &Resolver{
		config:  config,
		log:     log,
		changed: make(chan struct{}, 1),
		wake:    make(chan struct{}, 1),
	}
	client := newClient(config)
	r.lookup = client.lookup
	r.published.Store(&[]*snapshot.Resolution{})
	return r
}

func orDefault(d, otherwise time.Duration) time.Duration {
	if d <= 0 {
		return otherwise
	}
	return d
}

// Want replaces the set of names to keep resolved. It never blocks. Names are written as in spec.externalName. A trailing dot is
// allowed, and an IP address resolves to itself.
func (r *Resolver) Want(names []string) {
	sorted := slices.Compact(slices.Sorted(slices.Values(names)))
	r.mu.Lock()
	same := slices.Equal(sorted, r.wanted)
	r.wanted = sorted
	r.mu.Unlock()
	if !same {
		wakeup.Send(r.wake)
	}
}

func (r *Resolver) Changed() <-chan struct{} { return r.changed }

// Resolutions returns the current results, sorted by name. Names whose first lookup has not finished are omitted. An unchanged result
// keeps its pointer. The caller must not modify the slice.
func (r *Resolver) Resolutions() []*snapshot.Resolution { return *r.published.Load() }

type completedLookup struct {
	name   string
	result lookupResult
}

// Run must be called at most once, and returns nil when ctx ends.
func (r *Resolver) Run(ctx context.Context) error {
	ctx, cancel := context.WithCancel(ctx)
	var lookups sync.WaitGroup
	defer lookups.Wait()
	defer cancel()

	results := make(chan completedLookup)
	states := map[string]*nameState{}
	runningLookups := 0
	timer := time.NewTimer(0)
	defer timer.Stop()
	r.syncWantedNames(states)
	startLookup := func(name string) {
		lookups.Go(func() {
			result := r.lookup(ctx, name)
			select {
			case results <- completedLookup{name, result}:
			case <-ctx.Done():
			}
		})
	}
	for {
		runningLookups += r.startDueLookups(states, r.config.Concurrency-runningLookups, startLookup)
		if runningLookups < r.config.Concurrency {
			scheduleNextLookup(timer, states)
		} else {
			timer.Stop() // no lookup can start until a running one finishes
		}
		select {
		case <-ctx.Done():
			return nil
		case <-r.wake:
			r.syncWantedNames(states)
		case <-timer.C:
		case completed := <-results:
			runningLookups--
			// If the name was removed during the lookup, it has no state. If it was removed and added again, it has a new state, which is
			// not running until it starts a lookup of its own.
			if state := states[completed.name]; state != nil && state.running {
				r.recordResult(state, completed)
				r.publish(states)
			}
		}
	}
}

func (r *Resolver) syncWantedNames(states map[string]*nameState) {
	r.mu.Lock()
	wanted := r.wanted
	r.mu.Unlock()
	for name := range states {
		if _, ok := slices.BinarySearch(wanted, name); !ok {
			delete(states, name)
		}
	}
	for _, name := range wanted {
		if states[name] == nil {
			states[name] = &nameState{due: time.Now()}
		}
	}
	r.publish(states)
}

func (r *Resolver) startDueLookups(states map[string]*nameState, freeSlots int, start func(name string)) int {
	now := time.Now()
	var dueNames []string
	for name, s := range states {
		if !s.running && !s.due.After(now) {
			dueNames = append(dueNames, name)
		}
	}
	slices.SortFunc(dueNames, func(a, b string) int {
		if c := states[a].due.Compare(states[b].due); c != 0 {
			return c
		}
		return strings.Compare(a, b)
	})
	dueNames = dueNames[:min(len(dueNames), max(freeSlots, 0))]
	for _, name := range dueNames {
		states[name].running = true
		start(name)
	}
	return len(dueNames)
}

func scheduleNextLookup(timer *time.Timer, states map[string]*nameState) {
	next := time.Time{}
	for _, s := range states {
		isEarliest := next.IsZero() || s.due.Before(next)
		if !s.running && isEarliest {
			next = s.due
		}
	}
	if next.IsZero() {
		timer.Stop()
		return
	}
	timer.Reset(max(time.Until(next), 0))
}

func (r *Resolver) recordResult(state *nameState, completed completedLookup) {
	state.running = false
	ttl, err := completed.result.lowestTTL()
	var wait time.Duration
	if err == nil {
		if v4 := completed.result.v4; v4.err == nil {
			state.v4 = v4.addresses
		}
		if v6 := completed.result.v6; v6.err == nil {
			state.v6 = v6.addresses
		}
		state.failures = 0
		wait = min(max(ttl, r.config.MinTTL), r.config.MaxTTL)
	} else {
		wait = retry.Backoff{Initial: r.config.MinRetry, Max: r.config.MaxRetry}.Delay(state.failures)
		state.failures++
	}
	state.due = time.Now().Add(wait)
	next := &snapshot.Resolution{Name: completed.name, Addresses: mergeAddresses(state.v4, state.v6)}
	if err != nil {
		next.Unknown = errors.Is(err, errNoSuchName) || errors.Is(err, errNoAddresses)
		next.Err = err.Error()
	}
	r.logTransition(state.resolution, next)
	// Keep the old pointer if nothing has changed, because publish compares pointers.
	if state.resolution == nil || !equalResolutions(state.resolution, next) {
		state.resolution = next
	}
}

// An error in one IP family is ignored if the other has addresses, because many servers fail AAAA queries for names that have no such
// records.
func (l lookupResult) lowestTTL() (time.Duration, error) {
	var ttls []time.Duration
	for _, family := range []familyResult{l.v4, l.v6} {
		if family.err == nil && len(family.addresses) > 0 {
			ttls = append(ttls, family.ttl)
		}
	}
	switch {
	case len(ttls) > 0:
		return slices.Min(ttls), nil
	case l.v4.err != nil:
		return 0, l.v4.err
	case l.v6.err != nil:
		return 0, l.v6.err
	}
	return 0, errNoAddresses
}

func (r *Resolver) logTransition(before, after *snapshot.Resolution) {
	wasFailing := before != nil && before.Err != ""
	isFailing := after.Err != ""
	switch {
	case isFailing && !wasFailing:
		r.log.Warn("external name does not resolve", "name", after.Name, "err", after.Err, "kept", len(after.Addresses))
	case wasFailing && !isFailing:
		r.log.Info("external name resolves again", "name", after.Name, "addresses", len(after.Addresses))
	}
}

func (r *Resolver) publish(states map[string]*nameState) {
	list := make([]*snapshot.Resolution, 0, len(states))
	for _, s := range states {
		if s.resolution != nil {
			list = append(list, s.resolution)
		}
	}
	slices.SortFunc(list, func(a, b *snapshot.Resolution) int { return strings.Compare(a.Name, b.Name) })
	before := r.published.Swap(&list)
	if slices.Equal(*before, list) {
		return
	}
	wakeup.Send(r.changed)
}

func mergeAddresses(v4, v6 []netip.Addr) []netip.Addr {
	all := slices.Concat(v4, v6)
	slices.SortFunc(all, netip.Addr.Compare)
	all = slices.Compact(all)
	return slices.Clip(all[:min(len(all), maxAddresses)])
}

func equalResolutions(a, b *snapshot.Resolution) bool {
	return a.Name == b.Name && a.Err == b.Err && slices.Equal(a.Addresses, b.Addresses)
}

// fqdn validates a name, and returns it with a trailing dot (RFC 1035 section 3.1). It accepts underscores, which DNS allows although
// Kubernetes does not.
func fqdn(name string) (string, error) {
	bare := strings.TrimSuffix(name, ".")
	if bare == "" {
		return "", errEmptyName
	}
	if _, ok := dns.IsDomainName(bare + "."); !ok || !hasValidLabels(bare) {
		return "", fmt.Errorf("%q is not a DNS name: write a name such as db.example.org", name)
	}
	return bare + ".", nil
}

func hasValidLabels(name string) bool {
	for label := range strings.SplitSeq(name, ".") {
		if label == "" || label[0] == '-' || label[len(label)-1] == '-' {
			return false
		}
		for _, c := range []byte(label) {
			isLetter := ('a' <= c && c <= 'z') || ('A' <= c && c <= 'Z')
			isDigit := '0' <= c && c <= '9'
			if !isLetter && !isDigit && c != '-' && c != '_' {
				return false
			}
		}
	}
	return true
}
