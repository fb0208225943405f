package compose_test

import (
	"fmt"
	"net/netip"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"
	networkingv1 "k8s.io/api/networking/v1"

	"headgate/gateway/compose"
	"headgate/gateway/compose/composetest"
	"headgate/gateway/model"
	"headgate/gateway/problem"
	"headgate/gateway/snapshot"
	"headgate/internal/sorted"
)

func snapshotWithHosts(hosts int) *snapshot.Snapshot {
	s := &snapshot.Snapshot{}
	for i := range hosts {
		key := snapshot.Key{Namespace: fmt.Sprintf("ns-%03d", i/100), Name: fmt.Sprintf("app-%05d", i)}
		s.Ingresses = append(s.Ingresses, appIngress(key, i, "/path/%d"))
		s.Services = append(s.Services, &snapshot.Service{
			Key: key, Type: snapshot.ServiceClusterIP,
			Ports: []snapshot.ServicePort{{Name: "http", Number: 80, Protocol: "TCP"}},
		})
		s.EndpointSlices = s.EndpointSlices.With(appSlice(key, i, 5))
	}
	return s
}

// pathFormat is filled in with 0 to 4.
func appIngress(key snapshot.Key, i int, pathFormat string) *snapshot.Ingress {
	prefix := networkingv1.PathTypePrefix
	rule := networkingv1.IngressRule{Host: fmt.Sprintf("app-%05d.example", i)}
	rule.HTTP = &networkingv1.HTTPIngressRuleValue{}
	for p := range 5 {
		rule.HTTP.Paths = append(rule.HTTP.Paths, networkingv1.HTTPIngressPath{
			Path: fmt.Sprintf(pathFormat, p), PathType: &prefix,
			Backend: networkingv1.IngressBackend{Service: &networkingv1.IngressServiceBackend{
				Name: key.Name, Port: networkingv1.ServiceBackendPort{Number: 80},
			}},
		})
	}
	return &snapshot.Ingress{
		// The modulus makes the order of creation differ from the order of the names.
		Key: key, UID: "u-" + key.String(), Created: time.Unix(int64(i%977), 0),
		Annotations: map[string]string{"kubernetes.io/ingress.class": "headgate"},
		Spec:        networkingv1.IngressSpec{Rules: []networkingv1.IngressRule{rule}},
	}
}

func appSlice(key snapshot.Key, i, endpoints int) *snapshot.EndpointSlice {
	s := &snapshot.EndpointSlice{
		Namespace: key.Namespace, Name: key.Name + "-1", Service: key,
		Ports: []snapshot.EndpointPort{{Name: "http", Number: 8080, Protocol: "TCP"}},
	}
	for e := range endpoints {
		s.Endpoints = append(s.Endpoints, snapshot.Endpoint{
			Addresses: []netip.Addr{netip.AddrFrom4([4]byte{10, byte(i >> 8), byte(i), byte(e + 1)})}, Ready: true, Serving: true,
		})
	}
	return s
}

func withReplaced[T any](list []*T, n int, replacement *T) []*T {
	list = slices.Clone(list)
	list[n] = replacement
	return list
}

func TestRouteDefaults(t *testing.T) {
	r := compose.New(composetest.Defaults()).Build(snapshotWithHosts(1), composetest.Now())
	want := &model.Route{
		Match:        model.Match{Path: model.PathMatch{Type: model.PathPrefix, Value: "/path/0"}},
		Backends:     []model.Backend{{Upstream: "ns-000/app-00000/80", Weight: 1}},
		Timeouts:     model.Timeouts{Connect: 5 * time.Second, Send: time.Minute, Read: time.Minute},
		Retry:        model.Retry{Tries: 3},
		MaxBodyBytes: 1 << 20,
		Source:       model.Source{Kind: "Ingress", Namespace: "ns-000", Name: "app-00000", Service: "app-00000", Port: "80"},
	}
	if diff := cmp.Diff(want, r.Model.Hosts[0].Routes[0]); diff != "" {
		t.Errorf("route (-want +got):\n%s", diff)
	}
	if got := r.Model.Upstreams.Slice()[0]; got.Algorithm != model.Adaptive || got.Peers[0].Weight != 1 {
		t.Errorf("upstream %+v", got)
	}
}

