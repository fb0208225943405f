package compose

import (
	"fmt"
	"maps"
	"net/netip"
	"reflect"
	"slices"
	"testing"
	"time"

	networkingv1 "k8s.io/api/networking/v1"
	"pgregory.net/rapid"

	"headgate/gateway/claim"
	"headgate/gateway/compose/internal/core"
	"headgate/gateway/model"
	"headgate/gateway/snapshot"
	"headgate/gateway/translate/ingress"
	"headgate/internal/sorted"
)

func ourIngresses() []claim.Source {
	return []claim.Source{ingress.Source{IngressClass: "us", ControllerNames: []string{"us"}}}
}

// world is a small cluster that the property test edits at random. Each edit creates a new object, because the Builder detects changes
// by comparing pointers.
type world struct {
	ingresses      map[snapshot.Key]*snapshot.Ingress
	classes        map[snapshot.Key]*snapshot.IngressClass
	services       map[snapshot.Key]*snapshot.Service
	endpointSlices map[snapshot.Key]*snapshot.EndpointSlice
	secrets        map[snapshot.Key]*snapshot.Secret
	dnsResults     map[snapshot.Key]*snapshot.Resolution
	healthResults  []snapshot.Verdict
	classless      *snapshot.Classless
}

func newWorld() *world {
	return &world{
		ingresses:      map[snapshot.Key]*snapshot.Ingress{},
		classes:        map[snapshot.Key]*snapshot.IngressClass{},
		services:       map[snapshot.Key]*snapshot.Service{},
		endpointSlices: map[snapshot.Key]*snapshot.EndpointSlice{},
		secrets:        map[snapshot.Key]*snapshot.Secret{},
		dnsResults:     map[snapshot.Key]*snapshot.Resolution{},
	}
}

func sortedValues[T any](m map[snapshot.Key]*T) []*T {
	var out []*T
	for _, key := range slices.SortedFunc(maps.Keys(m), snapshot.Key.Compare) {
		out = append(out, m[key])
	}
	return out
}

func (w *world) snapshot() *snapshot.Snapshot {
	return &snapshot.Snapshot{
		Ingresses: sortedValues(w.ingresses), IngressClasses: sortedValues(w.classes), Services: sortedValues(w.services),
		EndpointSlices: sorted.Of(sortedValues(w.endpointSlices)...), Secrets: sortedValues(w.secrets), Resolutions: sortedValues(w.dnsResults),
		HealthCheckResults: w.healthResults, Classless: w.classless,
	}
}

func pick[T any](t *rapid.T, label string, from ...T) T {
	return rapid.SampledFrom(from).Draw(t, label)
}

func oneIn(t *rapid.T, label string, n int) bool {
	return rapid.IntRange(0, n-1).Draw(t, label) == 0
}

// The random objects draw from few values, so that they often conflict. Some values are invalid on purpose.
var (
	someNamespaces = []string{"n", "m"}
	someHosts      = []string{"a.example", "b.example", "*.example", "", "bad_host"}
	somePaths      = []string{"/", "/x", "/x/", "/y.html", "/[0-9]+", "/(", "x"}
	someServices   = []string{"s", "t", "u"}
	someSecrets    = []string{"c", "d"}
)

