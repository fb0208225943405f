package acceptance

import (
	"fmt"
	"strings"
	"testing"

	"headgate/test/kit/httpclient"
	"headgate/test/kit/product"
)

// The cases in this file use unusual configurations that work with ingress-nginx, and expect the same responses. TestCore runs most of
// them.

// A cluster DNS name, such as two.u.svc.cluster.local, may appear in an ExternalName Service or in auth-url. It then leads to the named
// Service, without the cluster's DNS. With a domain other than cluster.local, the gateway first asks its DNS server, and uses the Service
// only if the name does not exist there.
func testClusterDNSNames(_ *testing.T, g *gateway) {
	externalName := func(name, to string) string {
		return fmt.Sprintf(
			"{apiVersion: v1, kind: Service, metadata: {name: %s}, spec: {type: ExternalName, externalName: %s, ports: [{port: 80}]}}", name, to)
	}
	g.apply(join(g.service("echo"),
		// All DNS names below lead to this Service, "two" in the namespace "u".
		product.Service{Name: "two", Namespace: "u"}.At(g.echo("two").Address),
		// These objects use the domain cluster.local. auth.test reaches its authentication server through the ExternalName Service.
		externalName("across", "two.u.svc.cluster.local"),
		ingress("across", "across.test", "/", "Prefix", "across"),
		ingress("auth", "auth.test", "/", "Prefix", "echo", annotations("auth-url", "http://across.default.svc.cluster.local/")),
		// These objects use another cluster domain, k8s.example.test.
		externalName("domain", "two.u.svc.k8s.example.test"),
		ingress("domain", "domain.test", "/", "Prefix", "domain"),
		ingress("auth-domain", "auth-domain.test", "/", "Prefix", "echo", annotations("auth-url", "http://two.u.svc.k8s.example.test/"))))
	g.expectResponse("http://across.test/", "200 two")
	g.explainSays("http://across.test/", g.echo("two").Address)
	g.expectResponse("http://auth.test/", "200 echo")
	for host, want := range map[string]string{"domain.test": "two", "auth-domain.test": "echo"} {
		g.await(host+" is served once DNS has denied the name", func() bool {
			return g.mustRequest(httpclient.Request{URL: "http://" + host}).Echo.Name == want
		})
	}

	g.apply(join(g.service("echo"), externalName("alias", "echo.default.svc.cluster.local"), g.edgeGateway(),
		"{apiVersion: gateway.networking.k8s.io/v1, kind: HTTPRoute, metadata: {name: web}, "+
			"spec: {parentRefs: [{name: edge}], hostnames: [route.test], rules: [{backendRefs: [{name: alias, port: 80}]}]}}"))
	g.expectResponse("http://route.test/", "200 echo")
	// headgate normally responds with 200 to /healthz on an unknown host. But the Gateway's listener matches every host, so none is unknown.
	g.expectResponse("http://stranger.test/healthz", "404")
}

// A host gets a matching certificate from its own namespace, even if no spec.tls entry lists the host or the Secret's type is Opaque.
func testCertificatesForUnlistedHosts(t *testing.T, g *gateway) {
	secretOfTypeOpaque := strings.Replace(tlsSecret(t, "opaque", "opaque", "opaque.test"), "kubernetes.io/tls", "Opaque", 1)
	g.apply(join(g.service("echo"), product.Service{Name: "echo", Namespace: "u"}.At(g.echo("echo").Address),
		secretOfTypeOpaque,
		tlsSecret(t, "wild", "wild", "*.example.test", "*.www.example.test"),
		ingress("opaque", "opaque.test", "/", "Prefix", "echo", tlsSection("opaque", "opaque.test")),
		// This Ingress lists its Secret for example.test, which is not its host.
		ingress("shop", "shop.example.test", "/", "Prefix", "echo", tlsSection("wild", "example.test")),
		ingress("wildcard", "*.www.example.test", "/", "Prefix", "echo", tlsSection("wild", "*.www.example.test")),
		// These two have no spec.tls. b gets the wildcard certificate. c is in another namespace than the Secret, so it must not get it.
		ingress("b", "b.www.example.test", "/", "Prefix", "echo"),
		ingress("c", "c.www.example.test", "/", "Prefix", "echo", "namespace: u")))
	for host, want := range map[string]string{"opaque.test": "opaque", "shop.example.test": "wild", "b.www.example.test": "wild"} {
		g.expectResponse("http://"+host+"/", "308")
		response := g.expectResponse("https://"+host+"/", "200 echo")
		if response.CommonName() != want || response.Header.Get("Strict-Transport-Security") == "" {
			t.Errorf("%s shows the certificate %q, want %q with HSTS: %v", host, response.CommonName(), want, response.Header)
		}
		g.explainSays("https://"+host+"/", `"default/`+want+`"`)
	}
	g.expectResponse("http://c.www.example.test/", "200 echo")
	if response := g.expectResponse("https://c.www.example.test/", "200 echo"); response.CommonName() != "headgate default certificate" {
		t.Errorf("a host of another namespace shows the certificate %q", response.CommonName())
	}
}

