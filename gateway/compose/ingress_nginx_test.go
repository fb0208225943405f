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

// compatWorld is a test cluster for checking that Ingresses behave as they did with ingress-nginx. It starts with the Service t/web.
type moved struct {
	*composetest.World
	t *testing.T
}

func newMoved(t *testing.T) moved {
	w := moved{composetest.NewWorld(), t}
	w.pods("t/web", "clusterIP: 10.96.0.1", "10.244.0.1")
	return w
}

// putService creates a Service with one endpoint. Port 80 leads to the pod's port 8080, and port 81 to its port "ops" (9090).
func (w moved) pods(key, spec, address string) {
	_, name, _ := strings.Cut(key, "/")
	w.Spec("Service "+key, spec, "ports: [{name: web, port: 80, targetPort: 8080}, {name: admin, port: 81, targetPort: ops}]")
	namespace, _, _ := strings.Cut(key, "/")
	w.Apply("EndpointSlice "+key, fmt.Sprintf(`{metadata: {namespace: %s, labels: {kubernetes.io/service-name: %s}}, addressType: IPv4,
		ports: [{name: web, port: 8080}, {name: admin, port: 9090}], endpoints: [{addresses: [%s]}]}`, namespace, name, address))
}

// putIngress creates an Ingress with one path. backend is "service:port", tls is an entry of spec.tls or "", and each annotation is
// "name: value" without the ingress-nginx prefix.
func (w moved) ingress(key, host, path, backend, tls string, annotations ...string) {
	service, port, _ := strings.Cut(backend, ":")
	field := "number"
	if port[0] > '9' { // The port starts with a letter.
		field = "name"
	}
	w.Apply("Ingress "+key, fmt.Sprintf(`{metadata: {annotations: {%s}}, spec: {tls: [%s], rules: [{host: %q, http: {paths: [
		{path: %q, pathType: Prefix, backend: {service: {name: %s, port: {%s: %s}}}}]}}]}}`,
		strings.Join(append([]string{"kubernetes.io/ingress.class: headgate"}, annotations...), ", nginx.ingress.kubernetes.io/"), tls, host, path, service, field, port))
}

func (w moved) certificate(key, kind string, names ...string) {
	secret := composetest.Certificate(composetest.CertificateSpec{DNSNames: names})
	secret.Type = kind
	w.Put("Secret "+key, secret)
}

// build builds the model, and checks that the incremental build equals a full build.
func (w moved) build() *compose.Result {
	w.t.Helper()
	r := w.Build()
	if scratch := w.FromScratch(); !bytes.Equal(composetest.Dump(r), composetest.Dump(scratch)) {
		w.t.Errorf("incrementally:\n%s\nfrom scratch:\n%s", composetest.Dump(r), composetest.Dump(scratch))
	}
	return r
}

func (w moved) host(r *compose.Result, name model.HostName) *model.Host {
	w.t.Helper()
	at, found := model.FindHost(r.Model.Hosts, model.HostKey{Name: name})
	if !found {
		w.t.Fatalf("no host %q", name)
	}
	return r.Model.Hosts[at]
}

// expectEndpoints checks the endpoint addresses of h.test, followed by the reasons of all problems. step labels a failure.
func (w moved) reaches(what, want string) {
	w.t.Helper()
	r := w.build()
	var got []string
	for _, b := range w.host(r, "h.test").Routes[0].Backends {
		for _, p := range r.Model.UpstreamNamed(b.Upstream).Peers {
			got = append(got, p.Address.String())
		}
	}
	for _, p := range r.Problems {
		got = append(got, string(p.Reason))
	}
	if strings.Join(got, " ") != want {
		w.t.Errorf("%s: got %q, want %q\n%s", what, got, want, composetest.Problems(r))
	}
}

func (w moved) resolve(answer snapshot.Resolution) {
	w.Snapshot = new(*w.Snapshot)
	w.Snapshot.Resolutions = []*snapshot.Resolution{&answer}
}

