package acme

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"time"

	"github.com/mholt/acmez/v3"
	"github.com/mholt/acmez/v3/acme"

	"headgate/component/acme/dns01"
	"headgate/component/acme/replica"
	"headgate/config"
	"headgate/gateway/claim"
	"headgate/group/gossip"
	"headgate/internal/tick"
)

// The ordering host locks the record by writing its own name into State.LockHolder.

// orderTimeout limits the duration of an order, not counting the wait for a DNS-01 record.
const orderTimeout = 5 * time.Minute

// orderOutcome collects diagnostics while the order runs. They are used only if err is set.
type orderOutcome = failure

// Another host takes over an order that is older than this timeout.
func (m *Manager) timeoutOf(name string) time.Duration {
	if m.challengeFor(name) == config.DNS01 {
		return orderTimeout + dns01.MaxSolveTime(m.cfg.DNS)
	}
	return orderTimeout
}

var errLockedByOther = errors.New("another edge host is ordering the certificate")

func (m *Manager) checkOwnLock(r *replica.Record) error {
	if r.State.LockHolder != m.cfg.Host {
		return errLockedByOther
	}
	return nil
}

// seen is the record on which the scheduler based its decision. If any host has changed the record since then, lockAndOrder does nothing.
func (m *Manager) lockAndOrder(ctx context.Context, seen *replica.Record, namespace string) {
	// Orders for example.com and *.example.com use the same TXT record, so they must take turns. Wait for this order's turn before
	// locking the name, so that the wait does not count against the order's timeout.
	if m.challengeFor(seen.Name) == config.DNS01 {
		release, err := m.txtRecords.acquire(ctx, m.dns.RecordName(ctx, seen.Name))
		if err != nil {
			return
		}
		defer release()
	}
	r, locked := m.lockRecord(ctx, seen, namespace)
	if !locked {
		return
	}

	issued, outcome := m.obtain(ctx, r)
	gotCertificate := issued.Number != 0 // Number is 0 only in an empty Issued.
	interrupted := ctx.Err() != nil && !gotCertificate
	takenOver := errors.Is(outcome.err, errLockedByOther)
	if interrupted || takenOver { // Neither counts as a failure of the order.
		return
	}
	m.storeOutcome(ctx, r.Name, issued, outcome)
}

func (m *Manager) lockRecord(ctx context.Context, seen *replica.Record, namespace string) (merged *replica.Record, locked bool) {
	// A replication error is ignored, because an unreachable host fetches the lock later.
	merged, _ = m.editRecord(ctx, seen.Name, func(r *replica.Record) error {
		if r.Digest() != seen.Digest() {
			return errLockedByOther
		}
		r.State.LockHolder = m.cfg.Host
		r.State.Challenge = replica.Challenge{}
		r.State.Namespace = namespace
		r.State.Started = m.ca.now()
		r.State.IsRenewal = r.Leaf() != nil
		return nil
	})
	// The merge can take the lock away again, for example if another host turns out to have a newer certificate.
	return merged, merged != nil && m.checkOwnLock(merged) == nil
}

func (m *Manager) storeOutcome(ctx context.Context, name string, issued replica.Issued, outcome orderOutcome) {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), 10*time.Second) // do not lose a certificate to a shutdown
	defer cancel()
	r, err := m.editRecord(ctx, name, func(r *replica.Record) error {
		// Only the holder of the lock may record a failure. A certificate is stored in any case.
		if outcome.err != nil && m.checkOwnLock(r) != nil {
			return errLockedByOther
		}
		state := &r.State
		state.LockHolder = ""
		state.Challenge = replica.Challenge{}
		if outcome.err == nil {
			m.applySuccess(r)
		} else {
			m.applyFailure(r, outcome)
		}
		m.storeCertificate(r, issued)
		return nil
	})
	isStoredLocally := r != nil
	if !isStoredLocally {
		// If the CA has issued a certificate, err says why that certificate is unusable. Store that as the failure of the order.
		if outcome.err == nil {
			m.storeOutcome(ctx, name, replica.Issued{}, orderOutcome{err: err})
		}
		return
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	if outcome.err != nil {
		m.orderCountByOutcome["failed"]++
		m.cfg.Log.Warn("an order of a certificate failed", "name", name, "err", failureWithLink(r.State), "retryAt", r.State.RetryAt)
	} else {
		m.orderCountByOutcome["issued"]++
		m.cfg.Log.Info("a certificate was issued", "name", name, "notAfter", r.Leaf().NotAfter)
	}
}