func (w *world) edit(t *rapid.T, certificates []*snapshot.Secret) {
	namespace := pick(t, "namespace", someNamespaces...)
	remove := oneIn(t, "remove", 5)
	switch pick(t, "kind", "ingress", "ingress", "ingress", "class", "service", "slice", "secret", "dns", "classless") {
	case "ingress":
		key := snapshot.Key{Namespace: namespace, Name: pick(t, "name", "i", "j", "k")}
		replaceOrDelete(w.ingresses, key, remove, func() *snapshot.Ingress { return randomIngress(t, key) })
	case "class":
		key := snapshot.Key{Name: pick(t, "name", "one", "two")}
		replaceOrDelete(w.classes, key, remove, func() *snapshot.IngressClass {
			return &snapshot.IngressClass{
				Key: key, Controller: pick(t, "controller", "us", "them"),
				Default: rapid.Bool().Draw(t, "default"),
			}
		})
	case "service":
		key := snapshot.Key{Namespace: namespace, Name: pick(t, "name", someServices...)}
		replaceOrDelete(w.services, key, remove, func() *snapshot.Service { return randomService(t, key) })
	case "slice":
		key := snapshot.Key{Namespace: namespace, Name: pick(t, "name", "1", "2", "3")}
		replaceOrDelete(w.endpointSlices, key, remove, func() *snapshot.EndpointSlice { return randomEndpointSlice(t, key) })
	case "secret":
		key := snapshot.Key{Namespace: namespace, Name: pick(t, "name", someSecrets...)}
		if oneIn(t, "issued", 4) {
			// Edit the Secret that holds the ACME certificate of a.example or b.example instead.
			key = claim.IssuedKey(model.HostName(pick(t, "name", someHosts[:2]...)))
			certificates = certificates[:len(certificates)-1] // The last test certificate is broken, which an ACME certificate never is.
		}
		replaceOrDelete(w.secrets, key, remove, func() *snapshot.Secret {
			s := *pick(t, "certificate", certificates...)
			s.Key = key
			return &s
		})
	case "classless":
		w.classless = pick(t, "classless", nil, &snapshot.Classless{},
			&snapshot.Classless{Served: []snapshot.Key{{Namespace: "m", Name: "i"}, {Namespace: "n", Name: "i"}, {Namespace: "n", Name: "j"}}})
	case "dns":
		key := snapshot.Key{Name: pick(t, "name", "up.example", "down.example", "u.n.svc.example")}
		replaceOrDelete(w.dnsResults, key, remove, func() *snapshot.Resolution {
			if pick(t, "unknown", false, true) {
				return &snapshot.Resolution{Name: key.Name, Err: "no such host", Unknown: true}
			}
			return &snapshot.Resolution{
				Name:      key.Name,
				Addresses: []netip.Addr{netip.AddrFrom4([4]byte{192, 0, 2, byte(rapid.IntRange(1, 3).Draw(t, "address"))})},
				Err:       pick(t, "error", "", "no such host"),
			}
		})
	}
}

func (w *world) randomizeHealth(t *rapid.T, checks []*Check) {
	if oneIn(t, "skipHealthChecks", 3) {
		return
	}
	verdicts := slices.DeleteFunc(slices.Clone(w.healthResults), func(snapshot.Verdict) bool { return rapid.Bool().Draw(t, "forget") })
	for _, c := range checks {
		for _, p := range c.Peers {
			if oneIn(t, "down", 3) {
				verdicts = append(verdicts, snapshot.Verdict{
					Upstream: string(c.Upstream), Address: p.Address, Down: !oneIn(t, "verdict", 5),
				})
			}
		}
	}
	w.healthResults = verdicts
}

func replaceOrDelete[T any](m map[snapshot.Key]*T, key snapshot.Key, remove bool, create func() *T) {
	if remove {
		delete(m, key)
		return
	}
	m[key] = create()
}

