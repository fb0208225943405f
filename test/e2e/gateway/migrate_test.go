package gateway_test

import (
	"fmt"
	"regexp"
	"strings"
	"testing"

	"headgate/test/kit/httpclient"
	"headgate/test/kit/testcert"
)

// ingressToMigrate returns an Ingress that routes a path of <host>.migrate.test to a Service. Only the host "secure" gets TLS.
func ingressToMigrate(name, host, path, service string, annotations ...string) string {
	for i := range annotations {
		annotations[i] = "nginx.ingress.kubernetes.io/" + annotations[i]
	}
	tls := ""
	if host == "secure" {
		tls = "{hosts: [secure.migrate.test], secretName: tls}"
	}
	return fmt.Sprintf(`{apiVersion: networking.k8s.io/v1, kind: Ingress, metadata: {name: %s, annotations: {%s}},
	    spec: {ingressClassName: headgate, tls: [%s],
		rules: [{host: %s.migrate.test, http: {paths: [{path: %q, pathType: ImplementationSpecific,
		    backend: {service: {name: %s, port: {name: main}}}}]}}]}}`,
		name, strings.Join(annotations, ", "), tls, host, path, service)
}

// This test converts Ingresses to Gateway API with `headgate migrate ingress`. It then serves both versions on different addresses,
// and compares their responses to the same requests.
func TestMigratedRoutesRespondLikeTheIngresses(t *testing.T) {
	s := newSite(t)
	s.startBackend("web", echoHandler("web"))
	s.startBackend("next", echoHandler("next"))
	s.applyTLSSecret("tls", testcert.Issue(nil, "secure", "secure.migrate.test"))
	s.apply("ingresses", strings.Join([]string{
		ingressToMigrate("shop", "shop", "/", "web", "app-root: /app", "server-alias: alias.migrate.test", `enable-cors: "true"`,
			`cors-allow-origin: "https://a.test"`),
		ingressToMigrate("canary", "shop", "/", "next", `canary: "true"`, "canary-by-header: Canary", "canary-by-cookie: beta"),
		ingressToMigrate("moved", "shop", "/moved", "web", `permanent-redirect: "https://new.test$request_uri"`),
		ingressToMigrate("admin", "shop", "/admin", "web", "whitelist-source-range: 192.0.2.0/24"),
		ingressToMigrate("digest", "shop", "/digest", "web", "auth-type: digest", "auth-secret: users"),
		ingressToMigrate("api", "api", "/api(/|$)(.*)", "web", "rewrite-target: /v1/$2", "x-forwarded-prefix: /api"),
		ingressToMigrate("items", "api", "/items/[0-9]+", "next", `use-regex: "true"`),
		ingressToMigrate("secure", "secure", "/", "web"),
		ingressToMigrate("all", "secure", "/", "next", `canary: "true"`, `canary-weight: "100"`),
	}, "\n---\n"))
	file := func(name string) string { return s.Path("manifests/" + s.namespace + "-" + name + ".yaml") }
	cmd := s.Command("migrate", "ingress", "--gateway", s.namespace+"/edge", file("ingresses"), file("service-web"), file("service-next"))
	out, err := cmd.Output()
	// Digest authentication cannot be converted. The command must report that, and the converted path must fail closed with 500.
	if cmd.ProcessState.ExitCode() != 1 || !strings.Contains(string(out), "shop.migrate.test/digest: it needs authentication") {
		t.Fatalf("%v\n%s", err, out)
	}
	// Apply the output, after giving the generated Gateway the test's own address.
	s.apply("migrated", regexp.MustCompile(`(?m)^  gatewayClassName`).ReplaceAllLiteralString(string(out),
		"  addresses: [{value: $ADDRESS}]\n  gatewayClassName"))

	// Wait until the Gateway is ready. Before that, the Ingresses respond on its address too, but only the Gateway gives 500 here.
	s.awaitResponse(httpclient.Request{URL: "http://shop.migrate.test/digest"}, "500")
	// Requests through s reach the Gateway. This copy sends them to the host's own address, which serves the Ingresses.
	ingressSite := *s
	ingressSite.address = hostAddress
	// summary lists the parts of a response that must be the same for the Ingress and for the migrated route.
	summary := func(r httpclient.Response) string {
		received := r.Echo
		return fmt.Sprintln(r.Header.Get("Location"), r.Header.Get("Access-Control-Allow-Origin"), received.Host, received.URI,
			received.Header.Get("X-Forwarded-Prefix"))
	}
	// Each row holds the expected backend or status, the URL, and any request headers.
	for _, row := range [][]string{
		{"web", "http://api.migrate.test/api/a%2Fb?q"}, {"next", "http://api.migrate.test/ITEMS/12/a"},
		{"404", "http://api.migrate.test/items/a"},
		{"302", "http://shop.migrate.test/"}, {"301", "http://shop.migrate.test/moved/a?q"}, {"web", "http://alias.migrate.test/a"},
		{"web", "http://shop.migrate.test/a", "Origin: https://a.test"}, {"web", "http://shop.migrate.test/a", "Origin: https://b.test"},
		{"next", "http://shop.migrate.test/a", "Canary: always"}, {"next", "http://shop.migrate.test/a", "Cookie: a=1; beta=always"},
		{"web", "http://shop.migrate.test/a", "Canary: never", "Cookie: beta=always"},
		{"308", "http://secure.migrate.test/a?q"}, {"next", "https://secure.migrate.test/a"},
	} {
		want, url, headers := row[0], row[1], row[2:]
		r := httpclient.Request{URL: url, Header: headers}
		s.eventually(func() error { // an Ingress is served without CORS until nginx has reloaded
			fromIngress := summary(ingressSite.awaitResponse(r, want))
			fromRoute := summary(s.awaitResponse(r, want))
			if fromRoute != fromIngress {
				return fmt.Errorf("%q: the Ingress gives %q, the route %q", row, fromIngress, fromRoute)
			}
			return nil
		})
	}
	// The IP allow-list must still apply, also on the alias and with the canary header.
	for _, url := range []string{"http://shop.migrate.test/admin/a", "http://alias.migrate.test/admin"} {
		ingressSite.expectResponse(httpclient.Request{URL: url}, "403")
		s.expectResponse(httpclient.Request{URL: url, Header: []string{"Canary: always"}}, "403")
	}
}