// applySuccess clears the failures of a record. Call it before the new certificate is stored, because isNewToCA looks at the old one.
func (m *Manager) applySuccess(r *replica.Record) {
	state := &r.State
	state.Failure = ""
	state.FailureLink = ""
	state.Failures = 0
	state.FailedCA = ""
	state.FailedWith = replica.Circumstances{}
	state.RetryAt = time.Time{}
	state.EarliestRetry = time.Time{}
	if m.isNewToCA(r) { // the certificate counts against the CA's weekly limit for its domain
		state.FirstIssued = m.ca.now()
	}
}

// applyFailure stores why an order has failed, and when it may be retried:
//   - RetryAt is when the backoff ends. A fix, such as a change in DNS, can end the backoff early.
//   - EarliestRetry is the limit for such an early retry. It follows from the CA's rate limits.
func (m *Manager) applyFailure(r *replica.Record, outcome orderOutcome) {
	state := &r.State
	now := m.ca.now()
	state.Failure = outcome.String()
	state.FailureLink = outcome.findPrivateLink()
	state.Failures++
	state.FailedCA = m.cfg.Directory()
	state.FailedWith = outcome.circumstances
	state.FailedWith.CABusy = outcome.kind() == kindUnavailable || outcome.kind() == acme.ProblemTypeRateLimited
	state.EarliestRetry = now.Add(outcome.retryAfter)
	// CAs limit failed validations with a token bucket. To stay within that limit, the record simulates the bucket: ValidationsFullAt is the
	// time at which it will be full again. This failure takes one token, and a retry must wait until the bucket has another.
	if outcome.isValidationFailure() {
		bucket := failedValidations()
		state.ValidationsFullAt = bucket.spend(state.ValidationsFullAt, now)
		state.EarliestRetry = tick.Later(state.EarliestRetry, bucket.nextToken(state.ValidationsFullAt))
	}
	backoff := outcome.retryDelay(state.Failures, r.Leaf(), now)
	state.RetryAt = tick.Later(now.Add(backoff), state.EarliestRetry)
}

func (m *Manager) challengeFor(name string) config.Challenge {
	if strings.HasPrefix(name, "*.") || claim.InAnyDomain(name, m.cfg.DNS.Domains) {
		return config.DNS01
	}
	return m.cfg.Challenge
}

func (m *Manager) obtain(ctx context.Context, r *replica.Record) (issued replica.Issued, outcome orderOutcome) {
	ctx, cancel := context.WithTimeout(ctx, m.timeoutOf(r.Name))
	defer cancel()
	outcome.challenge = m.challengeFor(r.Name)
	outcome.circumstances.SettingsHash = m.currentSettings().hash
	if outcome.challenge == config.DNS01 {
		solver := m.newDNSSolver()
		issued = m.attempt(ctx, r, solver, &outcome)
		outcome.dnsHint = solver.PropagationWarning()
	} else {
		dnsLookup, _ := m.lookUp(ctx, r.Name, m.cfg.Addresses()) // only a diagnostic, so a failed lookup does not stop the order
		outcome.dnsHint = dnsLookup.hint
		outcome.circumstances.AddressesHash = dnsLookup.addressHash
		outcome.circumstances.PointedHere = dnsLookup.pointsHere
		if dnsLookup.hint != "" {
			m.cfg.Log.Warn("a name may not lead to this gateway: it is ordered nevertheless", "name", r.Name, "reason", dnsLookup.hint)
		}
		solver := &sharedSolver{Manager: m, name: r.Name}
		issued = m.attempt(ctx, r, solver, &outcome)
		outcome.replicationErr = solver.replicationErr
	}
	outcome.err = m.recheckAccount(ctx, outcome)
	if outcome.kind() == kindUnavailable {
		m.ca.suspendUntilProbed()
	}
	return issued, outcome
}

