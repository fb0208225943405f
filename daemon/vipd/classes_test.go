package vipd

import (
	"context"
	"encoding/json"
	"fmt"
	"net/netip"
	"strings"
	"testing"

	"headgate/config"
	"headgate/sync/nginx/luapush"
)

func TestTheAddressOfAClassWaitsForTheProxy(t *testing.T) {
	const known = `{"revision": 2, "classes": {"192.0.2.20": "public"}}`
	for name, c := range map[string]struct {
		states                    []string
		wantWithheld, wantProblem bool
	}{
		"nginx has not responded":   {wantWithheld: true},
		"nginx has no routes yet":   {states: []string{`{"revision": 0}`}, wantWithheld: true},
		"nginx lacks the class":     {states: []string{`{"revision": 1, "classes": {}}`}, wantWithheld: true, wantProblem: true},
		"nginx learns the class":    {states: []string{`{"revision": 1, "classes": {}}`, known}},
		"nginx reports no classes":  {states: []string{`{"revision": 1}`}, wantWithheld: true, wantProblem: true},
		"the class is then renamed": {states: []string{known, strings.Replace(known, "public", "www", 1)}},
		"nginx has another class there": {
			states: []string{strings.Replace(known, "public", "internal", 1)}, wantWithheld: true, wantProblem: true,
		},
	} {
		t.Run(name, func(t *testing.T) {
			settings := config.Default()
			settings.VIP.Interface, settings.VIP.Addresses = "eth0", []string{"192.0.2.10", "192.0.2.20"}
			settings.IngressClasses = []config.IngressClass{
				{Name: "public", Addresses: []netip.Addr{netip.MustParseAddr("192.0.2.20"), netip.MustParseAddr("192.0.2.30")}},
			}
			var withheld []netip.Addr
			guard := newClassGuard(settings, func(_ context.Context, addresses []netip.Addr) { withheld = addresses })
			withheld = guard.addresses()
			for _, text := range c.states {
				var state luapush.State
				if err := json.Unmarshal([]byte(text), &state); err != nil {
					t.Fatal(err)
				}
				guard.observe(t.Context(), state)
			}
			if got, want := fmt.Sprint(withheld), map[bool]string{true: "[192.0.2.20]", false: "[]"}[c.wantWithheld]; got != want {
				t.Errorf("%s is withheld, want %s", got, want)
			}
			if problems := guard.problems(); (len(problems) > 0) != c.wantProblem {
				t.Errorf("the problems are %q", problems)
			}
		})
	}
}
