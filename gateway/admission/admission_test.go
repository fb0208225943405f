package admission_test

import (
	"context"
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"strings"
	"testing"

	"sigs.k8s.io/yaml"

	"headgate/gateway/admission"
	"headgate/gateway/claim"
	"headgate/gateway/compose/composetest"
	"headgate/gateway/edgepolicy"
	"headgate/gateway/foreign"
	"headgate/gateway/model"
	"headgate/gateway/nginxconf"
	"headgate/gateway/snapshot"
)

// fakeProxy stands in for nginx. It rejects patterns that contain "(?<", and TLS servers with the cipher list BOGUS.
type fakeProxy struct {
	down        bool
	configTests int // number of calls of TestSettings, which stands for `nginx -t`
}

func (p *fakeProxy) CheckRegexes(_ context.Context, patterns []string) (map[string]string, error) {
	if p.down {
		return nil, errors.New("down")
	}
	verdicts := admission.GuessRegexes(patterns) // finds only unbalanced brackets
	for _, pattern := range patterns {
		if strings.Contains(pattern, "(?<") {
			verdicts[pattern] = "subpattern name expected"
		}
	}
	return verdicts, nil
}

func (p *fakeProxy) TestSettings(_ context.Context, m *model.Model) (map[string]string, error) {
	p.configTests++
	refused := map[string]string{}
	for _, s := range m.HostTLS.Servers {
		if s.List == "BOGUS" {
			refused[s.ID] = "no cipher match"
		}
	}
	return refused, nil
}

// fixture is an in-memory cluster with an admission Validator. Tests name objects as "Kind namespace/name".
type fixture struct {
	*composetest.World
	t         *testing.T
	proxy     *fakeProxy
	validator *admission.Validator
	// unwatched holds objects that are missing from the snapshot, so the Validator has to fetch them through Config.Lookup.
	unwatched map[string]snapshot.Object
}

// newFixture returns a cluster in which the class "us" belongs to headgate and "them" to another controller.
// The Ingress shop/first already serves shop.test/, and the Gateway shop/edge accepts routes for *.shop.test.
func newFixture(t *testing.T) *fixture {
	f := &fixture{World: composetest.NewWorld(), t: t, proxy: &fakeProxy{}, unwatched: map[string]snapshot.Object{}}
	f.Options.ProfileName = nginxconf.ProfileName
	f.UseACME(claim.ACME{On: true})
	f.Spec("IngressClass us", "controller: headgate.io/ingress")
	f.Spec("IngressClass them", "controller: example.com/other")
	f.Spec("Service shop/web", "ports: [{port: 80}]")
	f.Spec("Service blog/web", "ports: [{port: 80}]")
	f.Spec("Gateway shop/edge", "gatewayClassName: us", "listeners: [{name: web, port: 80, protocol: HTTP, hostname: '*.shop.test'}]")
	f.Apply("Ingress shop/first", ingress("", "shop.test", "/"))
	f.validator = admission.New(admission.Config{
		Options: f.Options, StrictPathTypes: true, Proxy: f.proxy,
		Lookup: func(_ context.Context, kind string, key snapshot.Key) snapshot.Object {
			return f.unwatched[kind+" "+key.String()]
		},
	})
	return f
}

// ingress returns the YAML of an Ingress. Write annotations as "name: value, ...", without the ingress-nginx prefix.
func ingress(annotations, host string, paths ...string) string {
	var list []string
	for _, path := range paths {
		list = append(list,
			fmt.Sprintf("{path: %q, pathType: ImplementationSpecific, backend: {service: {name: web, port: {number: 80}}}}", path))
	}
	if annotations != "" {
		annotations = "nginx.ingress.kubernetes.io/" + strings.ReplaceAll(annotations, ", ", ", nginx.ingress.kubernetes.io/")
	}
	return fmt.Sprintf("{metadata: {annotations: {%s}}, spec: {ingressClassName: us, rules: [{host: %s, http: {paths: [%s]}}]}}",
		annotations, host, strings.Join(list, ", "))
}

