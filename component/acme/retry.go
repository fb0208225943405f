package acme

import (
	"encoding/json"
	"fmt"
	"os"
	"sync"
	"syscall"
	"time"

	"headgate/component/acme/replica"
	"headgate/config"
	"headgate/gateway/filter"
)

// A name whose DNS or settings change all the time must not be retried without end: Let's Encrypt pauses a name after 1,152 failed
// validations in a row. These limits count from the first failure of a name, or from the daemon's start.
const (
	maxEarlyRetries = 10
	// maxGuesses applies if the new addresses are not this gateway's. They may lead here through NAT, or be a CDN's that rotate.
	maxGuesses = 3
)

// earlyRetries counts how often the pause of a name was ended early.
type earlyRetries struct{ all, guesses int }

// retryAfterChanges ends the pause of each name whose order has failed under other circumstances than the current ones.
func (s *scheduler) retryAfterChanges(waiting []*replica.Record, now time.Time) {
	counts := map[string]earlyRetries{}
	var settings settingsVersion
	for _, r := range waiting {
		count := s.retriedEarly[r.Name]
		counts[r.Name] = count
		if !waitsAfterFailure(r) || count.all >= maxEarlyRetries {
			continue
		}
		if settings.hash == "" {
			settings = s.currentSettings()
		}
		failedWith := r.State.FailedWith
		seen, isKnown := s.addresses.of(r.Name)
		// A host of release 0.3 drops FailedWith from the record, and then there are no addresses to compare with.
		canCompare := isKnown && failedWith.Settings != "" && seen.at.After(r.State.Started)
		var reason string
		switch {
		// A failure that is younger than this host's settings comes from a host with other ones. The two must not retry in turns.
		case failedWith.Settings != settings.hash && now.Sub(r.State.Started) > time.Since(settings.since):
			reason = "the settings have changed"
		case canCompare && seen.pointsHere && !failedWith.PointedHere:
			reason = "DNS now points at this gateway"
		case canCompare && seen.addresses != "" && seen.addresses != failedWith.Addresses && count.guesses < maxGuesses:
			reason = "the name has other addresses in DNS"
			count.guesses++
		default:
			continue
		}
		if at, ended := s.endPause(r); ended {
			count.all++
			counts[r.Name] = count
			s.cfg.Log.Info("a failed order is retried early", "name", r.Name, "reason", reason, "retryAt", at)
		}
	}
	s.retriedEarly = counts
}

// waitsAfterFailure reports whether a name is in a pause, or waits for its turn among the scheduled retries.
func waitsAfterFailure(r *replica.Record) bool { return r.State.Failures > 0 && r.State.Ordering == "" }

// endPause has a name ordered as soon as the CA's limits allow, unless its record has changed since it was seen. If that order fails,
// the pauses start at a minute again, because the CA's resolver may still have had the old addresses. The other hosts fetch the change.
func (m *Manager) endPause(seen *replica.Record) (retryAt time.Time, ended bool) {
	retryAt = later(m.ca.now(), seen.State.EarliestRetry)
	_, err := m.store.Edit(seen.Name, func(r *replica.Record) error {
		if r.Digest() != seen.Digest() {
			return errUnchanged
		}
		r.State.RetryAt = retryAt
		r.State.Failures = 0
		return nil
	})
	return retryAt, err == nil
}

// retryFailed ends the pauses of all names.
func (m *Manager) retryFailed() {
	for _, r := range m.store.All() {
		if waitsAfterFailure(r) {
			m.endPause(r)
		}
	}
}

// settingsVersion identifies the settings that can make an order fail, and says since when this host has known them.
type settingsVersion struct {
	hash  string
	since time.Time
}

// settingsWatch holds the last settingsVersion. The zero value is ready for use.
type settingsWatch struct {
	mu   sync.Mutex
	last settingsVersion
}

// currentSettings also covers the files that the settings name, because credentials and hooks are read at each use. It looks only at
// their metadata, so the hash reveals nothing about a secret, and a corrected owner or mode counts as a change.
func (m *Manager) currentSettings() settingsVersion {
	relevant := m.cfg.ACME
	relevant.Domains, relevant.Namespaces, relevant.Wildcards = nil, nil, nil // they only choose the names
	text, _ := json.Marshal([]any{relevant, m.cfg.Resolver, m.cfg.Listeners}) // no type in it can fail
	for _, named := range (config.Config{ACME: relevant}).Paths() {
		for _, path := range named.Paths {
			if info, err := os.Stat(path); err == nil && info.Mode().IsRegular() {
				owner := info.Sys().(*syscall.Stat_t)
				text = fmt.Appendln(text, path, info.Size(), info.ModTime().UnixNano(), info.Mode(), owner.Uid, owner.Gid)
			}
		}
	}
	hash := filter.Hash(text)
	m.settings.mu.Lock()
	defer m.settings.mu.Unlock()
	if m.settings.last.hash != hash {
		m.settings.last = settingsVersion{hash: hash, since: time.Now()}
	}
	return m.settings.last
}
