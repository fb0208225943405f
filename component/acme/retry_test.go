package acme

import (
	"fmt"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"testing"
	"time"

	"github.com/mholt/acmez/v3/acme"

	"headgate/component/acme/replica"
)

// After a failed ACME order, a name waits with exponential backoff. These tests check when that backoff ends early.

// shop is the name that needs a certificate. otherAddress belongs to some other server, whereas gatewayAddress is headgate's.
const shop, otherAddress = "shop.example.com", "198.51.100.1"

// failThreeTimes lets three orders of shop fail: at once, after one minute, and after five. A backoff of 16 minutes follows. The name
// resolves to address.
func (e *testEnv) failThreeTimes(address string) {
	e.t.Helper()
	e.start()
	e.setValidation(fails, address, shop)
	e.requestNames("a", shop)
	e.advance(6 * time.Minute)
	e.wantState(shop, Failing, "connection refused", "port 80")
	if got := len(e.ordersOf(shop)); got != 3 {
		e.t.Fatalf("%d orders in six minutes, want 3", got)
	}
}

func TestEarlyRetryWhenDNSMovesHere(t *testing.T) {
	for name, address := range map[string]string{"to the gateway": gatewayAddress, "to a NAT in front of it": "203.0.113.1"} {
		t.Run(name, func(t *testing.T) {
			simulate(t, func(_ *testing.T, env *testEnv) {
				env.failThreeTimes(otherAddress)
				env.setValidation(passes, address, shop)
				env.advance(30 * time.Second)
				env.wantState(shop, Valid)
			})
		})
	}
}

func TestEarlyRetryWhenASettingIsCorrected(t *testing.T) {
	simulate(t, func(t *testing.T, env *testEnv) {
		env.failThreeTimes(gatewayAddress)
		env.setValidation(passes, gatewayAddress, shop)
		env.start()
		env.advance(time.Minute)
		env.wantState(shop, Failing) // a restart alone, as in a crash loop, changes nothing
		env.settings.Email = "corrected@example.com"
		env.start()
		env.advance(5 * time.Second)
		env.wantState(shop, Valid)
	})
}

func TestEarlyRetryWhenACredentialIsCorrected(t *testing.T) {
	simulate(t, func(t *testing.T, env *testEnv) {
		// The token file is missing at first. Writing it counts as a change of the settings.
		file := filepath.Join(t.TempDir(), "token")
		env.settings.DNS.CloudflareTokenFile = file
		env.failThreeTimes(gatewayAddress)
		env.setValidation(passes, gatewayAddress, shop)
		if err := os.WriteFile(file, []byte("corrected"), 0o600); err != nil {
			t.Fatal(err)
		}
		env.advance(5 * time.Second)
		env.wantState(shop, Valid)
	})
}

func TestEarlyRetriesKeepToTheLimitOfFailedValidations(t *testing.T) {
	simulate(t, func(t *testing.T, env *testEnv) {
		env.setValidation(fails, gatewayAddress, shop)
		for i := range 30 {
			// Change a setting every minute. Each change would justify an early retry.
			env.settings.Email = fmt.Sprintf("attempt%d@example.com", i)
			env.start()
			if i == 0 {
				env.requestNames("a", shop)
			}
			env.advance(time.Minute)
		}
		// The limit is five failed validations at once, and then one every twelve minutes. Half an hour therefore allows seven orders,
		// and the sixth must wait for twelve minutes.
		const first, sixth = 0, 5
		if orders := env.ordersOf(shop); len(orders) != 7 || orders[sixth].Sub(orders[first]) < 12*time.Minute {
			t.Errorf("orders in half an hour: %v, want 7", orders)
		}
	})
}

// A name whose DNS address changes every minute, as with a CDN, gets only a few early retries, so that its backoff can grow. When the name
// finally points at the gateway, it must still get an early retry.
func TestRotatingAddressesAreNotFollowedForEver(t *testing.T) {
	simulate(t, func(t *testing.T, env *testEnv) {
		env.start()
		env.requestNames("a", shop)
		for i := range 120 {
			env.setValidation(fails, fmt.Sprint("198.51.100.", i), shop)
			env.advance(time.Minute)
		}
		if failures := env.store.Get(shop).State.Failures; failures < 4 {
			t.Errorf("after two hours, the backoff has grown only %d times", failures)
		}
		env.setValidation(passes, gatewayAddress, shop)
		env.advance(30 * time.Second)
		env.wantState(shop, Valid)
	})
}