// The code that encodes the model for nginx detects changes by comparing pointers. So an unchanged host or upstream must keep its pointer
// from one build to the next, and a changed one must get a new pointer.
func TestOnlyChangedObjectsGetNewPointers(t *testing.T) {
	builder := compose.New(composetest.Defaults())
	s := snapshotWithHosts(20)
	first := builder.Build(s, composetest.Now())

	host7Key := s.Ingresses[7].Key
	fewerEndpoints := *s
	fewerEndpoints.EndpointSlices = s.EndpointSlices.With(appSlice(host7Key, 7, 2))
	// Also replace an Ingress and a Service by equal copies, as a resync with the API server does. That must not count as a change.
	fewerEndpoints.Ingresses = withReplaced(s.Ingresses, 3, appIngress(s.Ingresses[3].Key, 3, "/path/%d"))
	fewerEndpoints.Services = withReplaced(s.Services, 4, &snapshot.Service{
		Meta: s.Services[4].Meta, Type: s.Services[4].Type, Ports: s.Services[4].Ports,
	})
	second := builder.Build(&fewerEndpoints, composetest.Now())

	if !slices.Equal(first.Model.Hosts, second.Model.Hosts) {
		t.Error("a host got a new pointer although none changed")
	}
	for i, u := range second.Model.Upstreams.Slice() {
		changed := u != first.Model.Upstreams.Slice()[i]
		if wantChanged := i == 7; changed != wantChanged {
			t.Errorf("upstream %s: new pointer: %v, want %v", u.ID, changed, wantChanged)
		}
	}
	if len(first.Model.Upstreams.Slice()[7].Peers) != 5 || len(second.Model.Upstreams.Slice()[7].Peers) != 2 {
		t.Error("an earlier model was changed, or the new one was not")
	}

	edited := appIngress(host7Key, 5, "/new/%d") // The key names both the Ingress and its Service.
	edited.Key = s.Ingresses[5].Key              // So restore the name of the Ingress.
	newPaths := fewerEndpoints
	newPaths.Ingresses = withReplaced(fewerEndpoints.Ingresses, 5, edited)
	third := builder.Build(&newPaths, composetest.Now())
	for i, h := range third.Model.Hosts {
		changed := h != second.Model.Hosts[i]
		if wantChanged := i == 5; changed != wantChanged {
			t.Errorf("host %s: new pointer: %v, want %v", h.Name, changed, wantChanged)
		}
	}
}

// If nginx rejects a profile (a set of proxy settings), all routes that use it become unavailable.
func TestRejectProfile(t *testing.T) {
	options := composetest.Defaults()
	options.ProfileName = func(p model.Profile) string { return string(p.BodyClass) }
	options.DefaultMaxBodyBytes = 16 << 20
	builder := compose.New(options)
	s := snapshotWithHosts(1)
	builder.Build(s, composetest.Now())
	builder.RejectProfile("", "the default is never rejected") // "" names the default profile, so this call is ignored
	builder.RejectProfile("16m", `unknown directive "x"`)
	r := builder.Build(s, composetest.Now())
	for _, route := range r.Model.Hosts[0].Routes {
		if route.Unavailable == "" || len(route.Backends) > 0 {
			t.Errorf("route %s is served with a rejected profile", route.Match.Path.Value)
		}
	}
	if len(r.Problems) != 5 {
		t.Fatalf("problems %v, want one for each of the five paths", r.Problems)
	}
	if p := r.Problems[0]; p.Reason != problem.ConfigRejected || !strings.Contains(p.Message, `unknown directive "x"`) {
		t.Errorf("problem %v, want ConfigRejected with nginx's message", p)
	}
	if r.Model.Upstreams.Len() != 0 {
		t.Errorf("upstreams that nobody uses: %v", r.Model.Upstreams.Slice())
	}
}