func (m *Manager) attempt(ctx context.Context, r *replica.Record, solver acmez.Solver, outcome *orderOutcome) replica.Issued {
	// The ACME library hides the HTTP responses from us. So our HTTP transport records Retry-After and server errors in hints, which it finds
	// in the context.
	ctx, hints := withRetryHints(ctx)
	// A CA may report an error for a challenge and still keep it open, so that the library would wait in vain.
	ctx, stop := withStallWatch(ctx, outcome.challenge)
	defer stop()
	client := &acmez.Client{Client: m.ca.Client, ChallengeSolvers: map[string]acmez.Solver{string(outcome.challenge): solver}}
	issued, err := m.requestCertificate(ctx, client, r)
	challengeErr, isStalled := errors.AsType[acme.Problem](context.Cause(ctx))
	if isStalled && err != nil {
		err = challengeErr
	}
	if asked := time.Duration(hints.overriddenPoll.Load()); asked > 0 && isOutOfTime(err) {
		err = fmt.Errorf("the CA has not finished the order in time, and asks to wait %s (Retry-After); check the CA's status page", asked)
	}
	outcome.err = err
	outcome.retryAfter = hints.retryDelay()
	outcome.serverError = err != nil && hints.serverError.Load()
	return issued
}

// isOutOfTime also recognizes the end of acmez's own polling, for which the library has no error value.
func isOutOfTime(err error) bool {
	return errors.Is(err, context.DeadlineExceeded) || (err != nil && strings.Contains(err.Error(), "took too long"))
}

// The field Replaces exempts an order from Let's Encrypt's rate limits, but it may also be what has made the previous order fail. So it
// stays only if the CA was busy. Every fourth such attempt goes without it, for a CA that answers the field with a server error.
func mayNameReplaced(state replica.State) bool {
	return state.Failure == "" || (state.FailedWith.CABusy && state.Failures%4 != 3)
}

func (m *Manager) requestCertificate(ctx context.Context, client *acmez.Client, r *replica.Record) (replica.Issued, error) {
	account, err := m.account(ctx)
	if err != nil {
		return replica.Issued{}, err
	}
	csr := &signingRequest{hostname: r.Name, keyType: m.cfg.KeyType}
	identifiers := []acme.Identifier{{Type: "dns", Value: r.Name}}
	order := acmez.OrderParameters{Account: account, CSR: csr, Identifiers: identifiers, Profile: m.cfg.Profile}
	directory, _ := client.GetDirectory(ctx)
	supportsARI := directory.RenewalInfo != ""
	issuedBySameCA := r.Issued.CA == m.cfg.Directory()
	if supportsARI && issuedBySameCA && mayNameReplaced(r.State) {
		order.Replaces = r.Leaf()
	}
	chains, err := client.ObtainCertificate(ctx, order)
	// The CA may refuse the field Replaces, for example for a certificate of an earlier account. In that case, retry at once without it.
	firstTry := orderOutcome{err: err}
	replacementRefused := order.Replaces != nil && firstTry.kind() == acme.ProblemTypeUnauthorized && !firstTry.isValidationFailure()
	if replacementRefused {
		order.Replaces = nil
		chains, err = client.ObtainCertificate(ctx, order)
	}
	if err != nil {
		return replica.Issued{}, err
	}
	const maxChainBytes = gossip.MaxQueryBytes / 2 // The chain and its key must fit into a message to the other hosts.
	if len(chains) == 0 || len(chains[0].ChainPEM) > maxChainBytes {
		return replica.Issued{}, errors.New("the CA sent no certificate chain of at most 16 KiB")
	}
	// The certificate with the highest number wins when hosts merge their records. Using the time keeps the number growing even if this
	// host has lost the previous record.
	number := max(r.Issued.Number+1, m.ca.now().Unix())
	return replica.Issued{Number: number, By: m.cfg.Host, CA: m.cfg.Directory(), Chain: chains[0].ChainPEM, Key: csr.key}, nil
}
