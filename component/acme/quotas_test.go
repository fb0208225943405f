package acme

import (
	"strings"
	"testing"
	"time"

	"headgate/component/acme/replica"
	"headgate/config"
)

// The CA's limit is set to 10 new certificates per week for each registered domain. A namespace may use four fifths of the certificates
// that are available. So "previews" gets 8 for example.com, and "shop" still gets one. Renewals and other domains are not limited.
func TestANamespaceLeavesCertificatesOfADomainToOthers(t *testing.T) {
	simulate(t, func(t *testing.T, env *testEnv) {
		env.settings.CertificatesPerDomain = 10
		env.start()
		env.requestNames("previews", numberedNames("pr%02d.apps.example.com", 12)...)
		env.advance(time.Minute)
		env.wantState("pr07.apps.example.com", Valid)
		env.wantState("pr08.apps.example.com", Failing, "namespace previews has used its share", "add *.apps.example.com to acme.wildcards")

		env.start() // the count survives a restart
		env.requestNames("shop", shop)
		env.requestNames("previews", "pr.example.org")
		env.advance(10 * time.Second)
		env.wantState(shop, Valid)
		env.wantState("pr.example.org", Valid)
		env.wantState("pr08.apps.example.com", Failing)

		env.renewAll(everyName) // renew --all --force
		env.advance(10 * time.Second)
		if got := len(env.ordersOf("pr00.apps.example.com")); got != 2 {
			t.Errorf("a renewal is held back: %d orders", got)
		}

		env.stop()
		// In two tenths of a week (domainPeriod), the CA's limit refills by two certificates. "previews" gets only one of them, because the other
		// stays reserved for other namespaces.
		env.advance(2 * domainPeriod / 10)
		env.start()
		env.advance(time.Minute)
		env.wantState("pr08.apps.example.com", Valid)
		env.wantState("pr09.apps.example.com", Failing)
	})
}

// Three namespaces each request 60 names below one registered domain. Only Let's Encrypt's production CA has a default limit, of 50.
// want holds the numbers of orders for the namespaces a, b and c: a gets 4/5 of 50, b gets 4/5 of the remaining 10, and c gets the rest.
func TestSharesOfARegisteredDomain(t *testing.T) {
	for ca, want := range map[string][3]int{"letsencrypt": {40, 8, 2}, "staging": {60, 60, 60}, theCA: {60, 60, 60}} {
		s := idleScheduler(t, config.ACME{CA: ca, OrdersPerNamespace: 100})
		var due []candidate
		for _, namespace := range []string{"a", "b", "c"} {
			for _, name := range numberedNames("n%d."+namespace+".example.co.uk", 60) {
				due = append(due, newCandidate(name, namespace, likelyToSucceed))
			}
		}
		// Neither of these two names is held back: a wildcard, and a name of another registered domain.
		due = append(due, newCandidate("*.example.co.uk", "d", likelyToSucceed), newCandidate("another.co.uk", "d", likelyToSucceed))
		got := map[string]int{}
		for _, c := range s.applyQuotas(due, time.Now(), map[string]string{}) {
			got[c.namespace]++
		}
		if [3]int{got["a"], got["b"], got["c"]} != want || got["d"] != 2 {
			t.Errorf("%s: the namespaces get %v, want %v, and 2 for the wildcard and the other domain", ca, got, want)
		}
	}
}

// The namespace has a quota of two orders. Its failed names do not block a name that is likely to succeed, until there are twice as many
// failed names as the quota allows.
func TestFailedNamesDoNotUseUpTheShareOfTheirNamespace(t *testing.T) {
	s := idleScheduler(t, config.ACME{CA: theCA, OrdersPerNamespace: 2})
	for i, name := range numberedNames("old%d.test", 4) {
		failed := replica.State{Version: 1, Namespace: "a", Started: time.Now(), Failures: 1, FailedCA: theCA}
		s.store.Merge(&replica.Record{Name: name, State: failed})
		postponed := map[string]string{}
		s.applyQuotas([]candidate{newCandidate(shop, "a", likelyToSucceed)}, time.Now(), postponed)
		// Failed names cannot be ignored entirely, because they count against the CA's limit for the account too.
		failedNames := i + 1
		wantPostponed := failedNames == 4 // twice the quota
		if isPostponed := strings.Contains(postponed[shop], "acme.ordersPerNamespace"); isPostponed != wantPostponed {
			t.Errorf("after %d failed names: %q", failedNames, postponed[shop])
		}
	}
}

// The CA allows five new certificates a week, and has never issued one for any single name of the imported certificate.
func TestTheNamesOfAnImportedCertificateShareTheLimitOfTheirDomain(t *testing.T) {
	simulate(t, func(t *testing.T, env *testEnv) {
		const lifetime, untilLastSixth = 90 * day, time.Hour
		env.settings.CertificatesPerDomain = 5
		env.start()
		names, alone := numberedNames("n%d.example.com", 8), "alone.example.com"
		issued := time.Now().Add(untilLastSixth - lifetime*5/6)
		for _, names := range [][]string{names, {alone}} {
			if _, err := env.Import(t.Context(), newSigner("old").issue(issued, lifetime, names...)); err != nil {
				t.Fatal(err)
			}
		}
		countOrdered := func() (count int) {
			for _, name := range names {
				count += len(env.ordersOf(name))
			}
			return count
		}
		env.requestNames("old", append(names, alone)...)
		env.advance(minRenewalAge + time.Minute)
		if got := countOrdered(); got != 4 || len(env.ordersOf(alone)) != 1 {
			t.Errorf("%d orders, want the namespace's share of 4; %d for the certificate with one name", got, len(env.ordersOf(alone)))
		}
		env.requestNames("shop", shop)
		env.advance(time.Minute)
		env.wantState(shop, Valid)

		env.advance(untilLastSixth)
		if got := countOrdered(); got != len(names) {
			t.Errorf("%d orders in the last sixth of the lifetime, want all %d", got, len(names))
		}
	})
}
