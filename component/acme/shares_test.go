package acme

import (
	"strings"
	"testing"
	"time"

	"headgate/component/acme/replica"
	"headgate/config"
)

// The fake CA allows 10 new certificates per week for each registered domain, and a namespace may use four fifths of the available
// certificates. So "previews" gets 8 for example.com, and "shop" still gets a certificate. Renewals and other domains are not limited.
func TestANamespaceLeavesCertificatesOfADomainToOthers(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		w.settings.CertificatesPerDomain = 10
		w.start()
		w.want("previews", numbered("pr%02d.apps.example.com", 12)...)
		w.pass(time.Minute)
		w.expect("pr07.apps.example.com", Valid)
		w.expect("pr08.apps.example.com", Failing, "namespace previews has used its share", "add *.apps.example.com to acme.wildcards")

		w.start() // the count survives a restart
		w.want("shop", shop)
		w.want("previews", "pr.example.org")
		w.pass(10 * time.Second)
		w.expect(shop, Valid)
		w.expect("pr.example.org", Valid)
		w.expect("pr08.apps.example.com", Failing)

		w.renewAll(everyName)
		w.pass(10 * time.Second)
		if got := len(w.ordersOf("pr00.apps.example.com")); got != 2 {
			t.Errorf("a renewal is held back: %d orders", got)
		}

		w.stop()
		w.pass(2 * domainPeriod / 10) // the CA's limit refills by two certificates, of which one stays reserved for other namespaces
		w.start()
		w.pass(time.Minute)
		w.expect("pr08.apps.example.com", Valid)
		w.expect("pr09.apps.example.com", Failing)
	})
}

// Three namespaces each request 60 names below one registered domain. Only Let's Encrypt's production CA has a default limit, of 50.
func TestSharesOfARegisteredDomain(t *testing.T) {
	for ca, want := range map[string][3]int{"letsencrypt": {40, 8, 2}, "staging": {60, 60, 60}, theCA: {60, 60, 60}} {
		s := idleScheduler(t, config.ACME{CA: ca, OrdersPerNamespace: 100})
		var due []candidate
		for _, namespace := range []string{"a", "b", "c"} {
			for _, name := range numbered("n%d."+namespace+".example.co.uk", 60) {
				due = append(due, newName(name, namespace, promising))
			}
		}
		due = append(due, newName("*.example.co.uk", "d", promising), newName("another.co.uk", "d", promising))
		got := map[string]int{}
		for _, c := range s.withinShares(due, time.Now(), map[string]string{}) {
			got[c.namespace]++
		}
		if [3]int{got["a"], got["b"], got["c"]} != want || got["d"] != 2 {
			t.Errorf("%s: the namespaces get %v, want %v, and 2 for the wildcard and the other domain", ca, got, want)
		}
	}
}

// With a quota of two orders, failed names do not block a promising name until they reach twice the quota.
func TestFailedNamesDoNotUseUpTheShareOfTheirNamespace(t *testing.T) {
	s := idleScheduler(t, config.ACME{CA: theCA, OrdersPerNamespace: 2})
	for i, name := range numbered("old%d.test", 4) {
		failed := replica.State{Version: 1, Namespace: "a", Started: time.Now(), Failures: 1, FailedAt: theCA}
		s.store.Merge(&replica.Record{Name: name, State: failed})
		held := map[string]string{}
		s.withinShares([]candidate{newName(shop, "a", promising)}, time.Now(), held)
		// That upper bound exists because failed orders count against the CA's limit for the account too.
		if isHeld := strings.Contains(held[shop], "acme.ordersPerNamespace"); isHeld != (i == 3) {
			t.Errorf("after %d failed names: %q", i+1, held[shop])
		}
	}
}
