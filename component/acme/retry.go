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
	"headgate/internal/tick"
)

// After a failed certificate order, a host name waits with exponential backoff. This file ends that backoff early when a likely cause of
// the failure has changed: the name's DNS addresses, or the ACME settings.
//
// Early retries are limited, because Let's Encrypt blocks a name after 1,152 failed validations in a row. The limits count from the
// name's first failure, or from the daemon's start.
const (
	maxEarlyRetries = 10
	// maxSpeculativeRetries limits the retries after DNS has changed to addresses that are not this gateway's. Such addresses may reach the
	// gateway through NAT, but they may also belong to a CDN that changes them all the time.
	maxSpeculativeRetries = 3
)

type earlyRetries struct{ all, speculative int }

func (s *scheduler) retryIfCauseChanged(waiting []*replica.Record, now time.Time) {
	// Build a new map of counts in each call. A name that no longer waits drops out of it, and starts from zero at its next failure.
	counts := map[string]earlyRetries{}
	var settings settingsVersion
	for _, r := range waiting {
		count := s.retriedEarly[r.Name]
		counts[r.Name] = count
		if !waitsAfterFailure(r) || count.all >= maxEarlyRetries {
			continue
		}
		if settings.hash == "" { // compute this only when needed, because it reads file metadata
			settings = s.currentSettings()
		}
		failedWith := r.State.FailedWith
		hasFailureDetails := failedWith.SettingsHash != "" // a record that release 0.3 has stored lacks it
		lookup, isKnown := s.dnsWatch.latest(r.Name)
		hasLookupSinceFailure := isKnown && lookup.at.After(r.State.Started)
		canCompareDNS := hasFailureDetails && hasLookupSinceFailure
		addressesChanged := lookup.addressHash != "" && lookup.addressHash != failedWith.AddressesHash
		// Different settings justify a retry only if this host got its settings after the failed order. Otherwise the order came from another
		// host that has other settings, and the two hosts would keep retrying each other's failures.
		//
		// settings.since is on this host's clock, while now and Started are on the CA's. So compare ages instead of times.
		settingsAge := time.Since(settings.since)
		failedOrderAge := now.Sub(r.State.Started)
		settingsAreNewer := settingsAge < failedOrderAge
		var reason string
		switch {
		case failedWith.SettingsHash != settings.hash && settingsAreNewer:
			reason = "the settings have changed"
		case canCompareDNS && lookup.pointsHere && !failedWith.PointedHere:
			reason = "DNS now points at this gateway"
		case canCompareDNS && addressesChanged && count.speculative < maxSpeculativeRetries:
			reason = "the DNS addresses of the hostname have changed"
			count.speculative++
		default:
			continue
		}
		retryAt, ended := s.endBackoff(r)
		if ended {
			count.all++
			counts[r.Name] = count
			s.cfg.Log.Info("a failed order is retried early", "name", r.Name, "reason", reason, "retryAt", retryAt)
		}
	}
	s.retriedEarly = counts
}

func waitsAfterFailure(r *replica.Record) bool {
	return r.State.Failures > 0 && r.State.LockHolder == ""
}

// endBackoff does nothing if the record has changed since the caller read it. The other hosts fetch the changed record later.
func (m *Manager) endBackoff(seen *replica.Record) (retryAt time.Time, ended bool) {
	retryAt = tick.Later(m.ca.now(), seen.State.EarliestRetry)
	_, err := m.store.Edit(seen.Name, func(r *replica.Record) error {
		if r.Digest() != seen.Digest() {
			return errSkipEdit
		}
		r.State.RetryAt = retryAt
		// The retry may fail only because the CA's resolver has cached the old addresses. Resetting the count makes the next backoff the shortest
		// one, a minute.
		r.State.Failures = 0
		return nil
	})
	return retryAt, err == nil
}

func (m *Manager) retryFailed() {
	for _, r := range m.store.All() {
		if waitsAfterFailure(r) {
			m.endBackoff(r)
		}
	}
}

type settingsVersion struct {
	hash  string
	since time.Time
}

type settingsWatch struct {
	mu   sync.Mutex
	last settingsVersion
}

// The hash of the settings also covers the files that they name, such as credentials and hooks, because those files are read again at each
// use. Only the files' metadata is hashed. So the hash reveals nothing about a secret, and a corrected owner or mode counts as a change.
func (m *Manager) currentSettings() settingsVersion {
	relevant := m.cfg.ACME
	relevant.Domains, relevant.Namespaces, relevant.Wildcards = nil, nil, nil // these select names, and cannot make an order fail
	text, _ := json.Marshal([]any{relevant, m.cfg.Resolver, m.cfg.Listeners}) // cannot fail for these types
	for _, setting := range (config.Config{ACME: relevant}).Paths() {
		for _, path := range setting.Paths {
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