func ingressWithTLS(secretName string) string {
	return fmt.Sprintf(`spec:
  ingressClassName: us
  tls: [{hosts: [new.test], secretName: %s}]
  rules:
  - host: new.test
    http: {paths: [{path: /, pathType: ImplementationSpecific, backend: {service: {name: web, port: {number: 80}}}}]}`, secretName)
}

func route(host, rule string) string {
	return fmt.Sprintf("spec: {parentRefs: [{name: edge}], hostnames: [%s], rules: [{%s}]}", host, rule)
}

// review submits a manifest for admission without storing it. It is an update if the named object exists, and otherwise a creation.
func (f *fixture) review(name, manifest string) admission.Verdict {
	f.t.Helper()
	kindName, namespacedName, _ := strings.Cut(name, " ")
	namespace, objectName, _ := strings.Cut(namespacedName, "/")
	kind, _ := snapshot.KindNamed(kindName)
	apiObject := kind.New()
	if err := yaml.UnmarshalStrict([]byte(manifest), apiObject); err != nil {
		f.t.Fatal(err)
	}
	o, err := kind.Trim(apiObject)
	if err != nil {
		f.t.Fatal(err)
	}
	*o.Metadata() = snapshot.Meta{Namespace: namespace, Name: objectName, UID: "new"}
	change := admission.Change{Kind: kind, New: o, Old: kind.Find(f.Snapshot, o.Metadata().Key)}
	if change.Old != nil {
		*o.Metadata() = *change.Old.Metadata() // an update keeps the object's UID and age
	}
	state := admission.State{Objects: f.Snapshot, LiveBuild: f.Build()}
	// The Validator does not test TLS settings that are already served, because a real daemon serves only what nginx has accepted. But
	// f.Build() has never asked nginx. So remove the TLS settings from its result, and the Validator tests them all.
	state.LiveBuild.Model.HostTLS = model.HostTLS{}
	f.validator.Sync(f.t.Context(), state, composetest.Now())
	return f.validator.Review(f.t.Context(), state, change, composetest.Now())
}

// expect reviews a manifest and checks the problems. Write each as "refuse REASON" or "warn REASON", followed by the object's name if
// the problem belongs to another object. Without any want, the manifest must be accepted with no warning.
func (f *fixture) expect(name, manifest string, want ...string) admission.Verdict {
	f.t.Helper()
	v := f.review(name, manifest)
	var got []string
	for _, p := range v.Problems {
		line := "refuse " + string(p.Reason)
		if p.Warning {
			line = "warn " + string(p.Reason)
		}
		if p.Object.String() != name {
			line += " " + p.Object.String()
		}
		got = append(got, line)
	}
	slices.Sort(got)
	slices.Sort(want)
	if !slices.Equal(slices.Compact(got), want) {
		f.t.Errorf("%s: got %q, want %q\n%s\n%v", name, got, want, manifest, v.Problems)
	}
	return v
}