// A host without spec.tls gets HSTS if the default certificate is valid for it, as it is for app.example.test. Other hosts pass on
// the header of their pod.
func TestHSTSWithTheDefaultCertificate(t *testing.T) {
	t.Parallel()
	g := startGateway(t, "defaultCertificate: default/fallback\nhsts: {enabled: true}\n")
	g.apply(join(g.service("echo"), tlsSecret(t, "fallback", "fallback", "*.example.test"),
		ingress("app", "app.example.test", "/", "Prefix", "echo", annotations("force-ssl-redirect", "true")),
		ingress("other", "other.test", "/", "Prefix", "echo")))
	for host, want := range map[string]string{"app.example.test": "max-age=31536000; includeSubDomains", "other.test": "max-age=1"} {
		if got := g.expectResponse("https://"+host+"/", "200 echo").Header.Get("Strict-Transport-Security"); got != want {
			t.Errorf("%s: Strict-Transport-Security is %q, want %q", host, got, want)
		}
	}
}

// The Ingress names port 80, which is only the Service's targetPort.
func testBackendByTargetPort(_ *testing.T, g *gateway) {
	g.apply(join(product.Service{Name: "echo", Port: 8000, PortFields: "targetPort: 80"}.At(g.echo("echo").Address),
		ingress("port", "port.test", "/", "Prefix", "echo")))
	g.expectResponse("http://port.test/", "200 echo")
	g.explainSays("http://port.test/", "default/echo/8000")
}

// A request that matches no path normally gets 404. But the redirects and rewrites of the host's oldest Ingress apply to it too.
func testUnmatchedPathsOfHost(t *testing.T, g *gateway) {
	app := func(name string, more ...string) string {
		return ingress(name, name+".test", "/app", "Prefix", "echo", more...)
	}
	g.apply(join(g.service("echo"), app("plain"), app("tls", tlsSection("", "tls.test")),
		app("root", annotations("configuration-snippet", "rewrite ^/$ /app/ redirect;")),
		app("moved", annotations("permanent-redirect", "https://new.test/")),
		app("force", annotations("force-ssl-redirect", "true")),
		app("old", annotations("server-snippet", "rewrite ^/old/(.*) /app/$1 last;")),
		app("closed", annotations("server-snippet", "rewrite ^/old/(.*) /app/$1 last;", "allowlist-source-range", "192.0.2.0/24"))))
	for url, want := range map[string]string{
		"http://root.test/": "302 http://root.test/app/", "http://moved.test/x": "301 https://new.test/",
		"http://tls.test/x": "308 https://tls.test", "http://force.test/x": "308 https://force.test",
	} {
		status, location, _ := strings.Cut(want, " ")
		if got := g.expectResponse(url, status).Header.Get("Location"); !strings.HasPrefix(got, location) {
			t.Errorf("%s leads to %q, want %s", url, got, location)
		}
		g.expectContains(g.Output("explain", url), location, "the oldest Ingress of the host answers")
	}
	for _, url := range []string{"http://plain.test/", "http://root.test/x", "https://tls.test/x"} {
		g.expectResponse(url, "404")
		g.explainSays(url, "PathNotFound")
	}
	// A rewrite can lead from an unmatched path to /app. The allow-list of /app then still applies.
	if response := g.expectResponse("http://old.test/old/x", "200 echo"); response.Echo.URI != "/app/x" {
		t.Errorf("the backend got %s", response.Echo.URI)
	}
	g.expectResponse("http://closed.test/old/x", "403")
}

// A snippet that blocks some paths must not fail closed just because it also has harmless directives such as try_files and charset.
func testHarmlessSnippetDirectives(_ *testing.T, g *gateway) {
	g.apply(join(g.service("echo"), ingress("cloud", "cloud.test", "/", "Prefix", "echo", annotations("server-snippet", `
		large_client_header_buffers 4 32k; charset utf-8;
		location = /.well-known/pki-validation { try_files $uri =404; }
		location ^~ /known { location /known/acme { try_files $uri $uri/ =404; } return 301 /index.php; }
		location /gone { try_files $uri =410; }
		location /config/ { return 404; }`))))
	for path, want := range map[string]string{
		"/": "200 echo", "/config/a": "404", "/.well-known/pki-validation": "404", "/known/acme/a": "404", "/known/dav": "301", "/gone": "410",
	} {
		g.expectResponse("http://cloud.test"+path, want)
	}
	g.explainSays("http://cloud.test/.well-known/pki-validation", "because there are no files")
}

// The gateway itself responds to /healthz on unknown hosts, unless an Ingress without a host has exactly that path.
func testHealthzOnUnknownHosts(_ *testing.T, g *gateway) {
	ingressesWithHosts := join(g.service("echo"),
		ingress("all", "all.test", "/", "Prefix", "echo"), ingress("app", "app.test", "/app", "Prefix", "echo"))
	g.apply(ingressesWithHosts)
	// The expectation "200", without the name of a backend, means that the gateway itself has responded.
	g.expectResponse("http://"+g.HTTP+"/healthz", "200")
	g.expectResponse("https://stranger.test/healthz?probe=1", "200")
	g.expectContains(g.Output("explain", "http://stranger.test/healthz"), "200", "the gateway itself answers /healthz")
	// Other paths and known hosts are routed as usual.
	g.expectResponse("http://stranger.test/healthzone", "404")
	g.expectResponse("http://all.test/healthz", "200 echo")
	g.expectResponse("http://app.test/healthz", "404")
	// An Ingress without a host does not get /healthz through the path "/".
	g.apply(join(ingressesWithHosts, ingress("any", "", "/", "Prefix", "echo")))
	g.expectResponse("http://stranger.test/healthz", "200")
	g.expectResponse("http://stranger.test/health", "200 echo")
	// It does if it names that path.
	g.apply(join(ingressesWithHosts, ingress("any", "", "/healthz", "Prefix", "echo")))
	g.expectResponse("http://stranger.test/healthz", "200 echo")
}