func TestBackendMayNameTargetPort(t *testing.T) {
	w := newMoved(t)
	for port, want := range map[string]string{"8080": "10.244.0.1:8080", "ops": "10.244.0.1:9090", "9090": "PortNotFound", "other": "PortNotFound"} {
		w.ingress("t/a", "h.test", "/", "web:"+port, "")
		w.reaches(port, want)
	}
	w.Spec("Service t/web", "ports: [{name: web, port: 80, targetPort: 81}, {name: admin, port: 81}]")
	w.ingress("t/a", "h.test", "/", "web:81", "")
	w.reaches("a port goes before a targetPort", "10.244.0.1:9090")
}

// An ExternalName may point to another Service of the cluster. headgate runs outside the cluster, so it looks up that Service itself.
func TestExternalNameOfTheCluster(t *testing.T) {
	w := newMoved(t)
	alias := func(key, name string) { w.Spec("Service "+key, "type: ExternalName", "externalName: "+name) }
	w.ingress("t/a", "h.test", "/", "alias:80", "")
	alias("t/alias", "Two.u.svc.cluster.local.")
	w.resolve(snapshot.Resolution{Name: "two.u.svc.cluster.local", Err: "no such name", Unknown: true})
	w.reaches("the Service is missing", "UnresolvedExternalName")
	w.pods("u/two", "clusterIP: None", "10.244.0.2")
	w.reaches("the Service is created", "10.244.0.2:8080")
	w.pods("u/two", "clusterIP: None", "10.244.0.3")
	w.reaches("its pod has moved", "10.244.0.3:8080")
	w.ingress("t/a", "h.test", "/", "alias:99", "")
	w.reaches("it lacks the port", "PortNotFound")
	w.ingress("t/a", "h.test", "/", "alias:8080", "")
	w.reaches("the port of its pods", "10.244.0.3:8080")

	alias("t/alias", "next.t.svc")
	alias("t/next", "two.u.svc")
	w.reaches("a chain", "10.244.0.3:8080")
	alias("t/next", "alias.t.svc")
	w.reaches("a loop", "InvalidExternalName")

	// These names are ambiguous. They mean a Service only if DNS reports that they do not exist.
	for _, name := range []string{"two.u.svc.k8s.example", "two.u"} {
		alias("t/alias", name)
		w.reaches("before DNS has answered", "")
		w.resolve(snapshot.Resolution{Name: name, Err: "time-out"})
		w.reaches("DNS is down", "UnresolvedExternalName")
		w.resolve(snapshot.Resolution{Name: name, Err: "no such name", Unknown: true})
		w.reaches("DNS does not know it", "10.244.0.3:8080")
		w.resolve(snapshot.Resolution{Name: name, Addresses: []netip.Addr{netip.MustParseAddr("198.51.100.1")}})
		w.reaches("it is a real server", "198.51.100.1:8080")
	}

	alias("t/alias", "two.u.svc")
	w.Apply("Service u/two", "{metadata: {annotations: {cloud.google.com/backend-config: iap}}, spec: {ports: [{name: web, port: 8080}]}}")
	w.reaches("another product protects it", "ClosedForProtection")
}

// expectTLS checks a host's TLS settings: the name of its certificate, "redirect" if HTTP redirects to HTTPS, and "hsts" if HSTS is on.
func (w moved) shows(what string, name model.HostName, want string) {
	w.t.Helper()
	h := w.host(w.build(), name)
	got := string(h.Certificate)
	if len(h.Routes[0].Inline) > 0 {
		got += " redirect"
	}
	if h.HSTS {
		got += " hsts"
	}
	if got = strings.TrimSpace(got); got != want {
		w.t.Errorf("%s: %s has %q, want %q", what, name, got, want)
	}
}

const tlsType = "kubernetes.io/tls"