func randomIngress(t *rapid.T, key snapshot.Key) *snapshot.Ingress {
	in := &snapshot.Ingress{
		Meta: snapshot.Meta{
			Key: key, UID: pick(t, "uid", "", "u-"+key.String(), "v-"+key.String()),
			Created: time.Unix(int64(rapid.IntRange(1, 3).Draw(t, "created")), 0),
		},
		Annotations: map[string]string{},
	}
	if class := pick(t, "class", "one", "one", "one", "two", "gone", ""); class != "" {
		in.Spec.IngressClassName = &class
	} else if rapid.Bool().Draw(t, "annotated") {
		in.Annotations["kubernetes.io/ingress.class"] = "us"
	}
	// Few of these annotations are invalid (load-balance: perhaps), so that most Ingresses are served.
	someAnnotations := rapid.SampledFrom([]struct{ name, value string }{
		{"use-regex", "true"}, {"use-regex", "false"}, {"rewrite-target", "/"}, {"rewrite-target", "/z$1"}, {"ssl-redirect", "false"},
		{"force-ssl-redirect", "true"}, {"load-balance", "perhaps"}, {"unknown", "x"}, {"enable-cors", "true"},
		{"server-alias", "b.example, c.example"}, {"server-alias", "www.a.example"}, {"from-to-www-redirect", "true"}, {"app-root", "/x"},
		{"default-backend", "t"}, {"custom-http-errors", "404"}, {"permanent-redirect", "/z"},
		{"affinity", "cookie"}, {"load-balance", "ewma"}, {"load-balance", "round_robin"}, {"upstream-hash-by", "$host"},
		{"service-upstream", "true"},
		{"proxy-read-timeout", "9"}, {"proxy-body-size", "20m"}, {"proxy-buffering", "on"}, {"backend-protocol", "HTTPS"},
		{"backend-protocol", "FCGI"}, {"fastcgi-index", "i.php"}, {"backend-protocol", "HTTPS"}, {"proxy-ssl-secret", "c"},
		{"proxy-ssl-secret", "d"},
		{"proxy-ssl-secret", "n/c"}, {"proxy-ssl-verify", "on"}, {"ssl-passthrough", "true"}, {"ssl-passthrough", "true"},
	})
	for _, a := range rapid.SliceOfN(someAnnotations, 0, 4).Draw(t, "annotations") {
		in.Annotations["nginx.ingress.kubernetes.io/"+a.name] = a.value
	}
	if value := pick(t, "acme", "", "", "true", "false"); value != "" {
		in.Annotations[claim.ACMEAnnotation] = value
	}
	for range rapid.IntRange(0, 3).Draw(t, "rules") {
		rule := networkingv1.IngressRule{Host: pick(t, "host", someHosts...)}
		rule.HTTP = &networkingv1.HTTPIngressRuleValue{}
		for range rapid.IntRange(0, 3).Draw(t, "paths") {
			kind := pick(t, "pathType", networkingv1.PathTypeExact, networkingv1.PathTypePrefix)
			rule.HTTP.Paths = append(rule.HTTP.Paths, networkingv1.HTTPIngressPath{
				Path: pick(t, "path", somePaths...), PathType: &kind, Backend: randomBackend(t),
			})
		}
		in.Spec.Rules = append(in.Spec.Rules, rule)
	}
	if oneIn(t, "defaultBackend", 4) {
		b := randomBackend(t)
		in.Spec.DefaultBackend = &b
	}
	validHostnames := someHosts[:3]
	for range rapid.IntRange(0, 2).Draw(t, "tls") {
		in.Spec.TLS = append(in.Spec.TLS, networkingv1.IngressTLS{
			Hosts:      rapid.SliceOfN(rapid.SampledFrom(validHostnames), 0, 2).Draw(t, "tlsHosts"),
			SecretName: pick(t, "secret", append(someSecrets, "", "gone")...),
		})
	}
	return in
}

func randomBackend(t *rapid.T) networkingv1.IngressBackend {
	if oneIn(t, "broken", 10) {
		return networkingv1.IngressBackend{}
	}
	return networkingv1.IngressBackend{Service: &networkingv1.IngressServiceBackend{
		Name: pick(t, "service", someServices...),
		Port: networkingv1.ServiceBackendPort{Number: pick(t, "port", int32(80), 81)},
	}}
}

func randomService(t *rapid.T, key snapshot.Key) *snapshot.Service {
	s := &snapshot.Service{
		Key: key, Type: pick(t, "type", snapshot.ServiceClusterIP, snapshot.ServiceClusterIP, snapshot.ServiceExternalName),
		Ports: []snapshot.ServicePort{{Name: pick(t, "portName", "", "web"), Number: 80, Protocol: "TCP"}},
	}
	someAnnotations := rapid.SampledFrom([]struct{ name, value string }{
		{"health-check", "tcp"}, {"health-check", "tcp"}, {"load-balance", "ewma"}, {"max-requests", "7"}, {"eject", "perhaps"}, {"unknown", "x"},
	})
	for _, a := range rapid.SliceOfN(someAnnotations, 0, 2).Draw(t, "serviceAnnotations") {
		if s.Annotations == nil {
			s.Annotations = map[string]string{}
		}
		s.Annotations["headgate.io/"+a.name] = a.value
	}
	if pick(t, "clusterIP", true, false) {
		s.ClusterIPs = []netip.Addr{netip.MustParseAddr("10.96.0.1")}
	}
	s.ClientIPAffinity = pick(t, "clientIP", 0, 0, 3*time.Hour)
	if s.Type == snapshot.ServiceExternalName {
		s.ExternalName = pick(t, "externalName", "up.example", "Down.Example.", "bad_name", "192.0.2.9", "127.0.0.1",
			"s.n.svc", "t.m.svc.cluster.local", "u.n.svc.example")
	}
	return s
}

