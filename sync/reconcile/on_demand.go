package reconcile

import (
	"slices"
	"time"

	"headgate/gateway/compose"
	"headgate/gateway/snapshot"
	"headgate/internal/sorted"
)

// fetchWait tracks the loop's wait for Secrets or ConfigMaps that the source fetches only once an object references them.
// The source is the component that watches the cluster. For example, a new Ingress names a Secret with passwords. Applying it at once
// would treat that Secret as missing, so the reconcile loop first waits briefly for the source to fetch it.
type fetchWait struct {
	since    time.Time      // when the current wait began; zero if the loop is not waiting
	finished []snapshot.Key // sorted keys that were looked up or have timed out, and so cause no further wait
	// complete is set if the source had looked up all wanted objects when it was last asked.
	complete bool
}

// wantedSecrets holds the inputs that decide which Secrets the source fetches: the Secrets that a build references, and the Secrets that
// the source already has.
type wantedSecrets struct {
	forBackends, forCertificates []snapshot.Key
	present                      []*snapshot.Secret
}

// same reports whether the inputs are unchanged. Every change of a Secret replaces the slice present, so it is enough for SameSlice to
// compare the slices' addresses.
func (w wantedSecrets) same(other wantedSecrets) bool {
	return sorted.EqualSlices(w.forBackends, other.forBackends) && sorted.EqualSlices(w.forCertificates, other.forCertificates) &&
		sorted.SameSlice(w.present, other.present)
}

// mustWaitForFetches requests the Secrets and ConfigMaps that a build references. It reports whether applying the build must be
// postponed, because a newly referenced object has not been looked up yet.
func (l *Loop) mustWaitForFetches(result *compose.Result, objects *snapshot.Snapshot) bool {
	waitForSecrets := false
	wanted := wantedSecrets{forBackends: result.BackendSecrets, forCertificates: result.CertificateSecrets, present: objects.Secrets}
	// Skip the request if the last one was complete and its inputs are unchanged, which is the usual case.
	if !l.fetches.secrets.complete || !wanted.same(l.wantedSecrets) {
		l.wantedSecrets = wanted
		// The source fetches only a limited number of Secrets. List the certificates last, so that certificates that are not issued yet
		// cannot crowd out passwords.
		waitForSecrets = l.mustWaitFor(l.cfg.Secrets, &l.fetches.secrets, slices.Concat(result.BackendSecrets, result.CertificateSecrets))
	}
	waitForConfigMaps := l.mustWaitFor(l.cfg.ConfigMaps, &l.fetches.configMaps, result.ConfigMaps)
	return waitForSecrets || waitForConfigMaps
}

// mustWaitFor requests the wanted objects from source, and updates the state of the wait in fetch. If the loop has to wait for the objects,
// it schedules a retry and returns true. The wait ends after fetchTimeout at the latest.
func (l *Loop) mustWaitFor(source OnDemandFetcher, fetch *fetchWait, wanted []snapshot.Key) bool {
	if source == nil {
		fetch.complete = true // without a source, snapshots already contain all objects
		return false
	}
	fetch.complete = source.Want(wanted)
	wanted = slices.SortedFunc(slices.Values(wanted), snapshot.Key.Compare)
	isPending := func(key snapshot.Key) bool {
		_, finished := slices.BinarySearchFunc(fetch.finished, key, snapshot.Key.Compare)
		return !finished
	}
	// No wait is needed if all objects were looked up, or if each of them has already been waited for.
	if fetch.complete || !slices.ContainsFunc(wanted, isPending) {
		waited := !fetch.since.IsZero()
		fetch.since = time.Time{}
		if fetch.complete {
			fetch.finished = wanted
		}
		// If a wait has just ended, the current build may come from a snapshot that predates the fetch. So return true one last time, which
		// discards that build, and schedule another build at once.
		if waited {
			l.retry.scheduleAfter(time.Now(), 0)
		}
		return waited
	}
	now := time.Now()
	if fetch.since.IsZero() {
		fetch.since = now
	}
	remaining := fetchTimeout - now.Sub(fetch.since)
	if remaining <= 0 { // Give up, and do not wait for these objects again.
		*fetch = fetchWait{finished: wanted}
		return false
	}
	l.retry.scheduleAfter(now, remaining)
	return true
}
