package externalname

import (
	"context"
	"errors"
	"net/netip"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"go.uber.org/goleak"

	"headgate/gateway/snapshot"
	"headgate/test/kit/script"
)

func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }

type fakeLookups = script.Script[string, lookupResult]

func withAddresses(ttl time.Duration, addresses ...string) familyResult {
	f := familyResult{ttl: ttl}
	for _, a := range addresses {
		f.addresses = append(f.addresses, netip.MustParseAddr(a))
	}
	return f
}

func failedLookup(text string) lookupResult {
	return lookupResult{v4: familyResult{err: errors.New(text)}, v6: familyResult{err: errors.New(text)}}
}

func withRunningResolver(t *testing.T, config Config, test func(r *Resolver, lookups *fakeLookups)) {
	t.Helper()
	synctest.Test(t, func(t *testing.T) {
		lookups := script.New[string, lookupResult]()
		r := New(config)
		r.lookup = lookups.Call
		script.While(t, r.Run, func() { test(r, lookups) })
	})
}

func consumeChange(r *Resolver) bool {
	select {
	case <-r.Changed():
		return true
	default:
		return false
	}
}

func formatResolutions(resolutions []*snapshot.Resolution) []string {
	var lines []string
	for _, r := range resolutions {
		line := r.Name
		for _, a := range r.Addresses {
			line += " " + a.String()
		}
		if r.Err != "" {
			line += " err=" + r.Err
		}
		lines = append(lines, line)
	}
	return lines
}

func expectResolutions(t *testing.T, r *Resolver, want ...string) {
	t.Helper()
	if got := formatResolutions(r.Resolutions()); !slices.Equal(got, want) {
		t.Errorf("resolutions:\n got %q\nwant %q", got, want)
	}
}

func TestTTLIsHonouredAndClamped(t *testing.T) {
	withRunningResolver(t, Config{}, func(r *Resolver, lookups *fakeLookups) {
		lookups.Set("short.", lookupResult{v4: withAddresses(0, "10.0.0.1")})
		lookups.Set("seven.", lookupResult{v4: withAddresses(7*time.Second, "10.0.0.2"), v6: withAddresses(9*time.Second, "fd00::2")})
		lookups.Set("long.", lookupResult{v4: withAddresses(time.Hour, "10.0.0.3")})
		r.Want([]string{"short.", "seven.", "long.", "seven."})
		script.After(10*time.Minute + time.Second)
		// The first lookup of each name is at time 0, so got[1] and got[2] are the times of the first two refreshes.
		if got := lookups.Times("short."); got[1] != time.Second || got[2] != 2*time.Second {
			t.Errorf("a name with a TTL of 0 must be looked up every second, got %v", got[:3])
		}
		if got := lookups.Times("seven."); got[1] != 7*time.Second || got[2] != 14*time.Second {
			t.Errorf("the lower TTL of both families counts, was %v", got[:3])
		}
		if got, want := lookups.Times("long."), []time.Duration{0, 5 * time.Minute, 10 * time.Minute}; !slices.Equal(got, want) {
			t.Errorf("a long TTL must be clamped to 5 min, was %v", got)
		}
		expectResolutions(t, r, "long. 10.0.0.3", "seven. 10.0.0.2 fd00::2", "short. 10.0.0.1")
	})
}

func TestChangedOnlyWhenTheSortedSetChanges(t *testing.T) {
	withRunningResolver(t, Config{}, func(r *Resolver, lookups *fakeLookups) {
		lookups.Set("a", lookupResult{v4: withAddresses(time.Second, "10.0.0.2", "10.0.0.1")})
		r.Want([]string{"a"})
		script.After(0)
		if !consumeChange(r) {
			t.Fatal("the first answer is a change")
		}
		before := r.Resolutions()[0]
		lookups.Set("a", lookupResult{v4: withAddresses(time.Second, "10.0.0.1", "10.0.0.2", "10.0.0.1")})
		script.After(3 * time.Second)
		if consumeChange(r) {
			t.Error("another order is no change")
		}
		if r.Resolutions()[0] != before {
			t.Error("an answer that did not change must keep its pointer")
		}
		lookups.Set("a", lookupResult{v4: withAddresses(time.Second, "10.0.0.3")})
		script.After(time.Second)
		if !consumeChange(r) {
			t.Error("another address is a change")
		}
		expectResolutions(t, r, "a 10.0.0.3")
	})
}

func TestFailureKeepsTheLastGoodAnswerAndBacksOff(t *testing.T) {
	withRunningResolver(t, Config{}, func(r *Resolver, lookups *fakeLookups) {
		lookups.Set("a", lookupResult{v4: withAddresses(time.Second, "10.0.0.1"), v6: withAddresses(time.Second, "fd00::1")})
		r.Want([]string{"a"})
		script.After(0)
		consumeChange(r) // discard the signal of the first result
		lookups.Set("a", failedLookup("asking 10.0.0.53:53: no answer in time"))
		script.After(200 * time.Second)
		// Times of the lookups in seconds. The delay doubles after each failure, up to a minute.
		want := []time.Duration{0, 1, 2, 4, 8, 16, 32, 64, 124, 184}
		for i := range want {
			want[i] *= time.Second
		}
		if got := lookups.Times("a"); !slices.Equal(got, want) {
			t.Errorf("asked at %v, want %v", got, want)
		}
		if !consumeChange(r) {
			t.Error("a failure must signal a change, so that it is reported for the Service")
		}
		expectResolutions(t, r, "a 10.0.0.1 fd00::1 err=asking 10.0.0.53:53: no answer in time")
		// A success clears the error and resets the back-off, so the next failure is retried after one second.
		lookups.Set("a", lookupResult{v4: withAddresses(time.Second, "10.0.0.1"), v6: withAddresses(time.Second, "fd00::1")})
		script.After(time.Minute)
		expectResolutions(t, r, "a 10.0.0.1 fd00::1")
		lookups.Set("a", failedLookup("again"))
		script.After(1500 * time.Millisecond) // the TTL of one second expires, and the lookup fails
		lookupsBefore := len(lookups.Times("a"))
		script.After(time.Second)
		if got := len(lookups.Times("a")); got != lookupsBefore+1 {
			t.Errorf("after a success the back-off must start anew: %d lookups in a second", got-lookupsBefore)
		}
	})
}

