package reconcile

import (
	"slices"
	"time"

	"headgate/gateway/compose"
	"headgate/gateway/snapshot"
	"headgate/internal/sorted"
)

// fetchWait tracks the loop's wait for Secrets or ConfigMaps that the source fetches only once an object references them.
type asking struct {
	since time.Time      // when the current wait began; zero if the loop is not waiting
	given []snapshot.Key // sorted keys that were looked up or have timed out, and so cause no further wait
	// complete is set if the source had looked up all wanted objects when it was last asked.
	complete bool
}

// wantedSecrets holds the inputs that decide which Secrets the source fetches: the referenced Secrets, and the Secrets that it has
// already.
type wantedSecrets struct {
	forPeers, forCertificates []snapshot.Key
	present                   []*snapshot.Secret
}

func (w wantedSecrets) same(other wantedSecrets) bool {
	return sorted.EqualSlices(w.forPeers, other.forPeers) && sorted.EqualSlices(w.forCertificates, other.forCertificates) &&
		sorted.SameSlice(w.present, other.present)
}

// mustWaitForFetches requests the Secrets and ConfigMaps that a build references. It reports whether applying the build must be
// postponed, because a newly referenced object has not been looked up yet.
func (l *Loop) waitForNamed(r *compose.Result, s *snapshot.Snapshot) bool {
	secrets := false
	wanted := wantedSecrets{r.PeerSecrets, r.CertificateSecrets, s.Secrets}
	if !l.asking.secrets.complete || !wanted.same(l.wantedSecrets) {
		l.wantedSecrets = wanted
		// The source fetches only a limited number of Secrets. List the certificates last, so that certificates that are not issued yet
		// cannot crowd out passwords.
		secrets = l.waitFor(l.cfg.Secrets, &l.asking.secrets, slices.Concat(r.PeerSecrets, r.CertificateSecrets))
	}
	return l.waitFor(l.cfg.ConfigMaps, &l.asking.configMaps, r.ConfigMaps) || secrets
}

// mustWaitFor requests the wanted objects. If the loop has to wait for them, it schedules a retry and returns true.
// The wait ends after secretTimeout at the latest.
func (l *Loop) waitFor(source Named, a *asking, wanted []snapshot.Key) bool {
	a.complete = source == nil || source.Want(wanted)
	if source == nil {
		return false
	}
	wanted = slices.SortedFunc(slices.Values(wanted), snapshot.Key.Compare)
	isGiven := func(key snapshot.Key) bool {
		_, given := slices.BinarySearchFunc(a.given, key, snapshot.Key.Compare)
		return given
	}
	if a.complete || !slices.ContainsFunc(wanted, func(key snapshot.Key) bool { return !isGiven(key) }) {
		waited := !a.since.IsZero()
		a.since = time.Time{}
		if a.complete {
			a.given = wanted
		}
		if waited {
			l.retry.soon(time.Now(), 0) // build again at once, because the current snapshot may predate the fetch
		}
		return waited
	}
	now := time.Now()
	if a.since.IsZero() {
		a.since = now
	}
	left := secretTimeout - now.Sub(a.since)
	if left <= 0 {
		*a = asking{given: wanted}
		return false
	}
	l.retry.soon(now, left)
	return true
}
