package acme

import (
	"context"
	"fmt"
	"testing"
	"testing/synctest"
	"time"

	"headgate/component/acme/replica"
	"headgate/config"
)

func TestTheErrorOfAStalledChallengeIsShown(t *testing.T) {
	simulate(t, func(_ *testing.T, env *testEnv) {
		env.start()
		env.setValidation(stalls, otherAddress, shop)
		env.requestNames("a", shop)
		env.advance(15 * time.Second)
		env.wantState(shop, Failing, `the CA says "connection refused"`, "resolves to "+otherAddress, "port 80")
	})
}

func TestAChallengeMaySucceedAtTheCAsSecondAttempt(t *testing.T) {
	simulate(t, func(t *testing.T, env *testEnv) {
		env.start()
		env.setValidation(stalls, gatewayAddress, shop)
		env.requestNames("a", shop)
		env.advance(6 * time.Second)
		env.setValidation(passes, gatewayAddress, shop)
		env.advance(10 * time.Second)
		env.wantState(shop, Valid)
	})
}

func TestFailingNamesDoNotDelayAGoodOne(t *testing.T) {
	for name, c := range map[string]struct {
		count     int
		address   string
		headStart time.Duration // how long before the good name the failing names are requested
	}{
		"more failing names than a namespace may order": {count: 120, address: otherAddress}, // the limit is 100
		"failing names that point at the gateway":       {count: 20, address: gatewayAddress, headStart: 10 * time.Second},
	} {
		t.Run(name, func(t *testing.T) {
			simulate(t, func(_ *testing.T, env *testEnv) {
				env.start()
				bad := numberedNames("old%d.example.com", c.count)
				env.setValidation(hangs, c.address, bad...)
				env.requestNames("a", bad...)
				env.advance(c.headStart)
				env.requestNames("a", shop)
				env.advance(5 * time.Second)
				env.wantState(shop, Valid)
			})
		})
	}
}

// idleScheduler returns a scheduler without certificates that is not running. Its group has one other gateway host, named b.
func idleScheduler(t *testing.T, settings config.ACME) *scheduler {
	t.Helper()
	s, _ := newHostPair(t, settings.CA, settings.CA)
	s.cfg.ACME = settings
	return s
}

func newCandidate(name, namespace string, p prospect) candidate {
	return candidate{Record: &replica.Record{Name: name}, namespace: namespace, prospect: p}
}

// Names under slow.test use the slow DNS-01 challenge. The DNS-01 orders of one namespace may take only half of the slots for open orders
// (maxOpenOrders).
func TestOrdersThatWaitForDNSHoldUpNoOthers(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := idleScheduler(t, config.ACME{CA: theCA, Challenge: config.HTTP01, DNS: config.ACMEDNS{Domains: []string{"slow.test"}}})
		// Open one order per second, so that the separate limit on orders that start at the same time does not apply.
		for _, name := range numberedNames("n%d.slow.test", maxOpenOrders) {
			s.tryOpenOrder(newCandidate(name, "a", likelyToSucceed))
			time.Sleep(time.Second) // on the clock of synctest
		}
		if len(s.openOrders) != maxOpenOrders/2 {
			t.Errorf("one namespace has %d open orders, want %d", len(s.openOrders), maxOpenOrders/2)
		}
		wasOpened := s.tryOpenOrder(newCandidate(shop, "a", likelyToSucceed))
		if !wasOpened {
			t.Error("a name with another challenge has to wait")
		}
		wasOpened = s.tryOpenOrder(newCandidate("b.slow.test", "b", likelyToSucceed))
		if !wasOpened {
			t.Error("a name of another namespace has to wait")
		}
	})
}

