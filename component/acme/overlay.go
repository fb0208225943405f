package acme

import (
	"bytes"
	"slices"
	"sync"

	"headgate/component/acme/replica"
	"headgate/gateway/claim"
	"headgate/gateway/model"
	"headgate/gateway/problem"
	"headgate/gateway/snapshot"
	"headgate/internal/sorted"
	"headgate/sync/source/layers"
)

type overlay struct {
	*layers.Notifier

	mu            sync.Mutex         // guards the fields below
	issuedSecrets []*snapshot.Secret // the synthetic Secrets, sorted
	problems      []problem.Problem
	// restoring is set from the daemon's start until the stored certificates are loaded: from disk, or else from other hosts or the cluster.
	// Over reports an incomplete result during that time, so the loop waits. Otherwise it would remove certificates that the proxy is still
	// serving.
	restoring bool
	// merged is the list of Secrets that Over has last returned, and baseSecrets is the list from which it was made. Most snapshots change
	// only endpoints, so merged can usually be reused. It is set to nil when issuedSecrets changes.
	baseSecrets, merged []*snapshot.Secret
}

func (o *overlay) Over(base *snapshot.Snapshot) (*snapshot.Snapshot, bool) {
	o.mu.Lock()
	defer o.mu.Unlock()
	if len(o.issuedSecrets) == 0 {
		return base, !o.restoring
	}
	if o.merged == nil || !sorted.EqualSlices(base.Secrets, o.baseSecrets) {
		o.baseSecrets = base.Secrets
		o.merged = withSecrets(base, o.issuedSecrets).Secrets
	}
	next := *base
	next.Secrets = o.merged
	return &next, !o.restoring
}

// WithStoredCertificates adds the certificates stored in dir to s, for commands that run outside the daemon. With an error, it returns s.
func WithStoredCertificates(dir string, s *snapshot.Snapshot) (*snapshot.Snapshot, error) {
	records, err := replica.Read(dir)
	return withSecrets(s, secretsOf(records)), err
}

func secretsOf(records []*replica.Record) []*snapshot.Secret {
	var issued []*snapshot.Secret
	for _, r := range records {
		if r.Leaf() != nil {
			issued = append(issued, secretOf(r))
		}
	}
	return issued
}

// s.Secrets and issued are sorted by namespace and name. The issued Secrets have a pseudo-namespace of their own, so they can be inserted
// as one block.
func withSecrets(s *snapshot.Snapshot, issued []*snapshot.Secret) *snapshot.Snapshot {
	if len(issued) == 0 {
		return s
	}
	at, _ := slices.BinarySearchFunc(s.Secrets, issued[0].Key, compareSecret)
	next := *s
	next.Secrets = slices.Concat(s.Secrets[:at], issued, s.Secrets[at:])
	return &next
}

func secretOf(r *replica.Record) *snapshot.Secret {
	secret := &snapshot.Secret{
		Key:  claim.IssuedKey(model.HostName(r.Name)),
		Type: "kubernetes.io/tls", Data: snapshot.SecretData{"tls.crt": r.Issued.Chain, "tls.key": r.Issued.Key},
	}
	// Mark a certificate from a test CA, because clients do not trust it.
	if isStagingCA(r.Issued.CA) {
		secret.Data[claim.StagingMark] = []byte(r.Issued.CA)
	}
	return secret
}

func compareSecret(s *snapshot.Secret, key snapshot.Key) int { return s.Compare(key) }

func (o *overlay) markRestored() {
	o.mu.Lock()
	defer o.mu.Unlock()
	if o.restoring {
		o.restoring = false
		o.Notify()
	}
}

func (o *overlay) isRestoring() bool {
	o.mu.Lock()
	defer o.mu.Unlock()
	return o.restoring
}

func (m *Manager) Problems() []problem.Problem {
	m.overlay.mu.Lock()
	defer m.overlay.mu.Unlock()
	return m.overlay.problems
}

// publish reuses the Secret of an unchanged certificate, because changes are detected by comparing pointers.
func (m *Manager) publish() {
	o := &m.overlay
	problems := m.findProblems()
	records := m.store.All()
	o.mu.Lock()
	defer o.mu.Unlock()
	var issued []*snapshot.Secret
	for _, r := range records {
		if r.Leaf() == nil {
			continue
		}
		key := claim.IssuedKey(model.HostName(r.Name))
		at, found := slices.BinarySearchFunc(o.issuedSecrets, key, compareSecret)
		if found && bytes.Equal(o.issuedSecrets[at].Data["tls.crt"], r.Issued.Chain) {
			issued = append(issued, o.issuedSecrets[at])
			continue
		}
		issued = append(issued, secretOf(r))
	}
	if !slices.Equal(issued, o.issuedSecrets) {
		o.issuedSecrets = issued
		o.merged = nil
		o.Notify()
	}
	if !slices.Equal(problems, o.problems) {
		o.problems = problems
		o.Notify()
	}
}

func (m *Manager) findProblems() (found []problem.Problem) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if !m.hasBuildResult {
		return nil // the Kubernetes objects have not been read yet
	}
	for _, wantedCert := range m.wanted {
		r := m.store.Get(string(wantedCert.Name))
		why := m.blockingReason(r)
		if why == "" {
			continue
		}
		p := problem.Problem{Object: wantedCert.Object, Field: wantedCert.Field, Warning: true, Reason: problem.CertificateNotIssued}
		p.Message = "there is no certificate for " + r.Name + ": " + why
		if r.Leaf() != nil {
			p.Reason = problem.CertificateNotRenewed
			p.Message = "the certificate for " + r.Name + " expires on " + formatTime(r.Leaf().NotAfter) + " and is not renewed: " + why
		}
		found = append(found, p)
	}
	return found
}