func randomEndpointSlice(t *rapid.T, key snapshot.Key) *snapshot.EndpointSlice {
	s := &snapshot.EndpointSlice{
		Key:     key,
		Service: snapshot.Key{Namespace: key.Namespace, Name: pick(t, "service", someServices...)},
		Ports:   []snapshot.EndpointPort{{Name: pick(t, "portName", "", "web"), Number: 8080, Protocol: "TCP"}},
	}
	for range rapid.IntRange(0, 3).Draw(t, "endpoints") {
		s.Endpoints = append(s.Endpoints, snapshot.Endpoint{
			Addresses: []netip.Addr{
				pick(t, "address", netip.MustParseAddr("10.0.0.1"), netip.MustParseAddr("10.0.0.2"), netip.MustParseAddr("127.0.0.1")),
			},
			Ready:       rapid.Bool().Draw(t, "ready"),
			Serving:     rapid.Bool().Draw(t, "serving"),
			Terminating: rapid.Bool().Draw(t, "terminating"),
		})
	}
	return s
}

// The Builder's caches must never change its result. After each batch of random edits, the incremental build must equal a full build by a
// new Builder. The new Builder inherits only what cannot be computed from the objects, such as their last good versions.
func TestIncrementalEqualsFromScratch(t *testing.T) {
	certificates := testCertificates()
	acme := claim.ACME{On: true, Namespaces: []string{"m"}}
	options := Options{
		Sources:             []claim.Source{ingress.Source{IngressClass: "us", ControllerNames: []string{"us"}, SSLRedirect: true, ACME: acme}},
		DefaultMaxBodyBytes: 1 << 20,
		ACME:                acme,
		Settings:            model.Settings{DefaultCertificate: "n/c"},
		Listeners:           []model.Listener{{Address: netip.MustParseAddrPort("0.0.0.0:443"), Scheme: model.HTTPS}},
		// Name the empty profile "p", so that the test can pretend that nginx rejects it.
		ProfileName: func(p model.Profile) string {
			if p == (model.Profile{}) {
				return "p"
			}
			return ""
		},
	}
	check := func(t *rapid.T) {
		w := newWorld()
		w.classes[snapshot.Key{Name: "one"}] = &snapshot.IngressClass{Name: "one", Controller: "us"}
		for range 30 {
			w.edit(t, certificates)
		}
		incrementalBuilder := New(options)
		// Sometimes use tiny limits, so that the small cluster exceeds them.
		incrementalBuilder.state.Capacity = core.Capacity{
			MaxProfilesPerNamespace: pick(t, "namespaceProfiles", 1, 2, core.MaxProfiles),
			PolicyBytes:             incrementalBuilder.state.PolicyBytes,
			HostBytes:               pick(t, "hostBytes", incrementalBuilder.state.HostBytes, 800, 300),
			StateBytes:              pick(t, "stateBytes", incrementalBuilder.state.StateBytes, 12_000, 6_000, 3_000),
			TotalPeers:              pick(t, "totalPeers", incrementalBuilder.state.TotalPeers, 5, 2),
			SlowRegexes:             pick(t, "slowRegexes", incrementalBuilder.state.SlowRegexes, 0),
			MaxTotalProfiles:        pick(t, "totalProfiles", incrementalBuilder.state.MaxTotalProfiles, 3, 1),
		}
		for range rapid.IntRange(1, 25).Draw(t, "steps") {
			for range rapid.IntRange(0, 4).Draw(t, "edits") {
				w.edit(t, certificates)
			}
			now := testNow.Add(time.Duration(rapid.IntRange(-2, 2).Draw(t, "day")) * 24 * time.Hour)
			s := w.snapshot()
			freshBuilder := New(options)
			freshBuilder.state.Capacity = incrementalBuilder.state.Capacity
			freshBuilder.inherit(incrementalBuilder)
			got, want := incrementalBuilder.Build(s, now), freshBuilder.Build(s, now)
			requireEqual(t, got, want)
			// PersistentState caches the last good Services and Secrets. The cached lists must equal freshly computed ones.
			kept := incrementalBuilder.PersistentState()
			if !slices.Equal(kept.Services, incrementalBuilder.upstreams.LastGoodServices()) ||
				!slices.Equal(kept.BackendSecrets, incrementalBuilder.certs.LastGoodBackendSecrets()) {
				t.Fatalf("the cached last good versions are stale: %+v", kept)
			}
			w.randomizeHealth(t, got.HealthChecks.Slice())
			// Imitate the proxy. In the cases 0 to 2 it validates the regexes, and in case 3 it rejects a profile. In the remaining cases, it has
			// not responded yet.
			switch rapid.IntRange(0, 5).Draw(t, "proxy") {
			case 0, 1, 2:
				regexErrors := map[string]string{}
				for _, pattern := range got.UnvalidatedRegexes {
					regexErrors[pattern] = ""
					if pattern == "/(" {
						regexErrors[pattern] = "missing )"
					}
				}
				incrementalBuilder.StoreRegexVerdicts(regexErrors)
			case 3:
				incrementalBuilder.RejectProfile("p", "unknown directive")
			}
		}
	}
	// rapid.Check tries only 100 random clusters, but it can take 30 to 480 clusters to detect a missing cache invalidation. So run it six
	// times.
	for range 6 {
		rapid.Check(t, check)
	}
}

