package acme

import (
	"context"
	"crypto"
	"errors"
	"fmt"
	"math"
	"reflect"
	"strings"

	"github.com/mholt/acmez/v3/acme"

	"headgate/component/acme/dns01"
	"headgate/component/acme/replica"
	"headgate/gateway/pki"
)

// accountPrefix, followed by the CA's directory URL, is the name of the record that holds the ACME account key. That record is replicated,
// so that all hosts share one account.
const accountPrefix = "account "

var (
	// errAccountClosed marks the error of a CA that knows the account, but has deactivated or revoked it.
	errAccountClosed = errors.New("the CA no longer accepts the account")
	errRegistration  = errors.New("create the account")
	// errNoRoots is returned by commands that need the CA while acme.caFile is unreadable.
	errNoRoots = errors.New("the CA cannot be contacted until acme.caFile can be read; see headgate status")
)

// A new key is replicated before it is registered with the CA.
func (m *Manager) account(ctx context.Context) (acme.Account, error) {
	m.ca.accountMu.Lock()
	defer m.ca.accountMu.Unlock()
	record := m.store.Get(accountPrefix + m.cfg.Directory())
	if record.Issued.Key == nil {
		// The error is ignored, because only the replication can fail here, and other hosts fetch missed records later.
		record, _ = m.editRecord(ctx, record.Name, func(record *replica.Record) error {
			if record.Issued.Key == nil { // check again, because a key may have arrived in the meantime
				_, key := newAccountKey()
				record.Issued = m.numberAccountKey(record, key)
			}
			return nil
		})
	}
	key, err := pki.ParsePrivateKey(record.Issued.Key)
	if err != nil {
		return acme.Account{}, fmt.Errorf("the stored key of the account %w", err)
	}
	if cached := m.ca.account; cached.PrivateKey != nil && reflect.DeepEqual(cached.PrivateKey.Public(), key.Public()) {
		return cached, nil
	}
	account, err := m.ca.GetAccount(ctx, acme.Account{PrivateKey: key})
	problemType := failure{err: err}.kind()
	switch {
	case problemType == acme.ProblemTypeAccountDoesNotExist:
		account, err = m.register(ctx, key)
	case problemType == acme.ProblemTypeUnauthorized: // RFC 8555 section 7.3.6
		err = fmt.Errorf("%w: %w", errAccountClosed, err)
	case err == nil && account.Status != acme.StatusValid:
		err = fmt.Errorf("%w: its status is %q", errAccountClosed, account.Status)
	}
	if err == nil {
		m.ca.account = account
		// A CAA record's accounturi and a request for higher rate limits need the URL. It is no secret.
		m.cfg.Log.Info("the ACME account was found or created", "url", account.Location)
	}
	return account, err
}

// If hosts have different keys in their copies of the record, the key with the highest Number wins.
func (m *Manager) numberAccountKey(current *replica.Record, key replica.Key) replica.Issued {
	// A new host may create a key before it has synced with the others. The group's older key must win then. So subtract the time: the earlier
	// a first key was created, the higher its number is.
	number := math.MaxInt64 - m.ca.now().Unix()
	if current.Issued.Key != nil { // a deliberate replacement must win over the current key
		number = current.Issued.Number + 1
	}
	return replica.Issued{Number: number, By: m.cfg.Host, CA: m.cfg.Directory(), Key: key}
}

func (m *Manager) register(ctx context.Context, key crypto.Signer) (acme.Account, error) {
	account := acme.Account{PrivateKey: key, Contact: []string{"mailto:" + m.cfg.Email}, TermsOfServiceAgreed: true}
	if eab := m.cfg.EAB; eab.KeyID != "" {
		secret, err := dns01.ReadCredential(eab.KeyFile)
		if err == nil {
			// The library expects the key in base64url without padding.
			err = account.SetExternalAccountBinding(ctx, m.ca.Client, acme.EAB{KeyID: eab.KeyID, MACKey: strings.TrimRight(secret, "=")})
		}
		if err != nil {
			return account, fmt.Errorf("acme.eab.keyFile: %w", err)
		}
	}
	account, err := m.ca.NewAccount(ctx, account)
	if err != nil {
		return account, fmt.Errorf("%w: %w", errRegistration, err)
	}
	return account, nil
}

