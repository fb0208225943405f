package compose_test

import (
	"bytes"
	"fmt"
	"net/netip"
	"slices"
	"strings"
	"testing"

	"headgate/gateway/compose"
	"headgate/gateway/compose/composetest"
	"headgate/gateway/filter/errorpages"
	"headgate/gateway/model"
	"headgate/gateway/snapshot"
)

// compatWorld is a fake cluster for checking that Ingresses behave as they do with ingress-nginx. An object that a test creates earlier is
// older.
type compatWorld struct {
	*composetest.World
	t *testing.T
}

func newCompatWorld(t *testing.T) compatWorld {
	w := compatWorld{composetest.NewWorld(), t}
	w.putService("t/web", "clusterIP: 10.96.0.1", "10.244.0.1")
	return w
}

func (w compatWorld) putService(key, spec, address string) {
	namespace, name, _ := strings.Cut(key, "/")
	w.Spec("Service "+key, spec, "ports: [{name: web, port: 80, targetPort: 8080}, {name: admin, port: 81, targetPort: ops}]")
	w.Apply("EndpointSlice "+key, fmt.Sprintf(`{metadata: {namespace: %s, labels: {kubernetes.io/service-name: %s}}, addressType: IPv4,
		ports: [{name: web, port: 8080}, {name: admin, port: 9090}], endpoints: [{addresses: [%s]}]}`, namespace, name, address))
}

func (w compatWorld) putIngress(key, host, path, backend, tls string, annotations ...string) {
	service, port, _ := strings.Cut(backend, ":")
	field := "number"
	if startsWithLetter := port[0] > '9'; startsWithLetter {
		field = "name"
	}
	allAnnotations := []string{"kubernetes.io/ingress.class: headgate"}
	for _, annotation := range annotations {
		allAnnotations = append(allAnnotations, "nginx.ingress.kubernetes.io/"+annotation)
	}
	w.Apply("Ingress "+key, fmt.Sprintf(`{metadata: {annotations: {%s}}, spec: {tls: [%s], rules: [{host: %q, http: {paths: [
		{path: %q, pathType: Prefix, backend: {service: {name: %s, port: {%s: %s}}}}]}}]}}`,
		strings.Join(allAnnotations, ", "), tls, host, path, service, field, port))
}

func (w compatWorld) putCertificate(key, secretType string, names ...string) {
	secret := composetest.Certificate(composetest.CertificateSpec{DNSNames: names})
	secret.Type = secretType
	w.Put("Secret "+key, secret)
}

func (w compatWorld) build() *compose.Result {
	w.t.Helper()
	r := w.Build()
	if scratch := w.FromScratch(); !bytes.Equal(composetest.Dump(r), composetest.Dump(scratch)) {
		w.t.Errorf("incrementally:\n%s\nfrom scratch:\n%s", composetest.Dump(r), composetest.Dump(scratch))
	}
	return r
}

func (w compatWorld) findHost(r *compose.Result, name model.HostName) *model.Host {
	w.t.Helper()
	at, found := model.FindHost(r.Model.Hosts, model.HostKey{Name: name})
	if !found {
		w.t.Fatalf("no host %q", name)
	}
	return r.Model.Hosts[at]
}

// expectEndpoints checks the endpoint addresses of h.test, followed by the reasons of all problems.
func (w compatWorld) expectEndpoints(step, want string) {
	w.t.Helper()
	r := w.build()
	var got []string
	for _, b := range w.findHost(r, "h.test").Routes[0].Backends {
		for _, p := range r.Model.UpstreamNamed(b.Upstream).Peers {
			got = append(got, p.Address.String())
		}
	}
	for _, p := range r.Problems {
		got = append(got, string(p.Reason))
	}
	if strings.Join(got, " ") != want {
		w.t.Errorf("%s: got %q, want %q\n%s", step, got, want, composetest.Problems(r))
	}
}

func (w compatWorld) setDNSResult(resolution snapshot.Resolution) {
	w.Snapshot = new(*w.Snapshot) // modify a copy, because earlier builds still use the original
	w.Snapshot.Resolutions = []*snapshot.Resolution{&resolution}
}

