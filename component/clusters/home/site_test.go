package home

import (
	"fmt"
	"os"
	"testing"

	"headgate/test/kit/testcert"
)

// site holds the Kubernetes manifests that the tests of this package apply to two clusters. They cover the things that could get lost
// when the gateway's routes move between clusters: sticky sessions, a certificate, a password, a Gateway's address, and two Ingresses
// (shop and rival) that compete for one path.
const site = `
apiVersion: networking.k8s.io/v1
kind: IngressClass
metadata: {name: headgate}
spec: {controller: headgate.io/ingress}
---
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata:
  name: shop
  creationTimestamp: "2020-01-01T00:00:00Z"
  annotations: {nginx.ingress.kubernetes.io/affinity: cookie, nginx.ingress.kubernetes.io/affinity-mode: persistent}
spec:
  ingressClassName: headgate
  tls: [{hosts: [shop.test], secretName: tls}]
  rules: [{host: shop.test, http: {paths: [{path: /, pathType: Prefix, backend: {service: {name: web, port: {number: 80}}}}]}}]
---
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata: {name: rival, creationTimestamp: "2021-01-01T00:00:00Z"}
spec:
  ingressClassName: headgate
  rules: [{host: shop.test, http: {paths: [{pathType: Prefix, path: /, backend: {service: {name: web, port: {number: 80}}}}]}}]
---
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata:
  name: admin
  annotations: {nginx.ingress.kubernetes.io/auth-type: basic, nginx.ingress.kubernetes.io/auth-secret: users}
spec:
  ingressClassName: headgate
  rules: [{host: shop.test, http: {paths: [{path: /admin, pathType: Prefix, backend: {service: {name: web, port: {number: 80}}}}]}}]
---
apiVersion: v1
kind: Secret
metadata: {name: users}
stringData: {auth: "ada:{SHA}W6ph5Mm5Pz8GgiULbPgzG37mj9g=", cookieKey: first}
---
apiVersion: gateway.networking.k8s.io/v1
kind: GatewayClass
metadata: {name: edge}
spec: {controllerName: headgate.io/ingress}
---
apiVersion: gateway.networking.k8s.io/v1
kind: Gateway
metadata: {name: edge, annotations: {headgate.io/address-pool: lan}}
spec: {gatewayClassName: edge, listeners: [{name: http, port: 80, protocol: HTTP}]}
---
apiVersion: gateway.networking.k8s.io/v1
kind: HTTPRoute
metadata: {name: blog}
spec: {parentRefs: [{name: edge}], hostnames: [blog.test], rules: [{sessionPersistence: {}, backendRefs: [{name: web, port: 80}]}]}
`

// serviceTemplate is a Service with one endpoint. Its arguments are the name, and further fields of the spec.
const serviceTemplate = `---
apiVersion: v1
kind: Service
metadata: {name: %[1]s}
spec: {ports: [{port: 80}], %[2]s}
---
apiVersion: discovery.k8s.io/v1
kind: EndpointSlice
metadata: {name: %[1]s, labels: {kubernetes.io/service-name: %[1]s}}
addressType: IPv4
ports: [{port: 80}]
endpoints: [{addresses: [10.1.0.1]}]
`

// siteManifests returns site together with its TLS Secret and its backend Service "web". It adds a TLS Secret that no route uses, and a
// LoadBalancer Service "db" that accepts only some clients.
func siteManifests(t *testing.T) string {
	t.Helper()
	return site + tlsSecret(t, "tls") + tlsSecret(t, "unused") + fmt.Sprintf(serviceTemplate, "web", "type: ClusterIP") +
		fmt.Sprintf(serviceTemplate, "db", "type: LoadBalancer, loadBalancerSourceRanges: [10.0.0.0/8]")
}

func tlsSecret(t *testing.T, name string) string {
	t.Helper()
	c := testcert.Issue(nil, "", "shop.test")
	const manifest = "---\napiVersion: v1\nkind: Secret\nmetadata: {name: %s}\ntype: kubernetes.io/tls\n" +
		"stringData: {tls.crt: %q, tls.key: %q}\n"
	return fmt.Sprintf(manifest, name, testcert.CertificatePEM(c), testcert.KeyPEM(c))
}

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func writeFile(t *testing.T, path, text string) {
	t.Helper()
	must(t, os.WriteFile(path, []byte(text), 0o600))
}

func readFile(t *testing.T, path string) string {
	t.Helper()
	text, err := os.ReadFile(path)
	must(t, err)
	return string(text)
}
