package proxyupdate

import (
	"net/http"
	"testing"
	"testing/synctest"
	"time"
)

// A claim that stayed would keep all other hosts from switching until maxTurn has passed.
func TestAHostThatLosesTheRaceForTheTurnWithdrawsItsClaim(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		handlers := map[string]http.Handler{}
		loser := &turns{channel: &fakeGroup{others: []string{"rival"}, handlers: handlers}}
		rival := &turns{channel: &fakeGroup{others: []string{"loser"}, handlers: handlers}}
		handlers["loser"] = loser.handler()
		// The rival claims the turn right after its first response, which is between the loser's two polls.
		handlers["rival"] = http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			rival.handler().ServeHTTP(w, r)
			rival.claimedUntil.Store(new(time.Now().Add(maxTurn)))
		})

		if loser.take(t.Context()) == "" {
			t.Fatal("a host has got the turn although its rival claims it")
		}
		if obstacle := rival.take(t.Context()); obstacle != "" {
			t.Errorf("the rival cannot get the turn: %s", obstacle)
		}
	})
}