func TestLastGoodOverRestart(t *testing.T) {
	s := snapshotWithHosts(3)
	builder := compose.New(composetest.Defaults())
	builder.Build(s, composetest.Now())
	// The unrelated list Classless is empty rather than nil in every state.
	emptyState := compose.PersistentState{Kept: snapshot.Kept{Classless: []snapshot.Key{}}}
	if kept := builder.PersistentState(); !kept.Equal(emptyState) {
		t.Errorf("last good versions although none is broken: %v", kept)
	}
	broken := appIngress(s.Ingresses[1].Key, 1, "/new/%d")
	broken.Annotations["nginx.ingress.kubernetes.io/use-regex"] = "perhaps" // not a valid boolean
	next := *s
	next.Ingresses = withReplaced(s.Ingresses, 1, broken)
	before := builder.Build(&next, composetest.Now())
	kept := builder.PersistentState()
	versionBeforeEdit := s.Ingresses[1:2]
	if !kept.Equal(compose.PersistentState{Kept: snapshot.Kept{Ingresses: versionBeforeEdit, Classless: []snapshot.Key{}}}) {
		t.Fatalf("last good versions %v", kept)
	}

	restarted := compose.New(composetest.Defaults())
	restarted.Restore(kept)
	after := restarted.Build(&next, composetest.Now())
	if diff := cmp.Diff(string(composetest.Dump(before)), string(composetest.Dump(after))); diff != "" {
		t.Errorf("the model changed over a restart (-before +after):\n%s", diff)
	}
	if got := after.Model.Hosts[1].Routes[0].Match.Path.Value; got != "/path/0" {
		t.Errorf("served path %q, want that of the last good version", got)
	}
}

// A Service's annotations and a Secret for backend TLS become invalid. After a restart, their last good versions must still be used, even
// if the Secret is missing.
func TestLastGoodServiceAndSecretSurviveRestart(t *testing.T) {
	snapshotWith := func(manifests string) *snapshot.Snapshot {
		t.Helper()
		s, err := composetest.Snapshot([]byte(fmt.Sprintf(`kind: Ingress
metadata: {namespace: ns, name: i, annotations: {kubernetes.io/ingress.class: headgate, nginx.ingress.kubernetes.io/backend-protocol: HTTPS,
  nginx.ingress.kubernetes.io/proxy-ssl-secret: ns/peers, nginx.ingress.kubernetes.io/use-regex: "true"}}
spec: {rules: [{host: a.example, http: {paths: [{path: "/[a-z]+", pathType: ImplementationSpecific,
    backend: {service: {name: s, port: {number: 443}}}}]}}]}
---
%s`, manifests)))
		if err != nil {
			t.Fatal(err)
		}
		return s
	}
	service := func(uid, algorithm string) string {
		return fmt.Sprintf("kind: Service\nmetadata: {namespace: ns, name: s, uid: %s, annotations: {headgate.io/load-balance: %s}}\n"+
			"spec: {ports: [{port: 443}]}\n---\n", uid, algorithm)
	}
	const validSecret = "kind: TestCertificate\nmetadata: {namespace: ns, name: peers}\ndnsNames: [peer.example]\n"
	const invalidSecret = "kind: Secret\ntype: Opaque\nmetadata: {namespace: ns, name: peers}\ndata: {tls.crt: Z2FyYmFnZQ==}\n"
	buildWithRegexes := func(builder *compose.Builder, s *snapshot.Snapshot) *compose.Result {
		t.Helper()
		r := builder.Build(s, composetest.Now())
		verdicts := map[string]string{}
		for _, pattern := range r.UnvalidatedRegexes {
			verdicts[pattern] = "" // an empty error message means that the pattern is valid
		}
		builder.StoreRegexVerdicts(verdicts)
		return builder.Build(s, composetest.Now())
	}
	builder := compose.New(composetest.Defaults())
	good := buildWithRegexes(builder, snapshotWith(service("u1", "p2c")+validSecret))
	if len(good.Model.Identities) != 1 || good.Model.Upstreams.Slice()[0].Algorithm != model.PowerOfTwo {
		t.Fatalf("identities %v, upstream %+v", good.Model.Identities, good.Model.Upstreams.Slice()[0])
	}
	// A Service is stored only while it is invalid. A Secret for backend TLS is always stored, in case it cannot be read after a restart.
	if kept := builder.PersistentState(); len(kept.Services) != 0 || len(kept.BackendSecrets) != 1 {
		t.Errorf("with valid objects, want only the Secret to be stored: %+v", kept)
	}
	broken := snapshotWith(service("u1", "best") + invalidSecret) // "best" is not a valid algorithm
	before := buildWithRegexes(builder, broken)
	kept := builder.PersistentState()
	if again := builder.PersistentState(); !again.Equal(kept) {
		t.Error("PersistentState returned a different state although nothing changed")
	}
	// Restart once with the invalid Secret, and once without any Secret. The regex path makes this harder. Until the proxy has validated the
	// regex, the path is not served, so the first build uses neither the Service nor the Secret. The Builder must still keep their last good
	// versions for the second build.
	withoutSecret := snapshotWith(service("u1", "best"))
	for name, s := range map[string]*snapshot.Snapshot{"broken": broken, "missing": withoutSecret} {
		restarted := compose.New(composetest.Defaults())
		restarted.Restore(kept)
		after := buildWithRegexes(restarted, s)
		if diff := cmp.Diff(before.Model, after.Model, cmp.Transformer("Slice", sorted.List[*model.Upstream].Slice)); diff != "" {
			t.Errorf("%s: the model changed over a restart (-before +after):\n%s", name, diff)
		}
		if got := restarted.PersistentState(); len(got.Services) != 1 || len(got.BackendSecrets) != 1 {
			t.Errorf("%s: kept after the restart: %+v", name, got)
		}
	}
	// A new Service with the same name but another UID must not inherit the old annotations.
	restarted := compose.New(composetest.Defaults())
	restarted.Restore(kept)
	recreated := buildWithRegexes(restarted, snapshotWith(service("u2", "best")+validSecret))
	if recreated.Model.Upstreams.Slice()[0].Algorithm == model.PowerOfTwo {
		t.Error("another Service of the name inherits the annotations of its predecessor")
	}
	r := buildWithRegexes(restarted, &snapshot.Snapshot{})
	if len(restarted.PersistentState().BackendSecrets) != 0 || len(r.BackendSecrets) != 0 {
		t.Errorf("a Secret that nobody names is kept: %v", r.BackendSecrets)
	}
}

