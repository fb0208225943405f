package compose_test

import (
	"fmt"
	"net/netip"
	"strings"
	"testing"

	"headgate/gateway/compose/composetest"
	"headgate/gateway/edgepolicy"
	"headgate/gateway/filter/authenticate/provider"
	"headgate/gateway/jwk"
	"headgate/gateway/model"
	"headgate/gateway/snapshot"
)

// A build does no I/O. It lists the identity providers to fetch and the names to resolve, and the daemon later supplies the results in
// Snapshot.Providers and Snapshot.Resolutions. These tests fill in those results by hand.

// The status of a JWT policy follows the state of its identity provider: pending, ready, failing. No route uses the policy, so the
// provider's keys are fetched but not sent to nginx (Model.Shared stays empty).
func TestAPolicyFollowsItsProvider(t *testing.T) {
	w := composetest.NewWorld()
	w.Spec("EdgePolicy a/api", `authenticate: [{jwt: {issuer: "https://id.example", audiences: [shop]}}]`)
	expectState := func(want edgepolicy.ProviderState) *provider.Fetch {
		t.Helper()
		r := w.Build()
		// The test edits the snapshot next. It must edit a copy, because the Builder keeps the old snapshot to detect changes.
		w.Snapshot = new(*w.Snapshot)
		if status := r.Policies[0]; status.Provider != want || status.Served == nil {
			t.Fatalf("status %+v, want a served policy with the provider state %d", status, want)
		}
		if len(r.IdentityProviders) != 1 {
			t.Fatalf("providers %v, want one", r.IdentityProviders)
		}
		if len(r.Model.Shared) > 0 {
			t.Fatalf("nginx gets %v, although no route uses the policy", r.Model.Shared)
		}
		return r.IdentityProviders[0].Value.(provider.Provider).Fetch
	}
	id := expectState(edgepolicy.ProviderPending).ID
	const keyServer = "https://keys.example:443"
	keys := []jwk.Key{{Type: "OKP"}} // any key will do; OKP is the JWK type of Ed25519 keys
	w.Snapshot.Providers = []*snapshot.Provider{{ID: id, Keys: keys, Origins: []string{keyServer}}}
	server := expectState(edgepolicy.ProviderReady).Servers[keyServer]
	if server.Upstream == "" {
		t.Errorf("the key server has no upstream: %+v", server)
	}
	// The key server resolves to a multicast address, which must never be called.
	w.Snapshot.Resolutions = []*snapshot.Resolution{{Name: "keys.example", Addresses: []netip.Addr{netip.MustParseAddr("224.0.0.1")}}}
	server = expectState(edgepolicy.ProviderReady).Servers[keyServer]
	if server.Upstream != "" || server.RefusalReason == "" {
		t.Errorf("the key server is %+v, want a refusal instead of an upstream", server)
	}
	// A later fetch fails, while the earlier keys are still known.
	w.Snapshot.Providers = []*snapshot.Provider{{ID: id, Keys: keys, Err: "it is down"}}
	expectState(edgepolicy.ProviderFailing)

	w.Snapshot.EdgePolicies = nil
	if r := w.Build(); len(r.IdentityProviders) > 0 || len(r.ExternalNames) > 0 {
		t.Errorf("without the policy: providers %v, names %v", r.IdentityProviders, r.ExternalNames)
	}
}

// If DNS does not know the name of an identity provider, headgate calls the provider through one of its own listeners. Any namespace can
// cause such calls by writing a policy. So the calls must not use loopback, where they would pass an allow-list that admits only 127.0.0.1.
func TestAProviderWithoutDNSIsNotCalledOverLoopback(t *testing.T) {
	for _, c := range []struct {
		name, listener string
		hostAddresses  []string
		want           string // the printed list of addresses at which the provider is called
	}{
		{"IPv4", "0.0.0.0:443", []string{"127.0.0.1", "169.254.0.7", "2001:db8::7", "198.51.100.7"}, "[198.51.100.7:443]"},
		{"IPv6", "[::]:443", []string{"::1", "fe80::7", "198.51.100.7", "2001:db8::7"}, "[[2001:db8::7]:443]"},
		// 198.51.100.1 is a virtual IP address (VIP), which can move to another host.
		{"a VIP may move away", "0.0.0.0:443", []string{"198.51.100.1", "198.51.100.7"}, "[198.51.100.7:443]"},
		{"a listener on one address", "198.51.100.8:443", []string{"198.51.100.7", "198.51.100.8"}, "[198.51.100.8:443]"},
		{"a host with only loopback", "0.0.0.0:443", []string{"127.0.0.1"}, "[]"},
	} {
		w := composetest.NewWorld()
		w.Options.Listeners = []model.Listener{{Scheme: model.HTTPS, Address: netip.MustParseAddrPort(c.listener)}}
		w.Options.VIPs = []netip.Addr{netip.MustParseAddr("198.51.100.1")}
		for _, address := range c.hostAddresses {
			w.Options.OwnAddresses = append(w.Options.OwnAddresses, netip.MustParseAddr(address))
		}
		w.Spec("EdgePolicy a/api", `authenticate: [{jwt: {issuer: "https://id.example", audiences: [shop]}}]`)
		w.Snapshot.Resolutions = []*snapshot.Resolution{{Name: "id.example", Err: "no such name", Unknown: true}}

		var called []netip.AddrPort
		for upstream := range w.Build().Model.Upstreams.All() {
			for _, peer := range upstream.Peers {
				called = append(called, peer.Address)
			}
		}
		if got := fmt.Sprint(called); got != c.want {
			t.Errorf("%s: the provider is called at %s, want %s", c.name, got, c.want)
		}
	}
}

func TestKeysThatCannotWorkGetAWarning(t *testing.T) {
	expectWarning := func(w *composetest.World, want string) {
		t.Helper()
		problems := w.Build().Problems
		if want == "" && len(problems) == 0 {
			return
		}
		if want == "" || len(problems) != 1 || !problems[0].Warning || !strings.Contains(problems[0].Message, want) {
			t.Errorf("got the problems %v, want the warning %q", problems, want)
		}
	}
	secret := strings.Repeat("s", jwk.MinSecretBytes)
	for value, want := range map[string]string{secret: "", secret + "\n": "ends in a line break", "\xff" + secret + "\n": ""} {
		w := composetest.NewWorld()
		w.Put("Secret a/keys", &snapshot.Secret{Type: "Opaque", Data: snapshot.SecretData{"k.hmac": []byte(value)}})
		w.Spec("EdgePolicy a/api", `authenticate: [{jwt: {issuer: shop, audiences: [shop], secret: keys}}]`)
		expectWarning(w, want)
	}
	w := composetest.NewWorld()
	w.Spec("EdgePolicy a/api", `authenticate: [{jwt: {issuer: "https://id.example", audiences: [shop]}}]`)
	id := w.Build().IdentityProviders[0].Value.(provider.Provider).Fetch.ID
	w.Snapshot = new(*w.Snapshot)
	w.Snapshot.Providers = []*snapshot.Provider{{ID: id, Keys: []jwk.Key{{Type: "OKP"}}, ExcessKeys: 8}}
	expectWarning(w, "publishes 40 keys, and only the first 32 are used")
}
