package acme

import (
	"fmt"
	"net/http"
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/mholt/acmez/v3/acme"

	"headgate/component/acme/replica"
)

// After a failed ACME order, a name waits with exponential backoff. These tests check when that backoff ends early. simulate provides a
// fake CA and a fake clock. setValidation takes the outcome of the CA's validation, the address to which the name resolves, and the name.
// Calling start again restarts the Manager. "a" is the namespace that requests the names.

const shop, otherAddress = "shop.example.com", "198.51.100.1"

// failThreeTimes lets three orders of shop fail, which starts a backoff of 16 minutes. The name resolves to address.
func (w *world) failThreeTimes(address string) {
	w.t.Helper()
	w.start()
	w.set(fails, address, shop)
	w.want("a", shop)
	w.pass(6 * time.Minute)
	w.expect(shop, Failing, "connection refused", "port 80")
	if got := len(w.ordersOf(shop)); got != 3 {
		w.t.Fatalf("%d orders in six minutes, want 3", got)
	}
}

func TestOrderFollowsWhenDNSMovesHere(t *testing.T) {
	for name, address := range map[string]string{"to the gateway": gatewayAddress, "to a NAT in front of it": "203.0.113.1"} {
		t.Run(name, func(t *testing.T) {
			simulate(t, func(_ *testing.T, w *world) {
				w.failThreeTimes(otherAddress)
				w.set(passes, address, shop)
				w.pass(30 * time.Second)
				w.expect(shop, Valid)
			})
		})
	}
}

func TestOrderFollowsWhenASettingIsCorrected(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		w.failThreeTimes(gatewayAddress)
		w.set(passes, gatewayAddress, shop)
		w.start()
		w.pass(time.Minute)
		w.expect(shop, Failing) // a restart alone, as in a crash loop, changes nothing
		w.settings.Email = "corrected@example.com"
		w.start()
		w.pass(5 * time.Second)
		w.expect(shop, Valid)
	})
}

func TestOrderFollowsWhenACredentialIsCorrected(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		file := filepath.Join(t.TempDir(), "token")
		w.settings.DNS.CloudflareTokenFile = file
		w.failThreeTimes(gatewayAddress)
		w.set(passes, gatewayAddress, shop)
		if err := os.WriteFile(file, []byte("corrected"), 0o600); err != nil {
			t.Fatal(err)
		}
		w.pass(5 * time.Second)
		w.expect(shop, Valid)
	})
}

func TestEarlyRetriesKeepToTheLimitOfFailedValidations(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		w.set(fails, gatewayAddress, shop)
		for i := range 30 {
			w.settings.Email = fmt.Sprintf("attempt%d@example.com", i)
			w.start()
			if i == 0 {
				w.want("a", shop)
			}
			w.pass(time.Minute)
		}
		// The limit is five failed validations at once, and then one every twelve minutes.
		if orders := w.ordersOf(shop); len(orders) != 7 || orders[5].Sub(orders[0]) < 12*time.Minute {
			t.Errorf("orders in half an hour: %v, want 7", orders)
		}
	})
}

// A name whose DNS address changes every minute, as with a CDN, gets only a few early retries. Pointing it at the gateway still counts.
func TestRotatingAddressesAreNotFollowedForEver(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		w.start()
		w.want("a", shop)
		for i := range 120 {
			w.set(fails, fmt.Sprint("198.51.100.", i), shop)
			w.pass(time.Minute)
		}
		if failures := w.store.Get(shop).State.Failures; failures < 4 {
			t.Errorf("after two hours, the backoff has grown only %d times", failures)
		}
		w.set(passes, gatewayAddress, shop)
		w.pass(30 * time.Second)
		w.expect(shop, Valid)
	})
}

func TestNoChangeOverridesRetryAfter(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		w.refusal = &acme.Problem{Type: acme.ProblemTypeRateLimited, Status: http.StatusTooManyRequests}
		w.retryAfter = "3600"
		w.start()
		w.want("a", shop)
		w.pass(10 * time.Second)
		w.settings.Email = "another@example.com"
		w.start()
		counts := w.renewAll(pendingOrFailing)
		w.pass(time.Minute)
		if orders := w.ordersOf(shop); len(orders) != 1 || counts != (renewCounts{limited: 1}) {
			t.Errorf("orders: %v; renew --all: %+v", orders, counts)
		}
	})
}

// A failure is stored with its circumstances: the settings and DNS addresses at that time. A host of release 0.3 drops these fields
// when it replicates the record. Their absence must not look like a change that justifies an early retry.
func TestAFailureWithoutCircumstancesIsNotRetriedInALoop(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		w.failThreeTimes(gatewayAddress)
		stripped := *w.store.Get(shop)
		s := stripped.State
		stripped.State = replica.State{
			After: s.After, Version: s.Version, Writer: s.Writer, Namespace: s.Namespace, Started: s.Started,
			Failure: s.Failure, Failures: s.Failures, FailedAt: s.FailedAt, RetryAt: s.RetryAt,
		}
		theirs, err := replica.Parse(stripped.Encode())
		if err != nil || w.store.Merge(theirs).Digest() != theirs.Digest() {
			t.Fatalf("the hosts do not agree on the record: %v", err)
		}
		w.pass(time.Minute)
		if got := len(w.ordersOf(shop)); got != 3 {
			t.Errorf("%d orders, want 3", got)
		}
	})
}

func TestRenewAll(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		const good = "good.example.com"
		w.failThreeTimes(gatewayAddress)
		w.want("a", good)
		w.pass(10 * time.Second)
		w.set(passes, gatewayAddress, shop)
		counts := w.renewAll(pendingOrFailing)
		w.pass(5 * time.Second)
		w.expect(shop, Valid)
		if counts != (renewCounts{ordered: 1, valid: 1}) || len(w.ordersOf(good)) != 1 {
			t.Errorf("%+v; the valid name was ordered %d times", counts, len(w.ordersOf(good)))
		}
		counts = w.renewAll(everyName)
		w.pass(5 * time.Second)
		if counts != (renewCounts{ordered: 2}) || len(w.ordersOf(good)) != 2 {
			t.Errorf("with --force: %+v; the valid name was ordered %d times", counts, len(w.ordersOf(good)))
		}
	})
}
