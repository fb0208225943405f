package acme

import (
	"cmp"
	"crypto/x509"
	"strings"
	"testing"
	"time"

	"github.com/mholt/acmez/v3/acme"

	"headgate/component/acme/replica"
	"headgate/config"
	"headgate/test/kit/testcert"
)

const day = 24 * time.Hour

var issuedAt = time.Date(2027, 1, 1, 0, 0, 0, 0, time.UTC)

// issuedRecord returns the stored record of a.test, with a 90-day certificate that the gateway host "a" ordered at issuedAt.
func issuedRecord(t *testing.T, state replica.State) *replica.Record {
	t.Helper()
	key, keyPEM := newAccountKey()
	template := &x509.Certificate{DNSNames: []string{"a.test"}, NotBefore: issuedAt, NotAfter: issuedAt.Add(90 * day)}
	stored := &replica.Record{Name: "a.test", State: state, Issued: replica.Issued{
		Number: issuedAt.Unix(), By: "a", CA: "https://ca.test", Key: keyPEM,
		Chain: testcert.CertificatePEM(testcert.Sign(nil, key, template)),
	}}
	r, err := replica.Parse(stored.Encode()) // this also parses the certificate
	if err != nil {
		t.Fatal(err)
	}
	return r
}

// Host b decides when to renew a certificate that host a has ordered. Each case checks the exact time at which it becomes due.
func TestWhenACertificateIsDue(t *testing.T) {
	const atOnce, neverDue = 0, -1
	certificateNumber := issuedAt.Unix() // the number that issuedRecord gives the certificate
	for _, c := range []struct {
		name, ca     string // ca is the CA of host b, if it differs from the issuer
		aIsReachable bool
		state        replica.State
		want         time.Duration // the certificate's age when it becomes due, or atOnce, or neverDue
	}{
		{name: "after two thirds of the lifetime", aIsReachable: true, want: 60 * day},
		{name: "12 hours later if a is unreachable and may renew too", want: 60*day + 12*time.Hour},
		{
			// Two hours remain at RenewAt, so host b waits for one hour instead of twelve.
			name:  "that delay is at most half of the remaining time",
			state: replica.State{RenewFor: certificateNumber, RenewAt: issuedAt.Add(90*day - 2*time.Hour)}, want: 90*day - time.Hour,
		},
		{
			name: "at the time that the CA suggests", aIsReachable: true,
			state: replica.State{RenewFor: certificateNumber, RenewAt: issuedAt.Add(10 * day)}, want: 10 * day,
		},
		{
			name: "the time for an earlier certificate is ignored", aIsReachable: true,
			state: replica.State{RenewFor: certificateNumber - 1, RenewAt: issuedAt, RenewalForced: true}, want: 60 * day,
		},
		{
			name: "a suggested time in the past causes no loop", aIsReachable: true,
			state: replica.State{RenewFor: certificateNumber, RenewAt: issuedAt.Add(-day)}, want: minRenewalAge, // one minute
		},
		{
			name: "after the backoff of a failure", aIsReachable: true,
			state: replica.State{RetryAt: issuedAt.Add(61 * day), FailedCA: "https://ca.test"}, want: 61 * day,
		},
		{
			name: "a new CA ends the backoff", ca: "staging", aIsReachable: true,
			state: replica.State{RetryAt: issuedAt.Add(day), FailedCA: "https://ca.test"}, want: atOnce,
		},
		{
			name:  "the order of an unreachable host is taken over",
			state: replica.State{RenewFor: certificateNumber, RenewalForced: true, LockHolder: "a"}, want: atOnce,
		},
		{name: "never while a is ordering", aIsReachable: true, state: replica.State{LockHolder: "a"}, want: neverDue},
	} {
		stubGroup := struct{ Group }{} // is never called; it only shows that host b is not alone
		cfg := Config{ACME: config.ACME{CA: cmp.Or(c.ca, "https://ca.test")}, Host: "b", Group: stubGroup}
		// While host a is reachable, it also reports that it wants the same certificates as b.
		hostA := &member{reachable: c.aIsReachable, wantsSameCertificates: c.aIsReachable}
		groupOfB := &groupView{ownName: "b", startedAt: time.Now(), members: map[string]*member{"a": hostA}}
		s := &scheduler{Manager: &Manager{cfg: cfg, group: groupOfB}, seenLocks: map[string]seenLock{}}
		r := issuedRecord(t, c.state)
		r.State.Started = issuedAt
		r.State.Writer = "a"
		isDueAtAge := func(age time.Duration) bool { return s.isDue(r, issuedAt.Add(age)) }

		if c.want == neverDue {
			if isDueAtAge(100 * day) {
				t.Errorf("%s: it must not be due, even after it has expired", c.name)
			}
			continue
		}
		if c.want != atOnce && isDueAtAge(c.want-time.Second) {
			t.Errorf("%s: it is due too early", c.name)
		}
		if !isDueAtAge(c.want) {
			t.Errorf("%s: it is not due", c.name)
		}
	}
}

