package compose_test

import (
	"net/netip"
	"testing"

	"headgate/gateway/compose/composetest"
	"headgate/gateway/edgepolicy"
	"headgate/gateway/filter/authenticate/provider"
	"headgate/gateway/snapshot"
	"headgate/gateway/webkey"
)

// No route uses the policy, so its provider is fetched but not pushed.
func TestAPolicyFollowsItsProvider(t *testing.T) {
	w := composetest.NewWorld()
	w.Spec("EdgePolicy a/api", `authenticate: [{jwt: {issuer: "https://id.example", audiences: [shop]}}]`)
	check := func(want edgepolicy.ProviderState) *provider.Fetch {
		t.Helper()
		r := w.Build()
		w.Snapshot = new(*w.Snapshot) // the Builder compares the next one with its own
		if s := r.Policies[0]; s.Provider != want || s.Served == nil || len(r.Providers) != 1 || len(r.Model.Shared) > 0 {
			t.Fatalf("status %+v, want state %d; providers %v; shared %v", s, want, r.Providers, r.Model.Shared)
		}
		return r.Providers[0].Value.(provider.Provider).Fetch
	}
	id, keys := check(edgepolicy.ProviderPending).ID, []webkey.Key{{Type: "OKP"}}

	w.Snapshot.Providers = []*snapshot.Provider{{ID: id, Keys: keys, Origins: []string{"https://keys.example:443"}}}
	if server := check(edgepolicy.ProviderReady).Servers["https://keys.example:443"]; server.Upstream == "" {
		t.Errorf("the server of the keys is %+v", server)
	}
	w.Snapshot.Resolutions = []*snapshot.Resolution{{Name: "keys.example", Addresses: []netip.Addr{netip.MustParseAddr("224.0.0.1")}}}
	if server := check(edgepolicy.ProviderReady).Servers["https://keys.example:443"]; server.Upstream != "" || server.Refused == "" {
		t.Errorf("with a refused address, the server of the keys is %+v", server)
	}
	w.Snapshot.Providers = []*snapshot.Provider{{ID: id, Keys: keys, Err: "it is down"}}
	check(edgepolicy.ProviderFailing)

	w.Snapshot.EdgePolicies = nil
	if r := w.Build(); len(r.Providers) > 0 || len(r.ExternalNames) > 0 {
		t.Errorf("without the policy: providers %v, names %v", r.Providers, r.ExternalNames)
	}
}
