package acme

import (
	"bytes"
	"context"
	"slices"
	"sync"

	"headgate/gateway/claim"
	"headgate/gateway/model"
	"headgate/gateway/problem"
	"headgate/gateway/snapshot"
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
			poke(m.overlay.changed)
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
			at, _ := slices.BinarySearchFunc(base.Secrets, o.issued[0].Key, compareSecret)
			next.Secrets = slices.Concat(base.Secrets[:at], o.issued, base.Secrets[at:])
		}
		o.base, o.merged = base, &next
	}
	return o.merged, true
}

func compareSecret(s *snapshot.Secret, key snapshot.Key) int { return s.Compare(key) }

// restored lets the loop go on.
func (o *overlay) restored() {
	o.mu.Lock()
	defer o.mu.Unlock()
	if o.restoring {
		o.restoring = false
		poke(o.changed)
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
		issued = append(issued, &snapshot.Secret{
			Meta: snapshot.Meta{Key: key}, Type: "kubernetes.io/tls", Data: snapshot.SecretData{"tls.crt": r.Issued.Chain, "tls.key": r.Issued.Key},
		})
	}
	if !slices.Equal(issued, o.issued) {
		o.issued, o.merged = issued, nil
		poke(o.changed)
	}
	if !slices.Equal(problems, o.problems) {
		o.problems = problems
		poke(o.changed)
	}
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
		p.Message = "there is no certificate for " + r.Name + ": " + why
		if r.Leaf() != nil {
			p.Reason = problem.CertificateNotRenewed
			p.Message = "the certificate for " + r.Name + " ends on " + stamp(r.Leaf().NotAfter) + " and is not renewed: " + why
		}
		found = append(found, p)
	}
	return found
}