// Warnings about a certificate's validity period must follow the clock, even if no object changes.
func TestCertificateTime(t *testing.T) {
	s, err := composetest.Snapshot([]byte(`kind: Ingress
metadata: {namespace: ns, name: i, annotations: {kubernetes.io/ingress.class: headgate}}
spec: {tls: [{hosts: [a.example], secretName: c}], rules: [{host: a.example}]}
---
kind: TestCertificate
metadata: {namespace: ns, name: c}
dnsNames: [a.example]
notBefore: "2026-03-01T00:00:00Z"
notAfter: "2026-05-01T00:00:00Z"
`))
	if err != nil {
		t.Fatal(err)
	}
	builder := compose.New(composetest.Defaults())
	var certificate *model.Certificate
	for _, step := range []struct {
		now  string
		want problem.Reason
	}{
		{"2026-03-01T00:00:00Z", ""}, // the first valid second
		{"2026-05-01T00:00:00Z", ""}, // the last valid second
		{"2026-05-01T00:00:01Z", problem.CertificateExpired},
		{"2027-01-01T00:00:00Z", problem.CertificateExpired},
		{"2026-04-01T00:00:00Z", ""}, // the clock is set back
		{"2026-02-28T23:59:59Z", problem.CertificateNotYetValid},
		{"2026-03-01T00:00:00Z", ""},
	} {
		now, err := time.Parse(time.RFC3339, step.now)
		if err != nil {
			t.Fatal(err)
		}
		r := builder.Build(s, now)
		var got problem.Reason
		if len(r.Problems) > 0 {
			got = r.Problems[0].Reason
		}
		if got != step.want || len(r.Problems) > 1 {
			t.Errorf("at %s: problems %v, want reason %q", step.now, r.Problems, step.want)
		}
		if certificate != nil && r.Model.Certificates[0] != certificate {
			t.Errorf("at %s: the certificate got a new pointer", step.now)
		}
		certificate = r.Model.Certificates[0]
	}
}