// recheckAccount drops the cached account if it may have caused the failure.
//
// Most errors from the CA may mean that it has lost the account, because CAs report that in different ways. Caddy 2.6, for example,
// responds with status 500.
func (m *Manager) recheckAccount(ctx context.Context, failed failure) error {
	problemType := failed.kind()
	isLocalError := problemType == ""
	hasOtherCause := isLocalError || problemType == acme.ProblemTypeRateLimited || failed.isValidationFailure()
	// isAccountFailure means that looking up or registering the account has just failed, so checking again would tell nothing new.
	if hasOtherCause || failed.isAccountFailure() {
		return failed.err
	}
	m.ca.accountMu.Lock()
	m.ca.account = acme.Account{}
	m.ca.accountMu.Unlock()
	// "Unauthorized" may mean that the CA has closed the account. Look it up now to report the real cause.
	if problemType == acme.ProblemTypeUnauthorized {
		if _, err := m.account(ctx); errors.Is(err, errAccountClosed) {
			return err
		}
	}
	return failed.err
}

// AccountReplacement holds the options of ReplaceAccount.
type AccountReplacement struct {
	// DeactivateOld closes the old account at the CA, which cannot be undone.
	DeactivateOld bool `json:"deactivateOld,omitempty"`
}

// deactivateAccount closes the stored account, if there is one (RFC 8555 section 7.3.6).
func (m *Manager) deactivateAccount(ctx context.Context) error {
	stored := m.store.Get(accountPrefix + m.cfg.Directory()).Issued.Key
	if stored == nil {
		return nil
	}
	key, err := pki.ParsePrivateKey(stored)
	if err != nil {
		return fmt.Errorf("its stored key %w", err)
	}
	// An unknown key is an error, because a thief can move the account to another key.
	account, err := m.ca.GetAccount(ctx, acme.Account{PrivateKey: key})
	if isClosed := (failure{err: err}).kind() == acme.ProblemTypeUnauthorized; isClosed {
		return nil
	}
	if err == nil && account.Status == acme.StatusValid {
		_, err = m.ca.UpdateAccount(ctx, acme.Account{PrivateKey: key, Location: account.Location, Status: acme.StatusDeactivated})
	}
	return err
}

// ReplaceAccount registers a new account, makes all hosts use it, and retries the orders that have failed. It returns the account's URL.
// The stored account stays in use if the CA refuses the new one or the deactivation, so that the call can be repeated.
func (m *Manager) ReplaceAccount(ctx context.Context, options AccountReplacement) (string, error) {
	if m == nil { // there is no Manager while ACME is turned off
		return "", errDisabled
	}
	if !m.ca.rootsLoaded.Load() {
		return "", errNoRoots
	}
	if err := m.checkRecordsLoaded(); err != nil { // a stored account that is loaded later would override the new account
		return "", fmt.Errorf("the stored account is not known yet: %w", err)
	}
	key, keyPEM := newAccountKey()
	account, err := m.register(ctx, key)
	if err != nil {
		return "", errors.New(failure{err: err}.String())
	}
	if options.DeactivateOld {
		if err := m.deactivateAccount(ctx); err != nil {
			return "", fmt.Errorf("the old account was not deactivated, and stays in use: %s; try again, or leave out --deactivate-old",
				failure{err: err})
		}
	}
	// The error is ignored, because an unreachable host fetches the record later.
	_, _ = m.editRecord(ctx, accountPrefix+m.cfg.Directory(), func(record *replica.Record) error {
		record.Issued = m.numberAccountKey(record, keyPEM)
		return nil
	})
	m.cfg.Log.Info("the ACME account was replaced", "account", account.Location)
	m.retryFailed()
	return account.Location, nil
}