// If the CA responds with Retry-After, neither a changed setting nor `renew --all` may cause an earlier order.
func TestNoChangeOverridesRetryAfter(t *testing.T) {
	simulate(t, func(t *testing.T, env *testEnv) {
		env.refusal = &acme.Problem{Type: acme.ProblemTypeRateLimited, Status: http.StatusTooManyRequests}
		env.retryAfter = "3600"
		env.start()
		env.requestNames("a", shop)
		env.advance(10 * time.Second)
		env.settings.Email = "another@example.com"
		env.start()
		counts := env.renewAll(pendingOrFailing)
		env.advance(time.Minute)
		if orders := env.ordersOf(shop); len(orders) != 1 || counts != (renewCounts{limited: 1}) {
			t.Errorf("orders: %v; renew --all: %+v", orders, counts)
		}
	})
}

// A failure is stored with its circumstances: the settings and DNS addresses at that time. A record that release 0.3 has stored
// lacks these fields. Their absence must not look like a change that justifies an early retry.
func TestAFailureWithoutCircumstancesIsNotRetriedInALoop(t *testing.T) {
	simulate(t, func(t *testing.T, env *testEnv) {
		env.failThreeTimes(gatewayAddress)
		// Copy the record with only the fields that release 0.3 has stored, and merge it back.
		stripped := *env.store.Get(shop)
		s := stripped.State
		stripped.State = replica.State{
			CertificateNumber: s.CertificateNumber, Version: s.Version, Writer: s.Writer, Namespace: s.Namespace, Started: s.Started,
			Failure: s.Failure, Failures: s.Failures, FailedCA: s.FailedCA, RetryAt: s.RetryAt,
		}
		recordOfOldHost, err := replica.Parse(stripped.Encode())
		if err != nil || env.store.Merge(recordOfOldHost).Digest() != recordOfOldHost.Digest() {
			t.Fatalf("the hosts do not agree on the record: %v", err)
		}
		env.advance(time.Minute)
		if got := len(env.ordersOf(shop)); got != 3 {
			t.Errorf("%d orders, want 3", got)
		}
	})
}

func TestRenewAll(t *testing.T) {
	simulate(t, func(t *testing.T, env *testEnv) {
		const good = "good.example.com"
		env.failThreeTimes(gatewayAddress)
		env.requestNames("a", good)
		env.advance(10 * time.Second)
		env.setValidation(passes, gatewayAddress, shop)
		counts := env.renewAll(pendingOrFailing)
		env.advance(5 * time.Second)
		env.wantState(shop, Valid)
		if counts != (renewCounts{ordered: 1, valid: 1}) || len(env.ordersOf(good)) != 1 {
			t.Errorf("%+v; the valid name was ordered %d times", counts, len(env.ordersOf(good)))
		}
		counts = env.renewAll(everyName)
		env.advance(5 * time.Second)
		if counts != (renewCounts{ordered: 2}) || len(env.ordersOf(good)) != 2 {
			t.Errorf("with --force: %+v; the valid name was ordered %d times", counts, len(env.ordersOf(good)))
		}
	})
}

// The field "replaces" exempts a renewal from the CA's rate limits.
func TestARetryNamesTheReplacedCertificateIfTheCAWasOnlyBusy(t *testing.T) {
	for name, c := range map[string]struct {
		refusal acme.Problem
		want    []bool
	}{
		"busy":    {acme.Problem{Type: acme.ProblemTypeRateLimited, Status: http.StatusTooManyRequests}, []bool{true, true, true, false, true}},
		"refused": {acme.Problem{Type: acme.ProblemTypeMalformed, Status: http.StatusBadRequest}, []bool{true, false}},
	} {
		t.Run(name, func(t *testing.T) {
			simulate(t, func(t *testing.T, env *testEnv) {
				env.settings.CA = directoryWithARI
				env.suggestedRenewal = time.Now().Add(60 * day)
				env.start()
				env.requestNames("a", shop)
				env.advance(10 * time.Second)
				env.withLock(func() { env.refusal, env.retryAfter, env.namedReplaced = &c.refusal, "20", nil })
				env.renewAll(everyName)
				env.advance(3 * time.Minute)
				env.withLock(func() {
					if got := env.namedReplaced; len(got) < len(c.want) || !slices.Equal(got[:len(c.want)], c.want) {
						t.Errorf("the orders named the replaced certificate: %v, want %v at first", got, c.want)
					}
				})
			})
		})
	}
}
