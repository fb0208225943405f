package groupsync

import (
	"fmt"
	"maps"
	"net/netip"
	"slices"
	"strings"
	"testing"

	"headgate/component"
	"headgate/config"
	"headgate/gateway/compose"
	"headgate/gateway/compose/composetest"
	"headgate/gateway/filter/authenticate/provider"
	"headgate/gateway/jwk"
	"headgate/gateway/luastate"
	"headgate/gateway/model"
	"headgate/gateway/nginxconf"
	"headgate/gateway/snapshot"
	"headgate/group/drift"
	"headgate/sync/reconcile"
	"headgate/sync/source/manifeststore"
)

func hostWith(t *testing.T, loop reconcile.Status) *component.Host {
	t.Helper()
	store, err := manifeststore.Open(t.TempDir())
	if err != nil {
		t.Fatal(err)
	}
	return &component.Host{
		CurrentConfig:  func() *config.Config { return new(config.Default()) },
		CurrentOptions: func() *compose.Options { return &compose.Options{} },
		CurrentIncludes: func() []nginxconf.Include {
			return []nginxconf.Include{{Context: nginxconf.HTTPContext, Name: "site.conf"}}
		},
		LoopStatus: func() reconcile.Status { return loop },
		Manifests:  manifeststore.NewOverlay(store),
	}
}

// proxyFactsOf returns the facts about the proxy of host number 1 or 2, keyed by the name of the fact, such as "host shop.test".
//
// The host's routes have a policy that validates JWTs. The two hosts differ only in their local results: they have fetched the identity
// provider's keys at different times, and have resolved its name to different addresses. The policy applies to an Ingress, and to a
// hostname with so many rules that the proxy gets them in several objects, called pages.
func proxyFactsOf(t *testing.T, hostNumber byte, issuer, audiences string) map[string]string {
	t.Helper()
	w := composetest.NewWorld()
	w.Spec("IngressClass headgate", "controller: headgate.io/ingress")
	w.Spec("Service shop/web", "ports: [{port: 80}]")
	w.Spec("EdgePolicy shop/tokens", fmt.Sprintf("authenticate: [{jwt: {issuer: %q, audiences: [%s]}}]", issuer, audiences))
	w.Apply("Ingress shop/web", `{metadata: {annotations: {headgate.io/policies: tokens}}, spec: {ingressClassName: headgate, rules: [
		{host: shop.test, http: {paths: [{path: /, pathType: Prefix, backend: {service: {name: web, port: {number: 80}}}}]}}]}}`)
	w.Spec("Gateway shop/edge", "gatewayClassName: us", "listeners: [{name: http, protocol: HTTP, port: 80}]")
	for i := range 70 { // a host name with more than 64 routes is split into pages
		w.Spec(fmt.Sprint("HTTPRoute shop/r", i), "parentRefs: [{name: edge}]", "hostnames: [large.test]", fmt.Sprintf(
			`rules: [{matches: [{path: {value: /%d}}], backendRefs: [{name: web, port: 80}],
			filters: [{type: ExtensionRef, extensionRef: {group: headgate.io, kind: EdgePolicy, name: tokens}}]}]`, i))
	}
	firstBuild := w.Build()
	if len(firstBuild.IdentityProviders) != 1 || len(firstBuild.ExternalNames) != 1 {
		t.Fatalf("the providers are %v, the names %v, and the problems %v",
			firstBuild.IdentityProviders, firstBuild.ExternalNames, firstBuild.Problems)
	}
	// The first build only says which keys and which DNS name it needs. Add this host's results for them to a copy of the snapshot, and build
	// again.
	w.Snapshot = new(*w.Snapshot)
	address := netip.AddrFrom4([4]byte{10, 0, 0, hostNumber})
	w.Snapshot.Resolutions = []*snapshot.Resolution{{Name: firstBuild.ExternalNames[0], Addresses: []netip.Addr{address}}}
	w.Snapshot.Providers = []*snapshot.Provider{{
		ID:        firstBuild.IdentityProviders[0].Value.(provider.Provider).Fetch.ID,
		Keys:      []jwk.Key{{ID: "one", Type: "OKP"}},
		KeysSince: int64(hostNumber), // a different time on each host
	}}
	result := w.Build()
	loop := reconcile.Status{Result: result, Objects: w.Snapshot, Pushed: luastate.NewEncoder().Encode(result.Model)}
	if !slices.ContainsFunc(loop.Pushed.Objects(), func(o *luastate.Object) bool { return luastate.IsPage(o.Key) }) {
		t.Fatalf("no host has pages of rules: %v", result.Problems)
	}
	return maps.Collect(facts(hostWith(t, loop)).Items[drift.State])
}