// An Ingress backend may give a Service's targetPort instead of its port. 9090 does not match, because the Service refers to that port only
// by its name, "ops".
func TestBackendMayNameTargetPort(t *testing.T) {
	w := newCompatWorld(t)
	for port, want := range map[string]string{
		"8080": "10.244.0.1:8080", "ops": "10.244.0.1:9090", "9090": "PortNotFound", "other": "PortNotFound",
	} {
		w.putIngress("t/a", "h.test", "/", "web:"+port, "")
		w.expectEndpoints(port, want)
	}
	// In this Service, 81 is both the targetPort of "web" and the port of "admin". The backend must select "admin", which the EndpointSlice
	// maps to 9090.
	w.Spec("Service t/web", "ports: [{name: web, port: 80, targetPort: 81}, {name: admin, port: 81}]")
	w.putIngress("t/a", "h.test", "/", "web:81", "")
	w.expectEndpoints("a port goes before a targetPort", "10.244.0.1:9090")
}

// An ExternalName may point to another Service of the cluster. headgate runs outside the cluster, so it looks up that Service itself.
func TestExternalNamePointsToAClusterService(t *testing.T) {
	w := newCompatWorld(t)
	putExternalName := func(key, name string) { w.Spec("Service "+key, "type: ExternalName", "externalName: "+name) }
	w.putIngress("t/a", "h.test", "/", "alias:80", "")
	putExternalName("t/alias", "Two.u.svc.cluster.local.")
	w.setDNSResult(snapshot.Resolution{Name: "two.u.svc.cluster.local", Err: "no such name", Unknown: true})
	w.expectEndpoints("the Service is missing", "UnresolvedExternalName")
	w.putService("u/two", "clusterIP: None", "10.244.0.2")
	w.expectEndpoints("the Service is created", "10.244.0.2:8080")
	w.putService("u/two", "clusterIP: None", "10.244.0.3")
	w.expectEndpoints("its pod has moved", "10.244.0.3:8080")
	w.putIngress("t/a", "h.test", "/", "alias:99", "")
	w.expectEndpoints("it lacks the port", "PortNotFound")
	w.putIngress("t/a", "h.test", "/", "alias:8080", "")
	w.expectEndpoints("the port of its pods", "10.244.0.3:8080")

	putExternalName("t/alias", "next.t.svc")
	putExternalName("t/next", "two.u.svc")
	w.expectEndpoints("a chain", "10.244.0.3:8080")
	putExternalName("t/next", "alias.t.svc")
	w.expectEndpoints("a loop", "InvalidExternalName")

	// Each of these names could mean the Service u/two, or a server outside the cluster. It means the Service only if DNS reports that the
	// name does not exist. The Ingress still asks for port 8080.
	for _, name := range []string{"two.u.svc.k8s.example", "two.u"} {
		putExternalName("t/alias", "two.u.svc")
		w.expectEndpoints("it is certainly the Service", "10.244.0.3:8080")
		putExternalName("t/alias", name)
		w.expectEndpoints("before DNS has answered, the pods of the other namespace are not kept", "")
		w.setDNSResult(snapshot.Resolution{Name: name, Err: "time-out"})
		w.expectEndpoints("DNS is down", "UnresolvedExternalName")
		w.setDNSResult(snapshot.Resolution{Name: name, Err: "no such name", Unknown: true})
		w.expectEndpoints("DNS does not know it", "10.244.0.3:8080")
		w.setDNSResult(snapshot.Resolution{Name: name, Addresses: []netip.Addr{netip.MustParseAddr("198.51.100.1")}})
		w.expectEndpoints("it is a real server", "198.51.100.1:8080")
	}

	// This annotation suggests that Google's Identity-Aware Proxy protected the Service. headgate cannot enforce that, and fails closed.
	putExternalName("t/alias", "two.u.svc")
	w.Apply("Service u/two", "{metadata: {annotations: {cloud.google.com/backend-config: iap}}, spec: {ports: [{name: web, port: 8080}]}}")
	w.expectEndpoints("another product protects it", "ClosedForProtection")
}

