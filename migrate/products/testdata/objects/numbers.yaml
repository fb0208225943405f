# Large weights keep their ratio, and a small one keeps a share.
#= HTTPRoute shop/w: "weight":1000000},{"name":"x","port":80,"weight":1}
{apiVersion: projectcontour.io/v1, kind: HTTPProxy, metadata: {name: w}, spec: {virtualhost: {fqdn: a.test}, routes: [{services: [{name: w, port: 80, weight: 5000000000},{name: x, port: 80, weight: 1}]}]}}
...
# A negative weight has no meaning.
#= VirtualServer shop/w: is closed
{apiVersion: k8s.nginx.org/v1, kind: VirtualServer, metadata: {name: w}, spec: {host: a.test, upstreams: [{name: w, service: w, port: 80}], routes: [{path: /, splits: [{weight: 2000000, action: {pass: w}},{weight: -1, action: {pass: w}}]}]}}
...
# A mirror gets each request at most once.
#= HTTPRoute shop/w: "percent":100
{apiVersion: projectcontour.io/v1, kind: HTTPProxy, metadata: {name: w}, spec: {virtualhost: {fqdn: a.test}, routes: [{services: [{name: w, port: 80},{name: x, port: 80, mirror: true, weight: 200}]}]}}
...
# There is no such port.
#= HTTPProxy shop/w: is closed
{apiVersion: projectcontour.io/v1, kind: HTTPProxy, metadata: {name: w}, spec: {virtualhost: {fqdn: a.test}, routes: [{services: [{name: w, port: 99999}]}]}}
...
# A limit of 0 admits nobody.
#= HTTPProxy shop/w: is closed
{apiVersion: projectcontour.io/v1, kind: HTTPProxy, metadata: {name: w}, spec: {virtualhost: {fqdn: a.test}, routes: [{services: [{name: w, port: 80}], rateLimitPolicy: {local: {requests: 0, unit: second}}}]}}
...
# Nor does Kong's.
#= Ingress shop/w: is closed
{apiVersion: networking.k8s.io/v1, kind: Ingress, metadata: {name: w, annotations: {konghq.com/plugins: p}}, spec: {ingressClassName: kong, rules: [{host: a.test, http: {paths: [{path: /, pathType: Prefix, backend: {service: {name: w, port: {number: 80}}}}]}}]}}
---
{apiVersion: configuration.konghq.com/v1, kind: KongPlugin, metadata: {name: p}, plugin: rate-limiting, config: {minute: 0}}
...
# A limit is at most that of an EdgePolicy.
#= EdgePolicy shop/m: "requests":1000000}
{apiVersion: traefik.io/v1alpha1, kind: IngressRoute, metadata: {name: w}, spec: {entryPoints: [web], routes: [{match: "Host(`a.test`)", services: [{name: w, port: 80}], middlewares: [{name: m}]}]}}
---
{apiVersion: traefik.io/v1alpha1, kind: Middleware, metadata: {name: m}, spec: {rateLimit: {average: 99999999999}}}
...
# Of two limits on the same requests, the lower one counts.
#= EdgePolicy shop/w-limits: "limits":[{"per":"second","requests":5}]
{apiVersion: gateway.networking.k8s.io/v1, kind: Gateway, metadata: {name: g}, spec: {gatewayClassName: eg, listeners: [{name: h, protocol: HTTP, port: 80}]}}
---
{apiVersion: gateway.networking.k8s.io/v1, kind: HTTPRoute, metadata: {name: w}, spec: {parentRefs: [{name: g}], rules: [{backendRefs: [{name: w, port: 80}]}]}}
---
{apiVersion: gateway.envoyproxy.io/v1alpha1, kind: BackendTrafficPolicy, metadata: {name: p}, spec: {targetRefs: [{group: gateway.networking.k8s.io, kind: Gateway, name: g}], rateLimit: {local: {rules: [{limit: {requests: 5, unit: Second}},{limit: {requests: 9, unit: Second}}]}}}}