func TestAnEditedPolicyListsTheRoutesThatItCloses(t *testing.T) {
	f := newFixture(t)
	f.Spec("EdgePolicy platform/base", "shareWith: [shop]", "proxy: {maxBodySize: 1MiB}")
	f.Spec("Gateway shop/sql", "gatewayClassName: us", "listeners: [{name: sql, port: 5432, protocol: TCP}]")
	f.Apply("TCPRoute shop/db", `{metadata: {annotations: {headgate.io/policies: platform/base}},
  spec: {parentRefs: [{name: sql}], rules: [{backendRefs: [{name: web, port: 80}]}]}}`)
	expectClosed := func(spec, want string) {
		t.Helper()
		v := f.expect("EdgePolicy platform/base", spec)
		if got := fmt.Sprint(v.Closed, v.ClosedElsewhere); got != want {
			t.Errorf("%s closes %s, want %s", spec, got, want)
		}
	}
	const deny = "spec: {shareWith: [shop], clients: {deny: [198.51.100.0/24]}}"
	expectClosed("spec: {shareWith: [shop], proxy: {maxBodySize: 2MiB}}", "[] 0")
	expectClosed(deny, "[] 1")

	const visible = "[tcp port 5432 of TCPRoute shop/db: it refuses all connections] 0"
	entry := edgepolicy.Default{Policy: snapshot.Key{Namespace: "platform", Name: "base"}}
	f.Options.Policies = []edgepolicy.Default{entry}
	f.validator = admission.New(admission.Config{Options: f.Options, Proxy: f.proxy})
	expectClosed(deny, visible)

	entry.Targets = []claim.Target{claim.ParseTarget("TCPRoute/shop/db")}
	f.Options.Policies, f.Options.MigrationMappings.Entries = nil, foreign.NewEntries([]edgepolicy.Default{entry})
	f.validator = admission.New(admission.Config{Options: f.Options, Proxy: f.proxy})
	expectClosed(deny, visible)
}

func TestNewIngresses(t *testing.T) {
	f := newFixture(t)
	plain := ingress("", "new.test", "/")
	withPath := func(pathType, path string) string {
		return fmt.Sprintf(`spec:
  ingressClassName: us
  rules: [{host: new.test, http: {paths: [{path: %q, pathType: %s, backend: {service: {name: web, port: {number: 80}}}}]}}]`,
			path, pathType)
	}
	withBackend := func(service string, port int) string {
		return fmt.Sprintf(`spec:
  ingressClassName: us
  rules:
  - host: new.test
    http: {paths: [{path: /, pathType: ImplementationSpecific, backend: {service: {name: %s, port: {number: %d}}}}]}`, service, port)
	}
	ofOtherController := func(manifest string) string {
		return strings.Replace(manifest, "ingressClassName: us", "ingressClassName: them", 1)
	}
	regexAsPrefix := withPath("Prefix", "/a(.*)")
	for _, testCase := range [][]string{
		{plain},
		{ingress("whitelist-source-range: nonsense", "new.test", "/"), "refuse InvalidAnnotation"},
		{ingress("no-such-thing: x", "new.test", "/"), "warn UnknownAnnotation"},
		{ingress(`configuration-snippet: "access_by_lua_block { ngx.exit(403) }"`, "new.test", "/"), "refuse Unsupported"},
		{ingress("use-regex: 'true'", "new.test", "/a/(.*)")},
		{ingress("use-regex: 'true'", "new.test", "/(?<)"), "refuse InvalidRegex"},
		{ingress("rewrite-target: /$1", "new.test", "/a/(.*)")},
		{ingress("rewrite-target: /$2", "new.test", "/a/(.*)"), "warn MissingGroup"},
		{ingress("ssl-ciphers: HIGH", "new.test", "/")},
		{ingress("ssl-ciphers: BOGUS", "new.test", "/"), "refuse ConfigRejected"},
		{ingress("", "shop.test", "/"), "refuse PathConflict"}, // shop/first already serves this path
		{ingress("", "shop.test", "/other")},
		// A Prefix path must not contain the characters of a regular expression. The path of an ACME challenge is accepted as an Exact path.
		{regexAsPrefix, "refuse InvalidPath", "warn LiteralPath"},
		{withPath("Exact", "/.well-known/acme-challenge/a_B-1")},

		// A missing dependency is only a warning, because it may be created later. No object with the name "later" exists.
		{withBackend("later", 80), "warn BackendNotFound"},
		{withBackend("web", 81), "warn PortNotFound"},
		{ingressWithTLS("later"), "warn SecretNotFound"},
		{ingress("auth-type: basic, auth-secret: later", "new.test", "/"), "warn SecretNotFound"},
		{ingress("auth-tls-secret: shop/later", "new.test", "/"), "warn SecretNotFound"},
		{ingress("proxy-ssl-secret: shop/later, backend-protocol: HTTPS", "new.test", "/"), "warn SecretNotFound"},
		{ingress("custom-headers: shop/later", "new.test", "/"), "warn InvalidConfigMap"},
		{ingress("auth-url: 'http://later.shop.svc.cluster.local/'", "new.test", "/"), "warn BackendNotFound"},
		{ingress("canary: 'true', canary-weight: '5'", "new.test", "/"), "warn CanaryUnmatched"},

		// Mistakes in the Ingresses of another controller are ignored.
		{ofOtherController(ingress("whitelist-source-range: nonsense", "shop.test", "/"))},
		{ofOtherController(regexAsPrefix)},
	} {
		f.expect("Ingress shop/zz", testCase[0], testCase[1:]...)
	}
	// The reviews above left no state behind, so new.test/ is still free for another Ingress.
	f.expect("Ingress blog/other", plain)
}