// A Secret of type Opaque can hold a certificate, but it must be fetched by name. So must a missing Secret, whose type is unknown.
func TestCertificateOfTypeOpaque(t *testing.T) {
	w := newMoved(t)
	w.Options.Settings.DefaultCertificate = "edge/default"
	w.ingress("t/a", "h.test", "/", "web:80", "{hosts: [h.test], secretName: cert}")
	asks := func(want string) {
		t.Helper()
		if got := fmt.Sprint(w.build().CertificateSecrets); got != want {
			t.Errorf("the source is to read %s by name, want %s", got, want)
		}
	}
	asks("[edge/default t/cert]")
	w.certificate("t/cert", "Opaque", "h.test")
	w.certificate("edge/default", tlsType, "other.test")
	asks("[t/cert]")
	w.shows("Opaque", "h.test", "t/cert redirect hsts")
	w.certificate("t/cert", tlsType, "h.test")
	asks("[]")
	w.Put("Secret t/cert", nil)
	asks("[t/cert]")
	w.Put("Ingress t/a", nil)
	asks("[]")
}

// A certificate in spec.tls is also used for a host that its entry does not list, if it is valid for that host.
func TestCertificateOfAnEntryForOtherHosts(t *testing.T) {
	w := newMoved(t)
	w.ingress("t/a", "shop.a.test", "/", "web:80", "{hosts: [a.test], secretName: cert}")
	w.certificate("t/cert", tlsType, "a.test")
	w.shows("it is not valid for the host", "shop.a.test", "")
	w.certificate("t/cert", tlsType, "a.test", "*.a.test")
	w.shows("it is valid", "shop.a.test", "t/cert redirect hsts")
}

// A host without a certificate uses the certificate of a matching wildcard Ingress in the same namespace.
func TestCertificateOfAWildcardIngress(t *testing.T) {
	w := newMoved(t)
	w.ingress("u/other", "other.a.test", "/", "web:80", "")
	w.ingress("t/own", "own.a.test", "/", "web:80", "")
	w.ingress("t/deep", "x.own.a.test", "/", "web:80", "")
	w.ingress("t/guest", "other.a.test", "/guest", "web:80", "")
	w.shows("without the wildcard", "own.a.test", "")
	w.ingress("t/wild", "*.a.test", "/", "web:80", "{hosts: ['*.a.test'], secretName: wild}")
	w.shows("without its Secret", "own.a.test", "")
	w.certificate("t/wild", tlsType, "*.a.test")
	w.shows("in its namespace", "own.a.test", "t/wild redirect hsts")
	w.shows("the oldest Ingress is in another namespace", "other.a.test", "")
	w.shows("two labels below", "x.own.a.test", "")
	w.Put("Ingress t/wild", nil)
	w.shows("the wildcard is gone", "own.a.test", "")
}

func TestDefaultCertificateThatIsValid(t *testing.T) {
	w := newMoved(t)
	w.Options.Settings.DefaultCertificate = "edge/default"
	w.ingress("t/plain", "plain.a.test", "/", "web:80", "", "server-alias: alias.b.test")
	w.ingress("t/spare", "spare.a.test", "/", "web:80", "{hosts: [a.test]}")
	w.ingress("t/any", "", "/", "web:80", "")
	w.shows("there is none", "", "")
	w.certificate("edge/default", tlsType, "*.a.test")
	w.shows("no spec.tls", "plain.a.test", "hsts")
	w.shows("spec.tls for another host", "spare.a.test", "redirect hsts")
	w.shows("an alias that it is not valid for", "alias.b.test", "")
	w.shows("any host", "", "hsts")
	w.certificate("edge/default", tlsType, "*.b.test")
	w.shows("it has other names now", "plain.a.test", "")
	w.shows("it has other names now", "alias.b.test", "hsts")
}