// A wildcard always needs DNS-01, so its order's timeout must include the time for DNS propagation. The same goes for the lock with
// which another host marks the name as being ordered.
func TestADNSOrderGetsTheTimeThatItsRecordNeeds(t *testing.T) {
	slow := config.ACMEDNS{PropagationTimeout: config.Duration(time.Hour)}
	s := idleScheduler(t, config.ACME{CA: theCA, Challenge: config.HTTP01, DNS: slow})
	if s.timeoutOf("*.example.com") < time.Hour+orderTimeout || s.timeoutOf(shop) != orderTimeout {
		t.Errorf("timeouts: %s with DNS-01, %s with HTTP-01", s.timeoutOf("*.example.com"), s.timeoutOf(shop))
	}
	// Host b has been ordering the wildcard for an hour.
	theirs := &replica.Record{Name: "*.example.com", State: replica.State{LockHolder: "b"}}
	s.seenLocks[theirs.Name] = seenLock{firstSeen: time.Now().Add(-time.Hour)}
	if !s.isBeingOrdered(theirs) {
		t.Error("the order of another host is taken over while it waits for DNS")
	}
}

// Retries of failing names may use only about 100 of the 300 orders that Let's Encrypt allows, so that new names can still be ordered.
func TestRetriesLeaveLetsEncryptsOrdersToOtherNames(t *testing.T) {
	s := idleScheduler(t, config.ACME{CA: "letsencrypt", Challenge: config.HTTP01})
	openedRetries := 0
	for i := range 300 {
		if s.tryOpenOrder(newCandidate(fmt.Sprint("old", i, ".test"), "a", failedBefore)) {
			openedRetries++
		}
		clear(s.openOrders) // finish each order at once, so that only the rate limit applies
	}
	if openedRetries < 100 || openedRetries > 105 {
		t.Errorf("%d retries were admitted, want about 100", openedRetries)
	}
	newNameWasOpened := s.tryOpenOrder(newCandidate(shop, "a", likelyToSucceed))
	if !newNameWasOpened {
		t.Error("the retries have left no order for a new name")
	}
}

// example.com and *.example.com are validated through the same TXT record, so their orders must not overlap, even on different hosts.
func TestOneOrderAtATimeUsesATXTRecord(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := idleScheduler(t, config.ACME{CA: theCA, Challenge: config.DNS01})
		// Host b has locked example.com, which means that it is ordering that name.
		s.store.Merge(&replica.Record{Name: "example.com", State: replica.State{Version: 1, LockHolder: "b", Started: time.Now()}})
		if s.tryOpenOrder(newCandidate("*.example.com", "a", likelyToSucceed)) {
			t.Error("the wildcard is ordered while another host orders its domain")
		}

		release, _ := s.txtRecords.acquire(t.Context(), "shared.")
		ctx, cancel := context.WithTimeout(t.Context(), time.Hour)
		defer cancel()
		if _, err := s.txtRecords.acquire(ctx, "shared."); err == nil {
			t.Error("two orders have the same record")
		}
		// Another record is free at once. The shared record becomes free after a minute.
		time.AfterFunc(time.Minute, release)
		for _, record := range []string{"another.", "shared."} {
			if _, err := s.txtRecords.acquire(t.Context(), record); err != nil {
				t.Error(err)
			}
		}
	})
}

func TestAnOrderIsPolledDespiteALongRetryAfter(t *testing.T) {
	simulate(t, func(_ *testing.T, env *testEnv) {
		const slow = "slow.example.com"
		env.retryAfter = "86400"
		env.start()
		env.setValidation(hangs, gatewayAddress, shop, slow)
		env.requestNames("a", shop, slow)
		env.advance(5 * time.Second)
		env.setValidation(passes, gatewayAddress, shop)
		env.advance(maxPollPeriod)
		env.wantState(shop, Valid)
		env.advance(orderTimeout)
		env.wantState(slow, Failing, "asks to wait 24h")
	})
}

func TestOrdersStayWithinTheBurstOfNonces(t *testing.T) {
	simulate(t, func(t *testing.T, env *testEnv) {
		names := numberedNames("shop%d.example.com", 16)
		env.setValidation(hangs, gatewayAddress, names[:8]...)
		env.setValidation(hangs, otherAddress, names[8:]...) // The limit must hold across lanes.
		env.start()
		for _, name := range names {
			env.requestNames(name, name)
		}
		env.advance(time.Minute)
		bySecond := map[int64]int{}
		for _, name := range names {
			bySecond[env.ordersOf(name)[0].Unix()]++
		}
		for _, count := range bySecond {
			if count > 10 {
				t.Errorf("%d orders started at once", count)
			}
		}
	})
}
