package failures

import (
	"testing"

	"headgate/test/kit/httpclient"
	"headgate/test/kit/product"
	"headgate/test/kit/testcert"
)

// gatewayObjects defines a Gateway with one route for each kind of failing backend. The listener "broken" names a Secret that is missing.
const gatewayObjects = `
apiVersion: gateway.networking.k8s.io/v1
kind: GatewayClass
metadata: {name: edge}
spec: {controllerName: headgate.io/ingress}
---
apiVersion: gateway.networking.k8s.io/v1
kind: Gateway
metadata: {name: edge}
spec:
  gatewayClassName: edge
  addresses: [{value: 10.244.128.1}]
  listeners:
  - {name: http, port: 8080, protocol: HTTP}
  - {name: good, port: 8443, protocol: HTTPS, hostname: good.test, tls: {certificateRefs: [{name: tls}]}}
  - {name: broken, port: 8443, protocol: HTTPS, hostname: broken.test, tls: {certificateRefs: [{name: missing}]}}
---
apiVersion: gateway.networking.k8s.io/v1
kind: HTTPRoute
metadata: {name: web}
spec:
  parentRefs: [{name: edge}]
  rules:
  - {matches: [{path: {value: /hang}}], timeouts: {request: 2s}, backendRefs: [{name: hang, port: 80}]}
  - {matches: [{path: {value: /stall}}], timeouts: {request: 2s}, backendRefs: [{name: stall, port: 80}]}
  - {matches: [{path: {value: /refuse}}], retry: {attempts: 2}, backendRefs: [{name: refuse, port: 80}]}
  - {matches: [{path: {value: /busy}}], retry: {attempts: 2, codes: [503]}, backendRefs: [{name: busy, port: 80}]}
`

// The gateway records a reason for every failed request. This test causes the failures that need a Gateway API object or a TLS
// handshake. It expects the reasons for requests in the access log, and the reasons for handshakes in the metrics.
func TestReasonsOfGatewayAPIAndTLS(t *testing.T) {
	t.Parallel()
	s := newTestGateway(t, `
listeners: {http: ["0.0.0.0:80"], https: ["0.0.0.0:443"]}
tls: {rejectUnknownNames: true}
loadBalancer: {pools: [{name: gateways, addresses: [10.244.128.1/32]}]}`)
	// The backend "hang" never responds, "stall" stops in the middle of the body, "refuse" refuses connections, and "busy" returns 503.
	s.Write("gateway.yaml", gatewayObjects, product.TLSSecret("tls", testcert.Issue(nil, "good", "good.test")),
		product.Service{Name: "hang"}.At(startBackend(t, hang)), product.Service{Name: "stall"}.At(startBackend(t, stallInBody)),
		product.Service{Name: "refuse"}.At(refusingEndpoints...), product.Service{Name: "busy"}.At(startBackend(t, respondWith(503))))
	s.Start()
	s.Settle(t)
	client := httpclient.To("10.244.128.1")

	for _, name := range []string{"hang", "stall", "refuse", "busy"} {
		client.Get(t.Context(), "http://"+name+".test:8080/"+name)
	}
	// Each of the next four requests must fail for the reason that its comment names.
	client.Get(t.Context(), "http://other-port.test/")                   // no-listener: the Gateway does not listen on port 80
	httpclient.To("127.0.0.1").Get(t.Context(), "https://unknown.test/") // unknown-server-name: rejectUnknownNames applies
	client.Get(t.Context(), "https://unknown.test:8443/")                // no-tls-listener: no listener has this hostname
	client.Get(t.Context(), "https://broken.test:8443/")                 // no-certificate: the listener's Secret is missing

	s.awaitAccessLog(t, logLine{"hang.test", "endpoint-timeout", 504})
	s.awaitAccessLog(t, logLine{"stall.test", "response-timeout", 200}) // The status was sent before the body stalled.
	s.awaitAccessLog(t, logLine{"refuse.test", "connection-refused", 502})
	s.awaitAccessLog(t, logLine{"busy.test", "application-5xx", 503})
	s.awaitAccessLog(t, logLine{"other-port.test", "no-listener", 444}) // nginx's code for closing without a response
	for _, reason := range []string{"unknown-server-name", "no-tls-listener", "no-certificate"} {
		awaitLineContaining(t, s.metrics(t), `headgate_proxy_tls_failures_total{reason="`+reason+`"} 1`)
	}
}