// ingress-nginx ignores ssl-passthrough on an Ingress without the path /, so such an Ingress must still be accepted.
func TestPassthroughWithoutTheRootPathIsOnlyAWarning(t *testing.T) {
	f := newFixture(t)
	f.Options.Listeners = append(f.Options.Listeners, model.Listener{Scheme: model.HTTPS, Address: netip.MustParseAddrPort("0.0.0.0:443")})
	f.validator = admission.New(admission.Config{Options: f.Options, Proxy: f.proxy})
	f.expect("Ingress shop/new", ingress("ssl-passthrough: 'true'", "new.test", "/ui"), "warn UnusedAnnotation")
}

func TestGatewayAPI(t *testing.T) {
	f := newFixture(t)
	const web = "backendRefs: [{name: web, port: 80}]"
	for _, testCase := range [][]string{
		{route("a.shop.test", web)},
		{route("other.test", web), "refuse NoMatchingListenerHostname"},
		{route("a.shop.test", "matches: [{path: {type: RegularExpression, value: '/(?<)'}}], "+web), "refuse InvalidRegex"},
		{route("a.shop.test", "backendRefs: [{name: web, port: 80, kind: Bucket}]"), "refuse InvalidKind"},
		{route("a.shop.test", "backendRefs: [{name: later, port: 80}]"), "warn BackendNotFound"},
		{route("a.shop.test", "backendRefs: [{name: web, namespace: blog, port: 80}]"), "warn RefNotPermitted"},
		// Mistakes are ignored in a route that is attached to another Gateway.
		{"spec: {parentRefs: [{name: theirs}], hostnames: [other.test], rules: [{backendRefs: [{name: web, kind: Bucket}]}]}"},
	} {
		f.expect("HTTPRoute shop/new", testCase[0], testCase[1:]...)
	}
	// No Secret or ConfigMap with the name "later" exists.
	httpsGateway := func(class, certificateRef string) string {
		return fmt.Sprintf(`spec:
  gatewayClassName: %s
  listeners: [{name: a, port: 443, protocol: HTTPS, tls: {certificateRefs: [%s]}}]`, class, certificateRef)
	}
	f.expect("Gateway shop/new", httpsGateway("us", "{name: later}"), "warn InvalidCertificateRef")
	f.expect("Gateway shop/new", httpsGateway("us", "{name: later, kind: Bucket}"), "refuse InvalidCertificateRef")
	f.expect("Gateway shop/new", httpsGateway("them", "{name: later, kind: Bucket}"))
	// A missing client certificate for the backends, and a missing CA for verifying clients, are only warnings too.
	f.expect("Gateway shop/new", `spec:
  gatewayClassName: us
  listeners: [{name: a, port: 443, protocol: HTTPS, tls: {certificateRefs: [{name: later}]}}]
  tls:
    backend: {clientCertificateRef: {name: later}}
    frontend: {default: {validation: {caCertificateRefs: [{group: '', kind: ConfigMap, name: later}]}}}`,
		"warn InvalidCertificateRef", "warn InvalidClientCertificateRef", "warn InvalidCACertificateRef", "warn NoValidCACertificate")

	// With the ACME annotation, headgate orders the certificate for new.test itself. Until it has one, there is only a warning.
	f.expect("Gateway shop/new", `metadata: {annotations: {headgate.io/acme: 'true'}}
spec:
  gatewayClassName: us
  listeners: [{name: a, port: 443, protocol: HTTPS, hostname: new.test, tls: {certificateRefs: [{name: none}]}}]`,
		"warn CertificateNotIssued")

	// A change to a Gateway is accepted even if it detaches an existing route.
	f.Apply("HTTPRoute shop/old", route("a.shop.test", web))
	f.expect("Gateway shop/edge", "spec: {gatewayClassName: us, listeners: [{name: web, port: 80, protocol: HTTP, hostname: other.test}]}",
		"warn NoMatchingListenerHostname HTTPRoute shop/old")
	// An invalid edit is rejected, although the route's last valid rules could still be served.
	f.expect("HTTPRoute shop/old", route("a.shop.test", "matches: [{path: {type: RegularExpression, value: '/(?<)'}}], "+web),
		"refuse InvalidRegex")
}

