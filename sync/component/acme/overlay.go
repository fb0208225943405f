package acme

import (
	"bytes"
	"context"
	"slices"
	"strings"
	"sync"

	"headgate/gateway/claim"
	"headgate/gateway/model"
	"headgate/gateway/problem"
	"headgate/gateway/snapshot"
	"headgate/internal/wakeup"
	"headgate/sync/component/acme/replica"
)

// overlay is what the loop gets of the records.
type overlay struct {
	changed chan struct{} // capacity 1: a signal, not a queue

	mu       sync.Mutex         // guards the rest
	issued   []*snapshot.Secret // sorted
	problems []problem.Problem
	// restoring holds the loop back while a host without records fetches them: its proxy may still have their certificates.
	restoring bool
	// merged is base with issued; nil when that has changed.
	base, merged *snapshot.Snapshot
}

// Changed implements the loop's Source.
func (m *Manager) Changed() <-chan struct{} { return m.overlay.changed }

func (m *Manager) forwardChanges(ctx context.Context) {
	for {
		select {
		case <-ctx.Done():
			return
		case <-m.cfg.Source.Changed():
			wakeup.Send(m.overlay.changed)
		}
	}
}

// Snapshot implements the loop's Source.
func (m *Manager) Snapshot() (*snapshot.Snapshot, bool) {
	base, complete := m.cfg.Source.Snapshot()
	o := &m.overlay
	o.mu.Lock()
	defer o.mu.Unlock()
	if complete = complete && !o.restoring; !complete || len(o.issued) == 0 {
		return base, complete
	}
	if o.merged == nil || base != o.base {
		next := *base
		if o.merged != nil && slices.Equal(base.Secrets, o.base.Secrets) {
			next.Secrets = o.merged.Secrets
		} else {
			next.Secrets = over(base, o.issued).Secrets
		}
		o.base, o.merged = base, &next
	}
	return o.merged, true
}

// Over adds the certificates to objects that are built beside the loop. A nil Manager has none.
func (m *Manager) Over(s *snapshot.Snapshot) *snapshot.Snapshot {
	if m == nil {
		return s
	}
	m.overlay.mu.Lock()
	defer m.overlay.mu.Unlock()
	return over(s, m.overlay.issued)
}

// ReadOver is Over for another process than the daemon, which reads its folder. With an error, it returns s.
func ReadOver(dir string, s *snapshot.Snapshot) (*snapshot.Snapshot, error) {
	records, err := replica.Read(dir)
	var issued []*snapshot.Secret
	for _, r := range records {
		if r.Leaf() != nil {
			issued = append(issued, secretOf(r))
		}
	}
	return over(s, issued), err
}

func over(s *snapshot.Snapshot, issued []*snapshot.Secret) *snapshot.Snapshot {
	if len(issued) == 0 {
		return s
	}
	at, _ := slices.BinarySearchFunc(s.Secrets, issued[0].Key, compareSecret)
	next := *s
	next.Secrets = slices.Concat(s.Secrets[:at], issued, s.Secrets[at:])
	return &next
}

func secretOf(r *replica.Record) *snapshot.Secret {
	return &snapshot.Secret{
		Meta: snapshot.Meta{Key: claim.IssuedKey(model.HostName(r.Name))},
		Type: "kubernetes.io/tls", Data: snapshot.SecretData{"tls.crt": r.Issued.Chain, "tls.key": r.Issued.Key},
	}
}

func compareSecret(s *snapshot.Secret, key snapshot.Key) int { return s.Compare(key) }

// restored lets the loop go on.
func (o *overlay) restored() {
	o.mu.Lock()
	defer o.mu.Unlock()
	if o.restoring {
		o.restoring = false
		wakeup.Send(o.changed)
	}
}

// Problems belong to the objects whose certificates are missing or not renewed.
func (m *Manager) Problems() []problem.Problem {
	m.overlay.mu.Lock()
	defer m.overlay.mu.Unlock()
	return m.overlay.problems
}

// publish tells the loop of new certificates and problems. A Secret keeps its pointer while it stays the same.
func (m *Manager) publish() {
	o, problems, records := &m.overlay, m.findProblems(), m.store.All()
	o.mu.Lock()
	defer o.mu.Unlock()
	var issued []*snapshot.Secret
	for _, r := range records {
		if r.Leaf() == nil {
			continue
		}
		key := claim.IssuedKey(model.HostName(r.Name))
		if at, found := slices.BinarySearchFunc(o.issued, key, compareSecret); found && bytes.Equal(o.issued[at].Data["tls.crt"], r.Issued.Chain) {
			issued = append(issued, o.issued[at])
			continue
		}
		issued = append(issued, secretOf(r))
	}
	if !slices.Equal(issued, o.issued) {
		o.issued, o.merged = issued, nil
		wakeup.Send(o.changed)
	}
	if !slices.Equal(problems, o.problems) {
		o.problems = problems
		wakeup.Send(o.changed)
	}
}

const notIssued = "there is no certificate for "

// IsOfAnOrder reports whether a problem is one of Manager.Problems, which no build finds.
func IsOfAnOrder(reason problem.Reason, message string) bool {
	return reason == problem.CertificateNotRenewed || reason == problem.CertificateNotIssued && strings.HasPrefix(message, notIssued)
}

func (m *Manager) findProblems() (found []problem.Problem) {
	m.mu.Lock()
	defer m.mu.Unlock()
	for _, order := range m.wanted {
		r := m.store.Get(string(order.Name))
		why := m.obstacle(r)
		if why == "" {
			continue
		}
		p := problem.Problem{Object: order.Object, Field: order.Field, Warning: true, Reason: problem.CertificateNotIssued}
		p.Message = notIssued + r.Name + ": " + why
		if r.Leaf() != nil {
			p.Reason = problem.CertificateNotRenewed
			p.Message = "the certificate for " + r.Name + " ends on " + stamp(r.Leaf().NotAfter) + " and is not renewed: " + why
		}
		found = append(found, p)
	}
	return found
}