func TestListenersAreSorted(t *testing.T) {
	options := composetest.Defaults()
	for _, a := range []string{"[::]:80", "0.0.0.0:443", "0.0.0.0:80"} {
		options.Listeners = append(options.Listeners, model.Listener{Address: netip.MustParseAddrPort(a)})
	}
	r := compose.New(options).Build(&snapshot.Snapshot{}, composetest.Now())
	var got []string
	for _, l := range r.Model.Listeners {
		got = append(got, l.Address.String())
	}
	if want := []string{"0.0.0.0:80", "0.0.0.0:443", "[::]:80"}; !slices.Equal(got, want) {
		t.Errorf("listeners %v, want %v", got, want)
	}
}

func TestUnusedRegexVerdictsAreEvicted(t *testing.T) {
	s, err := composetest.Snapshot([]byte(`kind: Ingress
metadata: {namespace: ns, name: i, annotations: {kubernetes.io/ingress.class: headgate, nginx.ingress.kubernetes.io/use-regex: "true"}}
spec: {rules: [{host: a.example, http: {paths: [{path: "/[a]", backend: {service: {name: s, port: {number: 80}}}}]}}]}
`))
	if err != nil {
		t.Fatal(err)
	}
	builder := compose.New(composetest.Defaults())
	verdicts := map[string]string{"/[a]": ""} // maps each pattern to its error; "" means valid
	for i := range 20_000 {
		verdicts[fmt.Sprintf("/[%d]", i)] = ""
	}
	builder.StoreRegexVerdicts(verdicts)
	if r := builder.Build(s, composetest.Now()); len(r.UnvalidatedRegexes) != 0 {
		t.Errorf("a verdict in use was evicted: %v", r.UnvalidatedRegexes)
	}
	// That build has evicted the unused patterns. Add an Ingress that uses five of them, /[0] to /[4], which must be validated again.
	next := appIngress(snapshot.Key{Namespace: "ns", Name: "j"}, 1, "/[%d]")
	next.Annotations["nginx.ingress.kubernetes.io/use-regex"] = "true"
	more := &snapshot.Snapshot{Ingresses: append(slices.Clone(s.Ingresses), next)}
	if r := builder.Build(more, composetest.Now()); len(r.UnvalidatedRegexes) != 5 {
		t.Errorf("unknown regexes %v, want the five that were evicted while unused", r.UnvalidatedRegexes)
	}
}

// BenchmarkFull builds 10,000 Ingresses of five paths with 50,000 endpoints from nothing (budget: 1 s).
func BenchmarkFull(b *testing.B) {
	s := snapshotWithHosts(10_000)
	for b.Loop() {
		compose.New(composetest.Defaults()).Build(s, composetest.Now())
	}
}

// BenchmarkOneEndpoint changes one EndpointSlice of 10,000. The budget is 20 ms, including the steps after the build.
func BenchmarkOneEndpoint(b *testing.B) {
	s := snapshotWithHosts(10_000)
	builder := compose.New(composetest.Defaults())
	builder.Build(s, composetest.Now())
	for n := 0; b.Loop(); n++ {
		next := *s
		endpointCount := 4 + n%2 // alternates, so that every build sees a change
		next.EndpointSlices = s.EndpointSlices.With(appSlice(s.Services[5_000].Key, 5_000, endpointCount))
		builder.Build(&next, composetest.Now())
	}
}

// BenchmarkOneIngress changes one Ingress of 10,000. The budget is 20 ms, including the steps after the build.
func BenchmarkOneIngress(b *testing.B) {
	s := snapshotWithHosts(10_000)
	builder := compose.New(composetest.Defaults())
	builder.Build(s, composetest.Now())
	for n := 0; b.Loop(); n++ {
		next := *s
		pathFormat := "/a/%d"
		if n%2 == 1 {
			pathFormat = "/b/%d"
		}
		changed := appIngress(s.Ingresses[5_000].Key, 5_000, pathFormat)
		next.Ingresses = withReplaced(s.Ingresses, 5_000, changed)
		builder.Build(&next, composetest.Now())
	}
}
