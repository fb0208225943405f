# One trusted hop, time-outs and retries.
#= trustedProxies: 10.0.0.0/8 172.16.0.0/12 192.168.0.0/16 fc00::/7
#= http.keepAliveTimeout: 10m
#= http.headerTimeout: 2s
#= upstreams.readTimeout: 576h
#= HTTPRoute shop/open: is alike
#= HTTPRoute shop/open-headgate: "retry":{"attempts":2,"backoff":"100ms","codes":[503]}
#= HTTPRoute shop/office: is closed
#= HTTPRoute shop/variable: is different
{apiVersion: gateway.networking.k8s.io/v1, kind: Gateway, metadata: {name: eg}, spec: {gatewayClassName: eg, listeners: [{name: http, port: 80, protocol: HTTP}]}}
---
{apiVersion: gateway.envoyproxy.io/v1alpha1, kind: ClientTrafficPolicy, metadata: {name: all}, spec: {
  targetRefs: [{kind: Gateway, name: eg}], clientIPDetection: {xForwardedFor: {numTrustedHops: 1}},
  timeout: {http: {requestReceivedTimeout: 0s, idleTimeout: 10m, streamIdleTimeout: 0s, requestHeadersReceivedTimeout: 1500ms}}}}
---
{apiVersion: gateway.networking.k8s.io/v1, kind: HTTPRoute, metadata: {name: open},
  spec: {parentRefs: [{name: eg}], hostnames: ["open.test"], rules: [{backendRefs: [{name: web, port: 80}]}]}}
---
{apiVersion: gateway.envoyproxy.io/v1alpha1, kind: BackendTrafficPolicy, metadata: {name: open}, spec: {
  targetRefs: [{kind: HTTPRoute, name: open}], retry: {perRetry: {backOff: {baseInterval: 100ms}}}}}
---
{apiVersion: gateway.networking.k8s.io/v1, kind: HTTPRoute, metadata: {name: office},
  spec: {parentRefs: [{name: eg}], hostnames: ["office.test"], rules: [{backendRefs: [{name: web, port: 80}]}]}}
---
{apiVersion: gateway.envoyproxy.io/v1alpha1, kind: SecurityPolicy, metadata: {name: office}, spec: {
  targetRefs: [{kind: HTTPRoute, name: office}], authorization: {rules: [{action: Allow, principal: {clientCIDRs: [10.1.0.0/16]}}]}}}
---
{apiVersion: gateway.networking.k8s.io/v1, kind: HTTPRoute, metadata: {name: variable},
  spec: {parentRefs: [{name: eg}], hostnames: ["variable.test"], rules: [{filters: [{type: RequestHeaderModifier, requestHeaderModifier: {set: [{name: X-Client, value: "%DOWNSTREAM_REMOTE_ADDRESS%"}]}}], backendRefs: [{name: web, port: 80}]}]}}