// The first delay depends on the kind of error. It then grows fourfold with each failure, up to a limit.
func TestRetryDelayAfterFailures(t *testing.T) {
	caError := func(kind string, status int) failure { return failure{err: acme.Problem{Type: kind, Status: status}} }
	leaf := issuedRecord(t, replica.State{}).Leaf() // the name's current certificate
	for _, c := range []struct {
		failure     failure
		failures    int
		untilExpiry time.Duration // how long the current certificate is still valid
		want        time.Duration
	}{
		{caError(acme.ProblemTypeConnection, 400), 1, 30 * day, time.Minute},
		{caError(acme.ProblemTypeDNS, 400), 4, 30 * day, 64 * time.Minute}, // 1, 4, 16 and then 64 minutes
		{caError(acme.ProblemTypeDNS, 400), 33, 30 * day, 6 * time.Hour},   // the limit in the first week
		{caError(acme.ProblemTypeDNS, 400), 34, 30 * day, day},             // from then on
		{caError(acme.ProblemTypeDNS, 400), 1000, 0, day},                  // also without a valid certificate
		{caError(acme.ProblemTypeServerInternal, 500), 1000, 30 * day, 15 * time.Minute},
		{caError(acme.ProblemTypeDNS, 400), 1000, 4 * time.Hour, time.Hour}, // a quarter of the remaining time
		{caError(acme.ProblemTypeCAA, 403), 3, 30 * day, 16 * time.Hour},    // 1, 4 and then 16 hours
		{caError(acme.ProblemTypeServerInternal, 500), 1, 30 * day, 2 * time.Second},
		{caError(acme.ProblemTypeRateLimited, 429), 1, 30 * day, time.Hour},
		// The CA's Retry-After header applies even if the certificate expires earlier.
		{failure{err: acme.Problem{Type: acme.ProblemTypeRateLimited}, retryAfter: 3 * day}, 1, time.Hour, 3 * day},
	} {
		if got := c.failure.retryDelay(c.failures, leaf, leaf.NotAfter.Add(-c.untilExpiry)); got != c.want {
			t.Errorf("%v, %d times, with %s left: %s, want %s", c.failure.err, c.failures, c.untilExpiry, got, c.want)
		}
	}
}

func TestAFailedSecondaryValidationIsNotBlamedOnThePort(t *testing.T) {
	const detail = "During secondary validation: 192.0.2.1: Timeout during connect (likely firewall problem)"
	err := acme.Problem{Type: acme.ProblemTypeConnection, Detail: detail, Resource: acme.Authorization{}}
	if got := (failure{err: err, challenge: config.HTTP01}).suggestedFix(); !strings.Contains(got, "filters by country") {
		t.Errorf("the advice is %q", got)
	}
}