func TestAChangedExternalNameKeepsItsAddressesUntilDNSAnswers(t *testing.T) {
	w := newCompatWorld(t)
	rename := func(name string) { w.Spec("Service t/legacy", "type: ExternalName", "externalName: "+name) }
	answer := func(name, address string) {
		w.setDNSResult(snapshot.Resolution{Name: name, Addresses: []netip.Addr{netip.MustParseAddr(address)}})
	}
	w.putIngress("t/a", "h.test", "/", "legacy:80", "")
	rename("blue.example.net")
	answer("blue.example.net", "198.51.100.1")
	w.expectEndpoints("the first name", "198.51.100.1:80")
	rename("green.example.net")
	w.expectEndpoints("the new name has no answer yet", "198.51.100.1:80")
	answer("green.example.net", "198.51.100.2")
	w.expectEndpoints("it is answered", "198.51.100.2:80")
	rename("typo.example.net")
	w.expectEndpoints("the next name has no answer yet", "198.51.100.2:80")
	w.setDNSResult(snapshot.Resolution{Name: "typo.example.net", Err: "no such name", Unknown: true})
	w.expectEndpoints("it has failed", "UnresolvedExternalName")
}

// expectTLS checks a host's TLS settings. For example, "t/cert redirect hsts" means that the host serves the Secret t/cert, redirects HTTP
// to HTTPS, and sends HSTS.
func (w compatWorld) expectTLS(step string, name model.HostName, want string) {
	w.t.Helper()
	h := w.findHost(w.build(), name)
	got := string(h.Certificate)
	if len(h.Routes[0].Inline) > 0 { // the only inline filter in these tests is the redirect to HTTPS
		got += " redirect"
	}
	if h.HSTS {
		got += " hsts"
	}
	got = strings.TrimSpace(got)
	if got != want {
		w.t.Errorf("%s: %s has %q, want %q", step, name, got, want)
	}
}

const tlsType = "kubernetes.io/tls"

// A certificate may be in a Secret of type Opaque, which the daemon reads only if the build asks for it by name. CertificateSecrets must
// therefore list each referenced Secret that is Opaque, or that is missing and so may be Opaque.
func TestCertificateOfTypeOpaque(t *testing.T) {
	w := newCompatWorld(t)
	w.Options.Settings.DefaultCertificate = "edge/default"
	w.putIngress("t/a", "h.test", "/", "web:80", "{hosts: [h.test], secretName: cert}")
	expectFetchedByName := func(want string) {
		t.Helper()
		if got := fmt.Sprint(w.build().CertificateSecrets); got != want {
			t.Errorf("the Secrets fetched by name are %s, want %s", got, want)
		}
	}
	expectFetchedByName("[edge/default t/cert]")
	w.putCertificate("t/cert", "Opaque", "h.test")
	w.putCertificate("edge/default", tlsType, "other.test")
	expectFetchedByName("[t/cert]")
	w.expectTLS("Opaque", "h.test", "t/cert redirect hsts")
	w.putCertificate("t/cert", tlsType, "h.test")
	expectFetchedByName("[]")
	w.Put("Secret t/cert", nil)
	expectFetchedByName("[t/cert]")
	w.Put("Ingress t/a", nil)
	expectFetchedByName("[]")
}

// A certificate in spec.tls is also used for a host that its entry does not list, if it is valid for that host.
func TestCertificateOfAnEntryForOtherHosts(t *testing.T) {
	w := newCompatWorld(t)
	w.putIngress("t/a", "shop.a.test", "/", "web:80", "{hosts: [a.test], secretName: cert}")
	w.putCertificate("t/cert", tlsType, "a.test")
	w.expectTLS("it is not valid for the host", "shop.a.test", "")
	w.putCertificate("t/cert", tlsType, "a.test", "*.a.test")
	w.expectTLS("it is valid", "shop.a.test", "t/cert redirect hsts")
}

// A host without a certificate uses the certificate of a matching wildcard Ingress, if the host's oldest Ingress is in the same namespace
// as the wildcard Ingress.
func TestCertificateOfAWildcardIngress(t *testing.T) {
	w := newCompatWorld(t)
	w.putIngress("u/other", "other.a.test", "/", "web:80", "")
	w.putIngress("t/own", "own.a.test", "/", "web:80", "")
	w.putIngress("t/deep", "x.own.a.test", "/", "web:80", "")
	w.putIngress("t/guest", "other.a.test", "/guest", "web:80", "")
	w.expectTLS("without the wildcard", "own.a.test", "")
	w.putIngress("t/wild", "*.a.test", "/", "web:80", "{hosts: ['*.a.test'], secretName: wild}")
	w.expectTLS("without its Secret", "own.a.test", "")
	w.putCertificate("t/wild", tlsType, "*.a.test")
	w.expectTLS("in its namespace", "own.a.test", "t/wild redirect hsts")
	w.expectTLS("the oldest Ingress is in another namespace", "other.a.test", "")
	w.expectTLS("two labels below", "x.own.a.test", "")
	w.Put("Ingress t/wild", nil)
	w.expectTLS("the wildcard is gone", "own.a.test", "")
}

