package acme

import (
	"cmp"
	"crypto/rand"
	"crypto/x509"
	"encoding/pem"
	"errors"
	"testing"
	"time"

	"github.com/mholt/acmez/v3/acme"

	"headgate/component/acme/replica"
	"headgate/config"
)

const day = 24 * time.Hour

var issuedAt = time.Date(2027, 1, 1, 0, 0, 0, 0, time.UTC)

// issuedRecord returns the stored record of a.test, with a 90-day certificate that the gateway host "a" ordered at issuedAt.
func issuedRecord(t *testing.T, state replica.State) *replica.Record {
	t.Helper()
	key, keyPEM := newKey()
	template := &x509.Certificate{DNSNames: []string{"a.test"}, NotBefore: issuedAt, NotAfter: issuedAt.Add(90 * day)}
	der, err := x509.CreateCertificate(rand.Reader, template, template, key.Public(), key)
	r, parseErr := replica.Parse((&replica.Record{Name: "a.test", State: state, Issued: replica.Issued{
		Number: issuedAt.Unix(), By: "a", CA: "https://ca.test", Key: keyPEM,
		Chain: pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: der}),
	}}).Encode())
	if err = errors.Join(err, parseErr); err != nil {
		t.Fatal(err)
	}
	return r
}

// Host b decides when to renew a certificate that host a has ordered. Each case checks the exact time at which it becomes due.
func TestWhenACertificateIsDue(t *testing.T) {
	certificateNumber := issuedAt.Unix() // RenewAt only applies if RenewFor is this number
	for _, c := range []struct {
		name, ca     string // ca is the CA of host b, if it differs from the issuer
		aIsReachable bool
		state        replica.State
		want         time.Duration // the certificate's age when it becomes due; 0 means at once, and -1 never
	}{
		{name: "after two thirds of the lifetime", aIsReachable: true, want: 60 * day},
		{name: "12 hours later if a is unreachable and may renew too", want: 60*day + 12*time.Hour},
		{
			name:  "that delay is at most half of the remaining time",
			state: replica.State{RenewFor: certificateNumber, RenewAt: issuedAt.Add(90*day - 2*time.Hour)}, want: 90*day - time.Hour,
		},
		{
			name: "at the time that the CA suggests", aIsReachable: true,
			state: replica.State{RenewFor: certificateNumber, RenewAt: issuedAt.Add(10 * day)}, want: 10 * day,
		},
		{
			name: "the time for an earlier certificate is ignored", aIsReachable: true,
			state: replica.State{RenewFor: certificateNumber - 1, RenewAt: issuedAt, Forced: true}, want: 60 * day,
		},
		{
			name: "a suggested time in the past causes no loop", aIsReachable: true,
			state: replica.State{RenewFor: certificateNumber, RenewAt: issuedAt.Add(-day)}, want: minRenewalAge,
		},
		{
			name: "after the backoff of a failure", aIsReachable: true,
			state: replica.State{RetryAt: issuedAt.Add(61 * day), FailedCA: "https://ca.test"}, want: 61 * day,
		},
		{
			name: "a new CA ends the backoff", ca: "staging", aIsReachable: true,
			state: replica.State{RetryAt: issuedAt.Add(day), FailedCA: "https://ca.test"},
		},
		{name: "the order of an unreachable host is taken over", state: replica.State{RenewFor: certificateNumber, Forced: true, Ordering: "a"}},
		{name: "never while a is ordering", aIsReachable: true, state: replica.State{Ordering: "a"}, want: -1},
	} {
		cfg := Config{ACME: config.ACME{CA: cmp.Or(c.ca, "https://ca.test")}, Host: "b", Group: struct{ Group }{}}
		s := &scheduler{
			Manager: &Manager{
				cfg:   cfg,
				group: &group{host: "b", startedAt: time.Now(), members: map[string]*member{"a": {reachable: c.aIsReachable, agrees: c.aIsReachable}}},
			}, locks: map[string]seenLock{},
		}
		r := issuedRecord(t, c.state)
		r.State.Started, r.State.Writer = issuedAt, "a"
		switch {
		case c.want < 0 && s.isDue(r, issuedAt.Add(100*day)), c.want > 0 && s.isDue(r, issuedAt.Add(c.want-time.Second)):
			t.Errorf("%s: it is due too early", c.name)
		case c.want >= 0 && !s.isDue(r, issuedAt.Add(c.want)):
			t.Errorf("%s: it is not due", c.name)
		}
	}
}

func TestRetryDelayAfterFailures(t *testing.T) {
	caError := func(kind string, status int) failure { return failure{err: acme.Problem{Type: kind, Status: status}} }
	leaf := issuedRecord(t, replica.State{}).Leaf()
	for _, c := range []struct {
		failure     failure
		failures    int // the number of consecutive failures
		untilExpiry time.Duration
		want        time.Duration // the delay before the next attempt
	}{
		{caError(acme.ProblemTypeConnection, 400), 1, 30 * day, time.Minute},
		{caError(acme.ProblemTypeDNS, 400), 4, 30 * day, 64 * time.Minute},
		{caError(acme.ProblemTypeDNS, 400), 1000, 30 * day, 6 * time.Hour},
		{caError(acme.ProblemTypeDNS, 400), 1000, 4 * time.Hour, time.Hour},
		{caError(acme.ProblemTypeCAA, 403), 3, 30 * day, 16 * time.Hour},
		{caError(acme.ProblemTypeServerInternal, 500), 1, 30 * day, 2 * time.Second},
		{caError(acme.ProblemTypeRateLimited, 429), 1, 30 * day, time.Hour},
		{failure{err: acme.Problem{Type: acme.ProblemTypeRateLimited}, retryAfter: 3 * day}, 1, time.Hour, 3 * day},
	} {
		if got := c.failure.retryDelay(c.failures, leaf, leaf.NotAfter.Add(-c.untilExpiry)); got != c.want {
			t.Errorf("%v, %d times, with %s left: %s, want %s", c.failure.err, c.failures, c.untilExpiry, got, c.want)
		}
	}
}