// Host.Rest is the route for requests that match no path. It inherits the redirects and rewrite rules of the host's oldest Ingress.
func TestRestOfAHost(t *testing.T) {
	const away, rewrite = "permanent-redirect: 'https://new.test/'", "configuration-snippet: 'rewrite ^/$ /app/ redirect;'"
	for _, c := range []struct {
		host, path  string
		annotations []string
		want        string // "https" for a redirect to HTTPS, followed by the kinds of the route's filters
	}{
		{"h.test", "/app", nil, ""},
		{"h.test", "/app", []string{"force-ssl-redirect: 'true'"}, "https"},
		{"h.test", "/app", []string{away}, "redirect"},
		{"h.test", "/app", []string{rewrite, "enable-cors: 'true'", "whitelist-source-range: 192.0.2.0/24"}, "rules"},
		{"h.test", "/app", []string{"configuration-snippet: 'add_header A b;'"}, ""},
		{"h.test", "/app", []string{"configuration-snippet: 'rewrite ^/broken /app/ redirect;'"}, ""},
		{"h.test", "/", []string{away}, ""},
		{"", "/app", []string{away}, ""},
	} {
		w := newMoved(t)
		w.ingress("t/oldest", c.host, c.path, "web:80", "", c.annotations...)
		w.ingress("u/younger", c.host, "/u", "web:80", "", away, "force-ssl-redirect: 'true'")
		r := w.build()
		var got []string
		if rest := w.host(r, model.HostName(c.host)).Rest; rest != nil {
			if len(rest.Inline) > 0 {
				got = append(got, "https")
			}
			for _, f := range rest.Filters {
				got = append(got, f.Kind())
			}
			if rest.Backends != nil || rest.Source.Name != "oldest" || rest.Filters != nil && !slices.Contains(r.Model.Profiles, rest.Profile) {
				t.Errorf("%v: %+v", c, rest)
			}
		}
		if strings.Join(got, " ") != c.want {
			t.Errorf("%v: the rest has %q", c, got)
		}
	}
}

// A snippet responds to /key, which matches no Ingress path. That response must require the host's client certificates too.
func TestRestOfAHostAsksForClientCertificates(t *testing.T) {
	const answer, verify = `server-snippet: 'location = /key { return 200 a; }'`, "auth-tls-secret: t/ca"
	w := newMoved(t)
	has := func(what, want string) {
		t.Helper()
		var got []string
		if rest := w.host(w.build(), "h.test").Rest; rest != nil {
			for _, f := range rest.Filters {
				got = append(got, f.Kind())
			}
		}
		if strings.Join(got, " ") != want {
			t.Errorf("%s: the rest has %q, want %q", what, got, want)
		}
	}
	w.ingress("t/oldest", "h.test", "/app", "web:80", "{hosts: [h.test]}", answer, verify)
	has("without the authority", "")
	ca := composetest.Certificate(composetest.CertificateSpec{DNSNames: []string{"ca.test"}})
	ca.Data["ca.crt"] = ca.Data["tls.crt"]
	w.Put("Secret t/ca", ca)
	has("with it", "rules client_certificate")
	w.ingress("t/oldest", "h.test", "/app", "web:80", "{hosts: [h.test]}", answer)
	has("no Ingress requires certificates", "rules")
	w.ingress("t/younger", "h.test", "/api", "web:80", "", verify)
	has("another Ingress of the host requires certificates", "rules client_certificate")
}

// Custom error pages must not let rejected clients reach a protected Service. The filter is marked as Guarded if the pages come from
// such a Service, even when an ExternalName hides that.
func TestErrorPagesBehindAnExternalName(t *testing.T) {
	w := newMoved(t)
	w.pods("u/pages", "clusterIP: None", "10.244.0.2")
	alias := func(name string) {
		w.Spec("Service t/alias", "type: ExternalName", "externalName: "+name, "ports: [{port: 80}]")
	}
	site := func(backend, pages string) {
		w.ingress("t/a", "h.test", "/", backend, "", "whitelist-source-range: 192.0.2.0/24", "custom-http-errors: '403'", "default-backend: "+pages)
	}
	guarded := func(what string, want bool) {
		t.Helper()
		if f, _ := model.FilterOf[errorpages.Filter](w.host(w.build(), "h.test").Routes[0].Filters); f.Upstream == "" || f.Guarded != want {
			t.Errorf("%s: %+v", what, f)
		}
	}
	site("web:80", "alias")
	alias("pages.u.svc.cluster.local")
	guarded("shared pages", false)
	w.ingress("u/b", "u.test", "/", "pages:80", "", "whitelist-source-range: 192.0.2.0/24")
	guarded("another Ingress protects them", true)
	alias("web.t.svc")
	guarded("the pages lead to the application", true)
	site("alias:80", "web")
	guarded("the backend leads to the pages", true)
}
