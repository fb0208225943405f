package quickstart

import (
	"crypto/tls"
	"crypto/x509"
	"fmt"
	"maps"
	"net/http"
	"net/netip"
	"os"
	"testing"

	"headgate/test/kit/backend"
	"headgate/test/kit/product"
	"headgate/test/kit/testcert"
)

func TestMain(m *testing.M) { os.Exit(product.Isolate(m.Run, product.Headgate)) }

// site has an Ingress with TLS and an allowlist, and an HTTPRoute. Both lead to one Service.
func site(g *product.Gateway, service, allowed string) string {
	return fmt.Sprintf(`---
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata: {name: shop, annotations: {nginx.ingress.kubernetes.io/whitelist-source-range: %[2]s}}
spec:
  ingressClassName: edge
  tls: [{hosts: [shop.test], secretName: tls}]
  rules: [{host: shop.test, http: {paths: [{path: /, pathType: Prefix, backend: {service: {name: %[1]s, port: {number: 80}}}}]}}]
---
{apiVersion: gateway.networking.k8s.io/v1, kind: GatewayClass, metadata: {name: edge}, spec: {controllerName: headgate.io/ingress}}
---
apiVersion: gateway.networking.k8s.io/v1
kind: Gateway
metadata: {name: edge}
spec: {gatewayClassName: edge, listeners: [{name: http, protocol: HTTP, port: %[3]d}]}
---
apiVersion: gateway.networking.k8s.io/v1
kind: HTTPRoute
metadata: {name: blog}
spec: {parentRefs: [{name: edge}], hostnames: [blog.test], rules: [{backendRefs: [{name: %[1]s, port: 80}]}]}
`, service, allowed, netip.MustParseAddrPort(g.HTTP).Port())
}

func TestRoutesAndAccessControlChangeWithoutAReload(t *testing.T) {
	g := product.NewGateway(t, "")
	certificate := testcert.Issue(nil, "shop", "shop.test")
	g.Write("base.yaml", product.Class("edge"), product.TLSSecret("tls", certificate),
		product.Service{Name: "blue"}.At(backend.Start(t, "blue").Address), product.Service{Name: "green"}.At(backend.Start(t, "green").Address))
	g.Write("site.yaml", site(g, "blue", "127.0.0.1/32"))
	g.Start()
	reloads := g.Settle(t).Reloads

	client := g.HTTPClient()
	client.TLS = &tls.Config{RootCAs: x509.NewCertPool()}
	client.TLS.RootCAs.AppendCertsFromPEM(testcert.CertificatePEM(certificate))
	expect := func(service, allowed, refused string) {
		t.Helper()
		client.From = allowed
		for _, url := range []string{"https://shop.test/", "http://blog.test/"} {
			if got := client.Get(t.Context(), url).Must(t); got.Echo.Name != service {
				t.Errorf("%s: got %s, want %s", url, got, service)
			}
		}
		client.From = refused
		if got := client.Get(t.Context(), "https://shop.test/").Must(t); got.Status != http.StatusForbidden {
			t.Errorf("%s gets %s, want 403", refused, got)
		}
	}
	expect("blue", "127.0.0.1", "127.0.0.2")

	g.Write("site.yaml", site(g, "green", "127.0.0.2/32"))
	if after := g.Settle(t).Reloads; !maps.Equal(after, reloads) {
		t.Errorf("the reloads went from %v to %v", reloads, after)
	}
	expect("green", "127.0.0.2", "127.0.0.1")
}
