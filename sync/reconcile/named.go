package reconcile

import (
	"slices"
	"time"

	"headgate/gateway/compose"
	"headgate/gateway/snapshot"
	"headgate/internal/sorted"
)

// asking tracks the wait for objects that are read on demand.
type asking struct {
	since time.Time
	given []snapshot.Key // no longer waited for; sorted
	// complete is set if the source had looked up all wanted objects when it was last asked.
	complete bool
}

// wantedSecrets is what decides which Secrets the source reads on demand.
type wantedSecrets struct {
	forPeers, forCertificates []snapshot.Key
	present                   []*snapshot.Secret
}

func (w wantedSecrets) same(other wantedSecrets) bool {
	return sorted.EqualSlices(w.forPeers, other.forPeers) && sorted.EqualSlices(w.forCertificates, other.forCertificates) &&
		sorted.SameSlice(w.present, other.present)
}

// waitForNamed holds a pass back for Secrets and ConfigMaps that are named for the first time.
func (l *Loop) waitForNamed(r *compose.Result, s *snapshot.Snapshot) bool {
	secrets := false
	wanted := wantedSecrets{r.PeerSecrets, r.CertificateSecrets, s.Secrets}
	if !l.asking.secrets.complete || !wanted.same(l.wantedSecrets) {
		l.wantedSecrets = wanted
		// Certificates come last: where too many Secrets are named, those that are not issued yet must not crowd out passwords.
		secrets = l.waitFor(l.cfg.Secrets, &l.asking.secrets, slices.Concat(r.PeerSecrets, r.CertificateSecrets))
	}
	return l.waitFor(l.cfg.ConfigMaps, &l.asking.configMaps, r.ConfigMaps) || secrets
}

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
			a.given = wanted // each has been looked up once
		}
		if waited {
			l.retry.soon(time.Now(), 0) // this pass's snapshot may not have them yet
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
