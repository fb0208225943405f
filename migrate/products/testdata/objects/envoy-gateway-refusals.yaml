{apiVersion: gateway.networking.k8s.io/v1, kind: Gateway, metadata: {name: eg}, spec: {gatewayClassName: eg, listeners: [{name: http, protocol: HTTP, port: 80}]}}
---
#= HTTPRoute shop/abort-headgate: not-converted
{apiVersion: gateway.networking.k8s.io/v1, kind: HTTPRoute, metadata: {name: abort}, spec: {parentRefs: [{name: eg}], hostnames: [abort.test], rules: [{backendRefs: [{name: web, port: 80}]}]}}
---
{apiVersion: gateway.envoyproxy.io/v1alpha1, kind: BackendTrafficPolicy, metadata: {name: abort}, spec: {targetRefs: [{kind: HTTPRoute, name: abort}], faultInjection: {abort: {httpStatus: 403}}}}
---
#= HTTPRoute shop/chaos: is different
{apiVersion: gateway.networking.k8s.io/v1, kind: HTTPRoute, metadata: {name: chaos}, spec: {parentRefs: [{name: eg}], hostnames: [chaos.test], rules: [{backendRefs: [{name: web, port: 80}]}]}}
---
{apiVersion: gateway.envoyproxy.io/v1alpha1, kind: BackendTrafficPolicy, metadata: {name: chaos}, spec: {targetRefs: [{kind: HTTPRoute, name: chaos}], faultInjection: {abort: {httpStatus: 503, percentage: 0.5}}}}
---
#= HTTPRoute shop/ban-headgate: not-converted
{apiVersion: gateway.networking.k8s.io/v1, kind: HTTPRoute, metadata: {name: ban}, spec: {parentRefs: [{name: eg}], hostnames: [ban.test], rules: [{backendRefs: [{name: web, port: 80}]}]}}
---
apiVersion: gateway.envoyproxy.io/v1alpha1
kind: BackendTrafficPolicy
metadata: {name: ban}
spec:
  targetRefs: [{kind: HTTPRoute, name: ban}]
  rateLimit: {global: {rules: [{clientSelectors: [{sourceCIDR: {value: 198.51.100.0/24}}], limit: {requests: 0, unit: Hour}}]}}
---
#= HTTPRoute shop/backend: is closed
#= HTTPRoute shop/backend-headgate: {"backendRefs":[{"name":"web","port":80}],"filters":[{"extensionRef":{"group":"headgate.io","kind":"EdgePolicy","name":"not-converted"}
apiVersion: gateway.networking.k8s.io/v1
kind: HTTPRoute
metadata: {name: backend}
spec:
  parentRefs: [{name: eg}]
  hostnames: [backend.test]
  rules: [{backendRefs: [{name: web, port: 80, filters: [{type: ExtensionRef, extensionRef: {group: gateway.envoyproxy.io, kind: HTTPRouteFilter, name: refuse}}]}]}]
---
#= HTTPRoute shop/retry: status 302 is not retried
#= HTTPRoute shop/retry-headgate: "codes":[503]
{apiVersion: gateway.networking.k8s.io/v1, kind: HTTPRoute, metadata: {name: retry}, spec: {parentRefs: [{name: eg}], hostnames: [retry.test], rules: [{backendRefs: [{name: web, port: 80}]}]}}
---
{apiVersion: gateway.envoyproxy.io/v1alpha1, kind: BackendTrafficPolicy, metadata: {name: retry}, spec: {targetRefs: [{kind: HTTPRoute, name: retry}], retry: {retryOn: {httpStatusCodes: [302, 503]}}}}