// A host without a certificate of its own gets HSTS if the default certificate is valid for its name. In this test, such a host also
// redirects to HTTPS if its Ingress has a spec.tls, even though that entry lists another host.
//
// The host "" is the catch-all host of an Ingress rule without a hostname. It gets HSTS as soon as a default certificate exists.
func TestMatchingDefaultCertificateEnablesHSTS(t *testing.T) {
	w := newCompatWorld(t)
	w.Options.Settings.DefaultCertificate = "edge/default"
	w.putIngress("t/plain", "plain.a.test", "/", "web:80", "", "server-alias: alias.b.test")
	w.putIngress("t/spare", "spare.a.test", "/", "web:80", "{hosts: [a.test]}") // its spec.tls lists only another host
	w.putIngress("t/any", "", "/", "web:80", "")
	w.expectTLS("no default certificate", "", "")
	w.putCertificate("edge/default", tlsType, "*.a.test")
	w.expectTLS("no spec.tls", "plain.a.test", "hsts")
	w.expectTLS("spec.tls for another host", "spare.a.test", "redirect hsts")
	w.expectTLS("an alias that it is not valid for", "alias.b.test", "")
	w.expectTLS("any host", "", "hsts")
	w.putCertificate("edge/default", tlsType, "*.b.test")
	w.expectTLS("it has other names now", "plain.a.test", "")
	w.expectTLS("it has other names now", "alias.b.test", "hsts")
}

// The route for unmatched paths inherits the redirects and rewrite rules of the host's oldest Ingress.
func TestRouteForUnmatchedPaths(t *testing.T) {
	const redirect = "permanent-redirect: 'https://new.test/'"
	const rewrite = "configuration-snippet: 'rewrite ^/$ /app/ redirect;'"
	for _, c := range []struct {
		host, path  string
		annotations []string
		want        string // "https" for a redirect to HTTPS, followed by the kinds of the route's filters
	}{
		{host: "h.test", path: "/app", want: ""},
		{host: "h.test", path: "/app", annotations: []string{"force-ssl-redirect: 'true'"}, want: "https"},
		{host: "h.test", path: "/app", annotations: []string{redirect}, want: "redirect"},
		// The rewrite becomes a filter of the kind "rules". CORS, the allow-list and added headers are not inherited.
		{
			host: "h.test", path: "/app", annotations: []string{rewrite, "enable-cors: 'true'", "whitelist-source-range: 192.0.2.0/24"},
			want: "rules",
		},
		{host: "h.test", path: "/app", annotations: []string{"configuration-snippet: 'add_header A b;'"}, want: ""},
		// The test's fake nginx rejects every regex with the word "broken", so there is no rule to inherit.
		{host: "h.test", path: "/app", annotations: []string{"configuration-snippet: 'rewrite ^/broken /app/ redirect;'"}, want: ""},
		// The prefix "/" leaves no path unmatched.
		{host: "h.test", path: "/", annotations: []string{redirect}, want: ""},
		// The catch-all host does not inherit the redirect.
		{host: "", path: "/app", annotations: []string{redirect}, want: ""},
	} {
		w := newCompatWorld(t)
		w.putIngress("t/oldest", c.host, c.path, "web:80", "", c.annotations...)
		// This younger Ingress has both kinds of redirect. The route must inherit neither of them.
		w.putIngress("u/younger", c.host, "/u", "web:80", "", redirect, "force-ssl-redirect: 'true'")
		r := w.build()
		var got []string
		if unmatchedRoute := w.findHost(r, model.HostName(c.host)).Rest; unmatchedRoute != nil {
			if len(unmatchedRoute.Inline) > 0 {
				got = append(got, "https")
			}
			for _, f := range unmatchedRoute.Filters {
				got = append(got, f.Kind())
			}
			if unmatchedRoute.Backends != nil || unmatchedRoute.Source.Name != "oldest" {
				t.Errorf("%v: want a route of the oldest Ingress without backends, got %+v", c, unmatchedRoute)
			}
			if unmatchedRoute.Filters != nil && !slices.Contains(r.Model.Profiles, unmatchedRoute.Profile) {
				t.Errorf("%v: the model lacks the route's proxy settings %+v", c, unmatchedRoute.Profile)
			}
		}
		if strings.Join(got, " ") != c.want {
			t.Errorf("%v: the route for unmatched paths has %q, which differs from the case's last field", c, got)
		}
	}
}

