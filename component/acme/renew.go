package acme

import (
	"errors"
	"time"

	"headgate/component/acme/replica"
)

var errDisabled = errors.New("ACME is off; set acme.email in headgate.yaml, and restart the daemon")

// renewScope selects the names that renewAll orders.
type renewScope int

const (
	// pendingOrFailing leaves valid certificates alone, because replacing them uses up the CA's limits.
	pendingOrFailing renewScope = iota
	everyName
)

// renewCounts says what renewAll has done with the names.
type renewCounts struct {
	ordered int
	// limited names have to wait for the CA, for one of its limits, or for the share of their namespace.
	limited int
	valid   int
}

// renewAll has names ordered as soon as the CA's limits allow. It waits neither for the orders nor for the other hosts, which fetch the
// changed records.
func (m *Manager) renewAll(scope renewScope) (counts renewCounts) {
	for _, d := range m.List() {
		if d.State == Valid && scope != everyName {
			counts.valid++
			continue
		}
		now := m.ca.now()
		r := m.store.Get(d.Name)
		if waitsAfterFailure(r) {
			m.endPause(r)
		} else if d.State == Valid {
			m.renewValid(d.Name, now)
		}
		m.mu.Lock()
		isHeld := m.held[d.Name] != ""
		m.mu.Unlock()
		if isHeld || r.State.EarliestRetry.After(now) {
			counts.limited++
		} else {
			counts.ordered++
		}
	}
	return counts
}

func (m *Manager) renewValid(name string, now time.Time) {
	_, _ = m.store.Edit(name, func(r *replica.Record) error { // it fails only for a certificate that cannot be used
		markForRenewal(r, now)
		return nil
	})
}

// markForRenewal makes a name due at once, whatever the CA has advised or a failure has set.
func markForRenewal(r *replica.Record, now time.Time) {
	s := &r.State
	s.RenewAt = now
	s.Of = r.Issued.Number
	s.Forced = true
	s.RetryAt = time.Time{}
	s.Failure = ""
	s.FailureLink = ""
	s.Failures = 0
}