// differingFactNames returns the sorted names of the facts that have different values in a and b, or that only one of them has.
func differingFactNames(a, b map[string]string) (names []string) {
	all := maps.Clone(a)
	maps.Copy(all, b)
	for _, name := range slices.Sorted(maps.Keys(all)) {
		if a[name] != b[name] {
			names = append(names, name)
		}
	}
	return names
}

func TestLocallyFetchedKeysAndAddressesAreNotDrift(t *testing.T) {
	const issuer = "https://id.example.com"
	// With this many audiences, the JWT settings are too large to repeat in each route. They become a separate object, named after its hash.
	var manyAudiences []string
	for i := range 16 {
		manyAudiences = append(manyAudiences, fmt.Sprint(strings.Repeat("a", 200), i))
	}
	for name, audiences := range map[string]string{"a small check": "shop", "a check that is stored once": strings.Join(manyAudiences, ", ")} {
		ours := proxyFactsOf(t, 1, issuer, audiences)
		if names := differingFactNames(ours, proxyFactsOf(t, 2, issuer, audiences)); len(names) > 0 {
			t.Errorf("%s: equal hosts differ in %q", name, names)
		}
		if names := differingFactNames(ours, proxyFactsOf(t, 2, issuer+"/other", audiences)); !slices.Contains(names, "host shop.test") {
			t.Errorf("%s: hosts with different issuers differ only in %q", name, names)
		}
	}
}

func TestAHostThatHasBuiltNothingIsComparedOnlyByWhatItKnows(t *testing.T) {
	h := hostWith(t, reconcile.Status{LastKnownGood: true}) // serves a saved state, and has not read the cluster yet
	parts := slices.Sorted(maps.Keys(facts(h).Items))
	if !slices.Equal(parts, []drift.Part{drift.Configuration, drift.Manifests}) {
		t.Errorf("it is compared by %q, want only its configuration and its manifests", parts)
	}
}

func TestInstalledFilesAreNamed(t *testing.T) {
	// The nginx file comes from hostWith. The country database counts as installed, because the host's options give no reason why it is
	// missing.
	h := hostWith(t, reconcile.Status{Objects: &snapshot.Snapshot{Plugins: []*snapshot.Plugin{{Name: "tenant"}}}})
	files := maps.Collect(facts(h).Items[drift.Files])
	names := slices.Sorted(maps.Keys(files))
	if want := []string{"country database", "nginx file http/site.conf", "plugin tenant.lua"}; !slices.Equal(names, want) {
		t.Errorf("the files are %q, want %q", names, want)
	}
}

func TestAServiceOnTheHostsIsComparedWithoutItsAddresses(t *testing.T) {
	itemsOf := func(addresses ...string) map[string]string {
		r := &compose.Result{ServicesOnHosts: []compose.ServiceOnHosts{{Key: snapshot.Key{Namespace: "shop", Name: "db"}}}}
		r.Model = &model.Model{}
		for _, a := range addresses {
			r.Model.Streams = append(r.Model.Streams,
				&model.Stream{Kind: "Service", Namespace: "shop", Name: "db", Address: netip.MustParseAddrPort(a), Transport: model.TCP})
		}
		return maps.Collect(func(yield func(name, value string) bool) { yieldStreams(r, yield) })
	}
	first := itemsOf("198.51.100.10:5432", "198.51.100.11:5432")
	if second := itemsOf("192.0.2.20:5432"); !maps.Equal(first, second) {
		t.Errorf("the hosts differ: %v and %v", first, second)
	}
	if maps.Equal(first, itemsOf("192.0.2.20:5433")) {
		t.Error("another port makes no difference")
	}
}
