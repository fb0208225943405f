package acme

import (
	"cmp"
	"context"
	"crypto"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/mholt/acmez/v3/acme"

	"headgate/component/acme/replica"
	"headgate/gateway/claim"
	"headgate/gateway/pki"
)

// Managed is a name whose certificate ACME provides.
type Managed struct {
	Name string `json:"name"`
	// State is valid, pending or failing. A certificate that is due for renewal is pending, and one that cannot be ordered or renewed
	// is failing.
	State string `json:"state"`
	// Object is one that serves the name. It is empty until the source has been read.
	Object string `json:"object"`
	// Issuer and NotAfter are left out until there is a certificate.
	Issuer   string    `json:"issuer,omitempty"`
	NotAfter time.Time `json:"notAfter,omitzero"`
	// NextOrder is when it is renewed, or tried again.
	NextOrder time.Time `json:"nextOrder,omitzero"`
	Error     string    `json:"error,omitempty"`
	// Imported is set until ACME has replaced a certificate from headgate certificates import.
	Imported bool `json:"imported,omitempty"`
	// Note says what the administrator should know about a name that is not failing.
	Note string `json:"note,omitempty"`
}

// The states of a name.
const (
	Valid   = "valid"
	Pending = "pending"
	Failing = "failing"
)

func stamp(t time.Time) string { return t.UTC().Format(time.RFC3339) }

// obstacle says why a name does not get its certificate. m.mu is held.
func (m *Manager) obstacle(r *replica.Record) string {
	if m.outlastsStaging(r) && m.ca.now().After(renewal(r)) {
		return stagingNote
	}
	if r.State.FailedAt != m.cfg.Directory() {
		return m.held[r.Name]
	}
	return cmp.Or(m.held[r.Name], r.State.Failure)
}

// List is sorted by name. A nil Manager has none.
func (m *Manager) List() (list []Managed) {
	if m == nil {
		return nil
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	for _, order := range m.wanted {
		if len(list) == 0 || list[len(list)-1].Name != string(order.Name) {
			list = append(list, m.describe(order))
		}
	}
	return list
}

func (m *Manager) describe(order claim.Order) Managed {
	r := m.store.Get(string(order.Name))
	d := Managed{Name: r.Name, State: Pending, Error: m.obstacle(r)}
	if m.built {
		d.Object = order.Object.String()
	}
	if d.Error == r.State.Failure {
		d.Error = withLink(r.State)
	}
	if leaf := r.Leaf(); leaf != nil {
		d.Issuer, d.NotAfter, d.NextOrder = leaf.Issuer.String(), leaf.NotAfter, renewal(r)
		d.Imported = r.Issued.CA == replica.Imported
		if m.outlastsStaging(r) {
			d.NextOrder = r.State.RetryAt
			d.Note = stagingNote
		} else if m.comesFromOtherCA(r) {
			d.NextOrder = leaf.NotBefore
		}
		if m.ca.now().Before(d.NextOrder) {
			d.State = Valid
		}
	}
	if d.Error != "" {
		d.State, d.NextOrder = Failing, r.State.RetryAt
	}
	return d
}

// Faults says what is wrong with this host's part in ACME.
func (m *Manager) Faults() []string {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.faults
}

// ErrUnknown is about a name that ACME does not manage.
var ErrUnknown = errors.New("ACME manages no certificate of that name; write one that headgate certificates lists")

// Renew has a name ordered now, also one that waits after a failure. It does not wait for the order.
func (m *Manager) Renew(ctx context.Context, name string) error {
	if !slices.ContainsFunc(m.List(), func(d Managed) bool { return d.Name == name }) {
		return ErrUnknown
	}
	return m.force(ctx, name)
}

func (m *Manager) force(ctx context.Context, name string) error {
	r, err := m.edit(ctx, name, func(r *replica.Record) error {
		markForRenewal(r, m.ca.now())
		return nil
	})
	if r == nil {
		return err
	}
	return nil // the other hosts fetch what they miss
}

// Reasons are those for a revocation (RFC 5280 section 5.3.1).
func Reasons() map[string]int {
	return map[string]int{
		"unspecified": acme.ReasonUnspecified, "keyCompromise": acme.ReasonKeyCompromise, "superseded": acme.ReasonSuperseded,
		"cessationOfOperation": acme.ReasonCessationOfOperation,
	}
}

// Revoke revokes the certificate of a name, also one that no object asks for any more. If one does, it gets a new certificate with a new key.
func (m *Manager) Revoke(ctx context.Context, name string, reason int) error {
	if m == nil || m.store.Get(name).Leaf() == nil {
		return ErrUnknown
	}
	r := m.store.Get(name)
	if r.Issued.CA == replica.Imported {
		return errors.New("the certificate was imported; replace it with headgate certificates renew, " +
			"and revoke it with the program that has ordered it")
	}
	if r.Issued.CA != m.cfg.Directory() {
		return fmt.Errorf("the certificate is from %s; set acme.ca to that first", r.Issued.CA)
	}
	if !m.ca.rootsLoaded.Load() {
		return errNoRoots
	}
	if err := m.revokeAtCA(ctx, r, reason); err != nil {
		return err
	}
	return m.force(ctx, name)
}

// revokeAtCA signs the request with the account's key, unless the certificate's key is compromised. A signature with that key proves the
// compromise and needs no account. Let's Encrypt records keyCompromise for every request that is signed so, whatever its reason.
func (m *Manager) revokeAtCA(ctx context.Context, r *replica.Record, reason int) error {
	var account acme.Account
	var signer crypto.Signer
	var err error
	if reason == acme.ReasonKeyCompromise {
		if signer, err = pki.PrivateKey(r.Issued.Key); err != nil {
			return fmt.Errorf("the stored key %w", err)
		}
	} else {
		account, err = m.account(ctx)
		signer = account.PrivateKey
	}
	if err == nil {
		err = m.ca.RevokeCertificate(ctx, account, r.Leaf(), signer, reason)
	}
	failed := failure{err: err}
	if err == nil || failed.kind() == acme.ProblemTypeAlreadyRevoked {
		return nil
	}
	if reason == acme.ReasonKeyCompromise {
		return errors.New(failed.String())
	}
	if failed.err = m.recheckAccount(ctx, failed); failed.kind() == acme.ProblemTypeUnauthorized {
		return fmt.Errorf("%s; a certificate of a closed or earlier account can be revoked only with the reason keyCompromise", failed)
	}
	return errors.New(failed.String())
}
