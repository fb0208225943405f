# A patch of a compressor restricts nothing.
#= HTTPRoute shop/w: is alike
{apiVersion: gateway.networking.k8s.io/v1, kind: Gateway, metadata: {name: g}, spec: {gatewayClassName: eg, listeners: [{name: h, protocol: HTTP, port: 80}]}}
---
{apiVersion: gateway.networking.k8s.io/v1, kind: HTTPRoute, metadata: {name: w}, spec: {parentRefs: [{name: g}], rules: [{backendRefs: [{name: w, port: 80}]}]}}
---
{apiVersion: gateway.envoyproxy.io/v1alpha1, kind: EnvoyPatchPolicy, metadata: {name: p}, spec: {targetRefs: [{group: gateway.networking.k8s.io, kind: Gateway, name: g}], type: JSONPatch,
  jsonPatches: [{name: shop/g/h, operation: {op: add, path: /choose_first, value: true, jsonPath: '$..http_filters[?(@.name == "envoy.filters.http.compressor.brotli")].typed_config'}}]}}
...
# One of another filter may.
#= HTTPRoute shop/w: is closed
{apiVersion: gateway.networking.k8s.io/v1, kind: Gateway, metadata: {name: g}, spec: {gatewayClassName: eg, listeners: [{name: h, protocol: HTTP, port: 80}]}}
---
{apiVersion: gateway.networking.k8s.io/v1, kind: HTTPRoute, metadata: {name: w}, spec: {parentRefs: [{name: g}], rules: [{backendRefs: [{name: w, port: 80}]}]}}
---
{apiVersion: gateway.envoyproxy.io/v1alpha1, kind: EnvoyPatchPolicy, metadata: {name: p}, spec: {targetRefs: [{group: gateway.networking.k8s.io, kind: Gateway, name: g}], type: JSONPatch,
  jsonPatches: [{name: shop/g/h, operation: {op: add, path: /choose_first, value: true, jsonPath: '$..http_filters[?(@.name == "envoy.filters.http.rbac")].typed_config'}}]}}
...
# This mode also acts without client certificates.
#= HTTPRoute shop/w: is closed
{apiVersion: gateway.networking.k8s.io/v1, kind: Gateway, metadata: {name: g}, spec: {gatewayClassName: eg, listeners: [{name: h, protocol: HTTP, port: 80}]}}
---
{apiVersion: gateway.networking.k8s.io/v1, kind: HTTPRoute, metadata: {name: w}, spec: {parentRefs: [{name: g}], rules: [{backendRefs: [{name: w, port: 80}]}]}}
---
{apiVersion: gateway.envoyproxy.io/v1alpha1, kind: ClientTrafficPolicy, metadata: {name: p}, spec: {targetRefs: [{group: gateway.networking.k8s.io, kind: Gateway, name: g}], 
  headers: {xForwardedClientCert: {mode: AlwaysForwardOnly}}}}
...
# A client could send this header itself.
#= HTTPRoute shop/w: is closed
{apiVersion: gateway.networking.k8s.io/v1, kind: Gateway, metadata: {name: g}, spec: {gatewayClassName: eg, listeners: [{name: h, protocol: HTTP, port: 80}]}}
---
{apiVersion: gateway.networking.k8s.io/v1, kind: HTTPRoute, metadata: {name: w}, spec: {parentRefs: [{name: g}], rules: [{backendRefs: [{name: w, port: 80}]}]}}
---
{apiVersion: gateway.envoyproxy.io/v1alpha1, kind: ClientTrafficPolicy, metadata: {name: p}, spec: {targetRefs: [{group: gateway.networking.k8s.io, kind: Gateway, name: g}], 
  headers: {earlyRequestHeaders: {set: [{name: X-Role, value: guest}]}}}}
...
# This Gateway belongs to another product.
#= findings: none of its targets
{apiVersion: gateway.networking.k8s.io/v1, kind: Gateway, metadata: {name: g}, spec: {gatewayClassName: agentgateway, listeners: [{name: h, protocol: HTTP, port: 80}]}}
---
{apiVersion: gateway.networking.k8s.io/v1, kind: HTTPRoute, metadata: {name: w}, spec: {parentRefs: [{name: g}], rules: [{backendRefs: [{name: w, port: 80}]}]}}
---
{apiVersion: gateway.envoyproxy.io/v1alpha1, kind: SecurityPolicy, metadata: {name: p}, spec: {targetRefs: [{kind: Gateway, name: g}]}}
...
# backendTLS concerns only backends with TLS.
#= HTTPRoute shop/w: is alike
#= HTTPRoute shop/vault: is different
{apiVersion: gateway.networking.k8s.io/v1, kind: Gateway, metadata: {name: g}, spec: {gatewayClassName: eg, listeners: [{name: h, protocol: HTTP, port: 80}],
  infrastructure: {parametersRef: {group: gateway.envoyproxy.io, kind: EnvoyProxy, name: p}}}}
---
{apiVersion: gateway.networking.k8s.io/v1, kind: HTTPRoute, metadata: {name: w}, spec: {parentRefs: [{name: g}], rules: [{backendRefs: [{name: w, port: 80}]}]}}
---
{apiVersion: gateway.networking.k8s.io/v1, kind: HTTPRoute, metadata: {name: vault}, spec: {parentRefs: [{name: g}], rules: [{backendRefs: [{name: vault, port: 80}]}]}}
---
{apiVersion: gateway.envoyproxy.io/v1alpha1, kind: EnvoyProxy, metadata: {name: p}, spec: {backendTLS: {minVersion: "1.3"}}}
---
{apiVersion: gateway.networking.k8s.io/v1, kind: BackendTLSPolicy, metadata: {name: p}, spec: {targetRefs: [{kind: Service, name: vault}]}}
...
# headgate has no optional PROXY header.
#= HTTPRoute shop/w: connections with a PROXY header will fail
{apiVersion: gateway.networking.k8s.io/v1, kind: Gateway, metadata: {name: g}, spec: {gatewayClassName: eg, listeners: [{name: h, protocol: HTTP, port: 80}]}}
---
{apiVersion: gateway.networking.k8s.io/v1, kind: HTTPRoute, metadata: {name: w}, spec: {parentRefs: [{name: g}], rules: [{backendRefs: [{name: w, port: 80}]}]}}
---
{apiVersion: gateway.envoyproxy.io/v1alpha1, kind: ClientTrafficPolicy, metadata: {name: p}, spec: {targetRefs: [{group: gateway.networking.k8s.io, kind: Gateway, name: g}], proxyProtocol: {optional: true}}}