// A failed AAAA query keeps the previous IPv6 address, and an empty reply removes it. If both replies are empty, the lookup has failed.
func TestAddressFamiliesFailIndependently(t *testing.T) {
	withRunningResolver(t, Config{}, func(r *Resolver, lookups *fakeLookups) {
		lookups.Set("a", lookupResult{v4: withAddresses(time.Second, "10.0.0.1"), v6: withAddresses(time.Second, "fd00::1")})
		r.Want([]string{"a"})
		script.After(0)
		lookups.Set("a", lookupResult{v4: withAddresses(time.Second, "10.0.0.2"), v6: familyResult{err: errNoSuchName}})
		script.After(time.Second)
		expectResolutions(t, r, "a 10.0.0.2 fd00::1")
		lookups.Set("a", lookupResult{v4: withAddresses(time.Second, "10.0.0.2"), v6: familyResult{}})
		script.After(time.Second)
		expectResolutions(t, r, "a 10.0.0.2")
		lookups.Set("a", lookupResult{})
		script.After(time.Second)
		expectResolutions(t, r, "a 10.0.0.2 err="+errNoAddresses.Error())
	})
}

func TestWantDropsAndAdds(t *testing.T) {
	withRunningResolver(t, Config{}, func(r *Resolver, lookups *fakeLookups) {
		for _, name := range []string{"a", "b", "c"} {
			lookups.Set(name, lookupResult{v4: withAddresses(10*time.Second, "10.0.0.1")})
		}
		r.Want([]string{"b", "a"})
		script.After(0)
		expectResolutions(t, r, "a 10.0.0.1", "b 10.0.0.1")
		r.Want([]string{"c", "b"})
		script.After(time.Second)
		expectResolutions(t, r, "b 10.0.0.1", "c 10.0.0.1")
		if got := len(lookups.Times("b")); got != 1 {
			t.Errorf("a name that stays wanted must not be asked before its TTL is over, asked %d times", got)
		}
		r.Want(nil)
		script.After(time.Minute)
		expectResolutions(t, r)
		if got := len(lookups.Times("a")); got != 1 {
			t.Errorf("a dropped name was asked %d times", got)
		}
	})
}

func TestResultOfRemovedNameIsDiscarded(t *testing.T) {
	withRunningResolver(t, Config{}, func(r *Resolver, lookups *fakeLookups) {
		lookups.SetDelay(2 * time.Second)
		lookups.Set("a", lookupResult{v4: withAddresses(time.Second, "10.0.0.1")})
		r.Want([]string{"a"})
		script.After(time.Second)
		r.Want([]string{})
		script.After(5 * time.Second)
		expectResolutions(t, r)
	})
}

func TestConcurrencyIsBounded(t *testing.T) {
	withRunningResolver(t, Config{Concurrency: 3}, func(r *Resolver, lookups *fakeLookups) {
		lookups.SetDelay(time.Second)
		var names []string
		for c := 'a'; c < 'a'+10; c++ {
			names = append(names, string(c))
			lookups.Set(string(c), lookupResult{v4: withAddresses(time.Hour, "10.0.0.1")})
		}
		r.Want(names)
		script.After(4 * time.Second) // 10 lookups of 1 s each, 3 at a time
		if _, peak := lookups.Running(); peak != 3 {
			t.Errorf("%d lookups at once, want 3", peak)
		}
		if got := len(r.Resolutions()); got != 10 {
			t.Errorf("%d of 10 names answered after 4 s", got)
		}
	})
}

// Names that are set before Run must be looked up. Run must return when its context ends, even while those lookups still hang.
func TestWantBeforeRunAndRunEndsWithLookupsUnderWay(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		lookups := script.New[string, lookupResult]()
		lookups.SetDelay(time.Hour)
		r := New(Config{})
		r.lookup = lookups.Call
		r.Want([]string{"a", "b"})
		ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
		defer cancel()
		if err := r.Run(ctx); err != nil {
			t.Fatal(err)
		}
		if got := len(lookups.Times("a")); got != 1 {
			t.Errorf("the name was looked up %d times, want once", got)
		}
	})
}

func TestAnswersAreCapped(t *testing.T) {
	var many []netip.Addr
	address := netip.MustParseAddr("10.0.0.0")
	for range 1000 {
		many = append(many, address)
		address = address.Next()
	}
	slices.Reverse(many)
	if got := mergeAddresses(many, nil); len(got) != maxAddresses || got[0].String() != "10.0.0.0" {
		t.Errorf("got %d addresses starting at %v, want the lowest %d", len(got), got[0], maxAddresses)
	}
}