// A snippet responds to /key, which matches no Ingress path. That response must require the host's client certificates too.
func TestRouteForUnmatchedPathsRequiresClientCertificates(t *testing.T) {
	const fixedResponse = `server-snippet: 'location = /key { return 200 a; }'`
	const verify = "auth-tls-secret: t/ca"
	w := newCompatWorld(t)
	// want lists the filter kinds of the route for unmatched paths. "rules" is the snippet's response, so "" means that it is not served.
	expectFilters := func(step, want string) {
		t.Helper()
		var got []string
		if unmatchedRoute := w.findHost(w.build(), "h.test").Rest; unmatchedRoute != nil {
			for _, f := range unmatchedRoute.Filters {
				got = append(got, f.Kind())
			}
		}
		if strings.Join(got, " ") != want {
			t.Errorf("%s: the route for unmatched paths has %q, want %q", step, got, want)
		}
	}
	w.putIngress("t/oldest", "h.test", "/app", "web:80", "{hosts: [h.test]}", fixedResponse, verify)
	expectFilters("the CA's Secret is missing", "")
	ca := composetest.Certificate(composetest.CertificateSpec{DNSNames: []string{"ca.test"}})
	ca.Data["ca.crt"] = ca.Data["tls.crt"]
	w.Put("Secret t/ca", ca)
	expectFilters("the CA's Secret exists", "rules client_certificate")
	w.putIngress("t/oldest", "h.test", "/app", "web:80", "{hosts: [h.test]}", fixedResponse)
	expectFilters("no Ingress requires certificates", "rules")
	w.putIngress("t/younger", "h.test", "/api", "web:80", "", verify)
	expectFilters("another Ingress of the host requires certificates", "rules client_certificate")
}

// The proxy gets a custom error page by forwarding the rejected request to a Service. If that Service is itself protected, the client
// would bypass the access check, so the error-page filter must have UpstreamIsProtected set. That holds even behind an ExternalName.
//
// A Service counts as protected if it is the route's own backend, or if some route to it has access control.
func TestErrorPagesBehindAnExternalName(t *testing.T) {
	w := newCompatWorld(t)
	w.putService("u/pages", "clusterIP: None", "10.244.0.2")
	pointAliasAt := func(name string) {
		w.Spec("Service t/alias", "type: ExternalName", "externalName: "+name, "ports: [{port: 80}]")
	}
	putSite := func(backend, errorPageService string) {
		w.putIngress("t/a", "h.test", "/", backend, "", "whitelist-source-range: 192.0.2.0/24", "custom-http-errors: '403'",
			"default-backend: "+errorPageService)
	}
	expectProtected := func(step string, want bool) {
		t.Helper()
		route := w.findHost(w.build(), "h.test").Routes[0]
		f, _ := model.FilterOf[errorpages.Filter](route.Filters)
		if f.Upstream == "" || f.UpstreamIsProtected != want {
			t.Errorf("%s: got %+v, want error pages with UpstreamIsProtected %t", step, f, want)
		}
	}
	putSite("web:80", "alias")
	pointAliasAt("pages.u.svc.cluster.local")
	expectProtected("the alias leads to u/pages, which no route protects", false)
	w.putIngress("u/b", "u.test", "/", "pages:80", "", "whitelist-source-range: 192.0.2.0/24")
	expectProtected("another Ingress protects u/pages", true)
	pointAliasAt("web.t.svc")
	expectProtected("the alias for the pages leads to the route's own backend", true)
	putSite("alias:80", "web")
	expectProtected("the route's backend is an alias of the Service for the pages", true)
}
