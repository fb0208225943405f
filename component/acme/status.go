package acme

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/mholt/acmez/v3/acme"

	"headgate/component/acme/replica"
	"headgate/gateway/claim"
	"headgate/gateway/pki"
)

// Managed is the status of a host name whose certificate ACME provides.
type Managed struct {
	Name string `json:"name"`
	// State is valid, pending or failing. A certificate that is due for renewal is pending, and one that cannot be ordered or renewed
	// is failing.
	State string `json:"state"`
	// Object is one of the Kubernetes objects that use the name. It is empty until the daemon has read the objects.
	Object string `json:"object"`
	// Issuer and NotAfter are left out until there is a certificate.
	Issuer    string    `json:"issuer,omitempty"`
	NotAfter  time.Time `json:"notAfter,omitzero"`
	NextOrder time.Time `json:"nextOrder,omitzero"`
	Error     string    `json:"error,omitempty"`
	Imported  bool      `json:"imported,omitempty"`
	Note      string    `json:"note,omitempty"`
}

// The states of a name.
const (
	Valid   = "valid"
	Pending = "pending"
	Failing = "failing"
)

func formatTime(t time.Time) string { return t.UTC().Format(time.RFC3339) }

// The caller holds m.mu.
func (m *Manager) blockingReason(r *replica.Record) string {
	// The staging CA cannot renew the trusted certificate. That becomes an error once the renewal is due.
	if m.keptDespiteStaging(r) && m.ca.now().After(renewalTime(r)) {
		return stagingNote
	}
	whyPostponed := m.postponeReasons[r.Name]
	failedAtConfiguredCA := r.State.FailedCA == m.cfg.Directory()
	if !failedAtConfiguredCA {
		return whyPostponed
	}
	return cmp.Or(whyPostponed, r.State.Failure)
}

// List is sorted by name. A nil Manager means that ACME is off.
func (m *Manager) List() (list []Managed) {
	if m == nil {
		return nil
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	for _, wantedCert := range m.wanted {
		if len(list) == 0 || list[len(list)-1].Name != string(wantedCert.Name) { // several objects may want the same name
			list = append(list, m.describe(wantedCert))
		}
	}
	return list
}

func (m *Manager) describe(wantedCert claim.Order) Managed {
	r := m.store.Get(string(wantedCert.Name))
	status := Managed{Name: r.Name, State: Pending, Error: m.blockingReason(r)}
	if m.hasBuildResult {
		status.Object = wantedCert.Object.String()
	}
	// If the error is that of a failed order, append any link that the CA has sent with it, for example for unpausing the account. Such a link
	// is confidential, but only administrators see this status.
	errorIsLastFailure := status.Error == r.State.Failure
	if errorIsLastFailure {
		status.Error = failureWithLink(r.State)
	}
	if leaf := r.Leaf(); leaf != nil {
		status.Issuer = leaf.Issuer.String()
		status.NotAfter = leaf.NotAfter
		status.NextOrder = renewalTime(r)
		status.Imported = r.Issued.CA == replica.Imported
		if m.keptDespiteStaging(r) {
			status.NextOrder = r.State.RetryAt // in this state, RetryAt is the expiry of the trusted certificate
			status.Note = stagingNote
		} else if m.needsCASwitch(r) {
			status.NextOrder = leaf.NotBefore // any time in the past will do
		}
		if m.ca.now().Before(status.NextOrder) {
			status.State = Valid
		}
	}
	if status.Error != "" {
		status.State = Failing
		status.NextOrder = r.State.RetryAt
	}
	return status
}

func (m *Manager) Faults() []string {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.faults
}

// ErrUnknown means that ACME does not manage the given name.
var ErrUnknown = errors.New("ACME manages no certificate of that name; write one that headgate certificates lists")

// Renew schedules an order for the name at once, even during the backoff after a failure. It does not wait for the order.
func (m *Manager) Renew(ctx context.Context, name string) error {
	if !slices.ContainsFunc(m.List(), func(status Managed) bool { return status.Name == name }) {
		return ErrUnknown
	}
	return m.forceRenewal(ctx, name)
}

func (m *Manager) forceRenewal(ctx context.Context, name string) error {
	r, err := m.editRecord(ctx, name, func(r *replica.Record) error {
		markForRenewal(r, m.ca.now())
		return nil
	})
	if r == nil {
		return err
	}
	return nil // err can only mean that another host has missed the change, and that host fetches it later
}

// RevocationReasons maps the names of the supported reasons to their codes (RFC 5280 section 5.3.1).
func RevocationReasons() map[string]int {
	return map[string]int{
		"unspecified": acme.ReasonUnspecified, "keyCompromise": acme.ReasonKeyCompromise, "superseded": acme.ReasonSuperseded,
		"cessationOfOperation": acme.ReasonCessationOfOperation,
	}
}

// Revoke revokes the certificate of a name, even if the name is no longer in use. A name that is still in use then gets a new
// certificate with a new key.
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
		return fmt.Errorf("the certificate is from %s; set acme.ca to that CA first", r.Issued.CA)
	}
	if !m.ca.rootsLoaded.Load() {
		return errNoRoots
	}
	if err := m.revokeAtCA(ctx, r, reason); err != nil {
		return err
	}
	return m.forceRenewal(ctx, name)
}

// For keyCompromise, the certificate's own key signs the request, which proves the compromise and needs no account. Other reasons need the
// account's key, or Let's Encrypt would record keyCompromise anyway.
func (m *Manager) revokeAtCA(ctx context.Context, r *replica.Record, reason int) error {
	if reason == acme.ReasonKeyCompromise {
		return m.revokeWithCertificateKey(ctx, r)
	}
	return m.revokeWithAccountKey(ctx, r, reason)
}

func isRevoked(err error) bool {
	return err == nil || failure{err: err}.kind() == acme.ProblemTypeAlreadyRevoked
}

func (m *Manager) revokeWithCertificateKey(ctx context.Context, r *replica.Record) error {
	key, err := pki.ParsePrivateKey(r.Issued.Key)
	if err != nil {
		return fmt.Errorf("the stored key %w", err)
	}
	var noAccount acme.Account
	err = m.ca.RevokeCertificate(ctx, noAccount, r.Leaf(), key, acme.ReasonKeyCompromise)
	if isRevoked(err) {
		return nil
	}
	failed := failure{err: err}
	return errors.New(failed.String())
}

func (m *Manager) revokeWithAccountKey(ctx context.Context, r *replica.Record, reason int) error {
	account, err := m.account(ctx)
	if err == nil {
		err = m.ca.RevokeCertificate(ctx, account, r.Leaf(), account.PrivateKey, reason)
	}
	if isRevoked(err) {
		return nil
	}
	failed := failure{err: err}
	failed.err = m.recheckAccount(ctx, failed)
	if failed.kind() == acme.ProblemTypeUnauthorized {
		return fmt.Errorf("%s; a certificate of a closed or earlier account can be revoked only with the reason keyCompromise", failed)
	}
	return errors.New(failed.String())
}
