package acme

import (
	"context"
	"fmt"
	"net/netip"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/sync/errgroup"

	"headgate/component/acme/replica"
	"headgate/config"
	"headgate/gateway/filter"
)

const (
	lookupPeriod = 15 * time.Second
	maxLookups   = 32
)

// dnsAnswer describes the addresses to which a name resolves. The zero value means that the lookup has failed.
type dnsAnswer struct {
	// addressHash is a hash of the addresses, or "" if there are none.
	addressHash string
	// pointsHere is set if the name has addresses, and all of them belong to this gateway. A gateway behind NAT knows its public addresses
	// only if they are listed in the setting publish.addresses.
	pointsHere bool
	hint       string
}

func (m *Manager) lookUp(ctx context.Context, name string, gatewayAddresses []netip.Addr) (dnsAnswer, error) {
	found, err := m.resolve(ctx, name)
	if err != nil {
		return dnsAnswer{}, err
	}
	if len(found) == 0 {
		return dnsAnswer{hint: "the name has no address in DNS"}, nil
	}
	addressText := fmt.Append(nil, found)
	answer := dnsAnswer{addressHash: filter.Hash(addressText), pointsHere: true}
	isForeign := func(a netip.Addr) bool { return !slices.Contains(gatewayAddresses, a) }
	if i := slices.IndexFunc(found, isForeign); i >= 0 {
		answer.pointsHere = false
		answer.hint = fmt.Sprintf("the name resolves to %s, which is not an address of this gateway", found[i])
	}
	return answer, nil
}

// addressWatch caches the latest lookup of each name that waits for a certificate. The zero value is ready for use.
type addressWatch struct {
	busy atomic.Bool // set while a goroutine looks names up

	mu            sync.Mutex // guards the map below
	resultsByName map[string]lookupResult
}

type lookupResult struct {
	dnsAnswer
	at     time.Time // when the lookup began, by the clock of the certificate authority (CA), which the scheduler uses
	failed bool
}

func (w *addressWatch) latest(name string) (lookupResult, bool) {
	w.mu.Lock()
	defer w.mu.Unlock()
	result, isWatched := w.resultsByName[name]
	return result, isWatched && !result.failed
}

// keepOnly forgets the results of all names that are not listed. It returns the listed names whose result is missing or outdated.
func (w *addressWatch) keepOnly(names []string, now time.Time) (stale []string) {
	w.mu.Lock()
	defer w.mu.Unlock()
	kept := make(map[string]lookupResult, len(names))
	for _, name := range names {
		result, isWatched := w.resultsByName[name]
		if isWatched {
			kept[name] = result
		}
		if !isWatched || now.Sub(result.at).Abs() >= lookupPeriod { // Abs, because the clock may have jumped back
			stale = append(stale, name)
		}
	}
	w.resultsByName = kept
	return stale
}

func (w *addressWatch) storeResult(name string, result lookupResult) bool {
	w.mu.Lock()
	defer w.mu.Unlock()
	before := w.resultsByName[name]
	w.resultsByName[name] = result
	return before.dnsAnswer != result.dnsAnswer
}

// Names that use DNS-01 are skipped, because that challenge does not depend on their addresses.
func (s *scheduler) watchAddresses(ctx context.Context, waiting []*replica.Record) {
	if s.dnsWatch.busy.Load() {
		return
	}
	var names []string
	for _, r := range waiting {
		if s.challengeFor(r.Name) != config.DNS01 {
			names = append(names, r.Name)
		}
	}
	stale := s.dnsWatch.keepOnly(names, s.ca.now())
	if len(stale) == 0 {
		return
	}
	s.dnsWatch.busy.Store(true)
	s.background.Go(func() {
		defer s.dnsWatch.busy.Store(false)
		gatewayAddresses := s.cfg.Addresses()
		var lookups errgroup.Group
		lookups.SetLimit(maxLookups)
		for _, name := range stale {
			lookups.Go(func() error {
				began := s.ca.now()
				found, err := s.lookUp(ctx, name, gatewayAddresses)
				hasChanged := s.dnsWatch.storeResult(name, lookupResult{dnsAnswer: found, at: began, failed: err != nil})
				if hasChanged {
					s.wakeScheduler()
				}
				return nil
			})
		}
		_ = lookups.Wait() // none returns an error
	})
}