// Apply stores a broken Ingress without admission. Later edits only get a warning for the existing problem, but are rejected if they
// add a new problem.
func TestEditIsRejectedOnlyForNewProblems(t *testing.T) {
	f := newFixture(t)
	const name, broken = "Ingress shop/broken", "whitelist-source-range: nonsense"
	f.Apply(name, ingress(broken, "new.test", "/"))
	f.expect(name, ingress(broken, "new.test", "/", "/more"), "warn InvalidAnnotation")
	f.expect(name, ingress("whitelist-source-range: other", "new.test", "/"), "warn InvalidAnnotation")
	f.expect(name, ingress("", "new.test", "/"))
	f.expect(name, ingress(broken+", denylist-source-range: nonsense", "new.test", "/"), "warn InvalidAnnotation", "refuse InvalidAnnotation")

	// The stored Ingress now conflicts with shop/first over shop.test/. Listing the path /twice twice adds a new conflict.
	f.Apply(name, ingress("", "shop.test", "/"))
	f.expect(name, ingress("", "shop.test", "/before", "/"), "warn PathConflict")
	f.expect(name, ingress("", "shop.test", "/", "/twice", "/twice"), "warn PathConflict", "refuse PathConflict")

	// The stored Ingress now has ciphers that nginx rejects. The same ciphers are a new problem for any other Ingress.
	f.Apply(name, ingress("ssl-ciphers: BOGUS", "new.test", "/"))
	f.expect(name, ingress("ssl-ciphers: BOGUS", "new.test", "/", "/more"), "warn ConfigRejected")
	f.expect("Ingress shop/new", ingress("ssl-ciphers: BOGUS", "other.test", "/"), "refuse ConfigRejected")
	if f.proxy.configTests != 1 {
		t.Errorf("nginx has tested one list of ciphers %d times, want once", f.proxy.configTests)
	}

	// shop/first is valid, so the same invalid annotation is a new problem there.
	f.expect("Ingress shop/first", ingress(broken, "shop.test", "/"), "refuse InvalidAnnotation")
}

// The edit of shop/first takes paths from two younger Ingresses. Only the Ingress in the same namespace may appear in the warnings. Both
// Ingresses also have an unknown annotation, which has nothing to do with the edit and must not appear either.
func TestOtherNamespacesStayHidden(t *testing.T) {
	f := newFixture(t)
	f.Apply("Ingress blog/younger", ingress("no-such-thing: x", "shop.test", "/blog"))
	f.Apply("Ingress shop/younger", ingress("no-such-thing: x", "shop.test", "/cart"))
	f.expect("Ingress shop/first", ingress("", "shop.test", "/", "/blog", "/cart"), "warn PathConflict Ingress shop/younger")
}