func requireEqual(t *rapid.T, got, want *Result) {
	t.Helper()
	// slices.Concat turns an empty slice into nil, so that the two compare as equal.
	parts := func(r *Result) map[string]any {
		return map[string]any{
			"settings": r.Model.Settings, "hosts": slices.Concat(r.Model.Hosts), "upstreams": r.Model.Upstreams.Slice(),
			"certificates": slices.Concat(r.Model.Certificates), "problems": slices.Concat(r.Problems),
			"served": slices.Concat(r.ServedObjects[ingress.Kind]), "names": slices.Concat(r.ExternalNames),
			"regexes": slices.Concat(r.UnvalidatedRegexes),
			"checks":  r.HealthChecks.Slice(), "identities": slices.Concat(r.Model.Identities), "fastcgi": slices.Concat(r.Model.FastCGI),
			"streams": slices.Concat(r.Model.Streams), "peer secrets": slices.Concat(r.BackendSecrets), "profiles": slices.Concat(r.Model.Profiles),
			"certificate secrets": slices.Concat(r.CertificateSecrets), "orders": slices.Concat(r.CertificateOrders),
		}
	}
	if want := profilesInUse(got.Model); !slices.Equal(got.Model.Profiles, want) {
		t.Fatalf("the model lists profiles %+v, its routes have %+v", got.Model.Profiles, want)
	}
	gotParts, wantParts := parts(got), parts(want)
	for name := range gotParts {
		if !reflect.DeepEqual(gotParts[name], wantParts[name]) {
			t.Fatalf("%s differ:\nincremental  %s\nfrom scratch %s", name, formatDeep(gotParts[name]), formatDeep(wantParts[name]))
		}
	}
}

func profilesInUse(m *model.Model) []model.Profile {
	used := map[string]model.Profile{}
	for _, h := range m.Hosts {
		routes := h.Routes
		if h.Rest != nil {
			routes = append(slices.Clip(routes), h.Rest)
		}
		for _, r := range routes {
			if r.Profile != m.Settings.DefaultProfile {
				used[r.Profile.Name()] = r.Profile
			}
		}
	}
	var all []model.Profile
	for _, name := range slices.Sorted(maps.Keys(used)) {
		all = append(all, used[name])
	}
	return all
}

func formatDeep(v any) string {
	list := reflect.ValueOf(v)
	if list.Kind() != reflect.Slice {
		return fmt.Sprintf("%+v", v)
	}
	text := ""
	for i := range list.Len() {
		text += fmt.Sprintf("\n  %+v", reflect.Indirect(list.Index(i)).Interface())
		if h, ok := list.Index(i).Interface().(*model.Host); ok {
			for _, r := range h.Routes {
				text += fmt.Sprintf("\n    %+v", *r)
			}
		}
	}
	return text
}