func TestUnwatchedSecretsAreFetchedAndValidated(t *testing.T) {
	f := newFixture(t)
	secret := func(name, users string) {
		f.unwatched["Secret shop/"+name] = &snapshot.Secret{
			Namespace: "shop", Name: name, Type: "Opaque", Data: snapshot.SecretData{"auth": []byte(users)},
		}
	}
	secret("good", "ann:{PLAIN}word")
	secret("bad", "nonsense")
	f.expect("Ingress shop/new", ingress("auth-type: basic, auth-secret: good", "new.test", "/"))
	f.expect("Ingress shop/new", ingress("auth-type: basic, auth-secret: bad", "new.test", "/"), "refuse InvalidUsers")
}

// The Validator also reads a certificate from a Secret of type Opaque. Its invalid content causes warnings for the Ingress and the Secret.
func TestACertificateInASecretOfTypeOpaque(t *testing.T) {
	f := newFixture(t)
	f.unwatched["Secret shop/generic"] = &snapshot.Secret{
		Namespace: "shop", Name: "generic", Type: "Opaque",
		Data: snapshot.SecretData{"tls.crt": []byte("nonsense")},
	}
	f.expect("Ingress shop/new", ingressWithTLS("generic"), "warn InvalidCertificate", "warn InvalidCertificate Secret shop/generic")
}

// cert-manager can only fill a Secret after the Gateway and the Ingress for the ACME challenge have been stored.
// So both must be accepted while the Secret is missing or empty. A Secret with invalid content is still an error.
func TestObjectsThatCertManagerNeedsAreAccepted(t *testing.T) {
	f := newFixture(t)
	// shop/asks requires client certificates, and their CA is in a Secret that does not exist yet. That breaks HTTPS for all Ingresses of
	// new.test. So cert-manager's Ingress for the challenge, shop/solver, gets a HostConflict, which must be only a warning.
	f.Apply("Ingress shop/asks", ingress("auth-tls-secret: shop/later", "new.test", "/"))
	f.expect("Ingress shop/solver", ingress("", "new.test", "/.well-known/acme-challenge/a"), "warn HostConflict")

	const gateway = "spec: {gatewayClassName: us, listeners: [{name: a, port: 443, protocol: HTTPS, tls: {certificateRefs: [{name: web}]}}]}"
	// An empty Secret causes only warnings. Once it holds an invalid certificate, the Gateway is refused.
	f.Put("Secret shop/web", &snapshot.Secret{Type: "kubernetes.io/tls"})
	f.expect("Gateway shop/new", gateway, "warn InvalidCertificate", "warn InvalidCertificate Secret shop/web")
	f.Put("Secret shop/web", &snapshot.Secret{Type: "kubernetes.io/tls", Data: snapshot.SecretData{"tls.crt": []byte("nonsense")}})
	f.expect("Gateway shop/new", gateway, "refuse InvalidCertificate", "warn InvalidCertificate Secret shop/web")
}

// Without nginx, only unbalanced brackets are detected. Other invalid patterns are rejected once nginx is back.
func TestRegexValidationWhileTheProxyIsDown(t *testing.T) {
	f := newFixture(t)
	f.proxy.down = true
	invalidForNginx := ingress("use-regex: 'true'", "new.test", "/(?<)")
	verdict := f.expect("Ingress shop/new", invalidForNginx)
	if len(verdict.Unchecked) != 1 {
		t.Errorf("want one note about the unchecked pattern, got %q", verdict.Unchecked)
	}
	f.expect("Ingress shop/new", ingress("use-regex: 'true'", "new.test", "/(a"), "refuse InvalidRegex")
	f.proxy.down = false
	f.expect("Ingress shop/new", invalidForNginx, "refuse InvalidRegex")
}
