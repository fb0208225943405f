# A network is malformed.
#= IngressRoute shop/w: is closed
#= IngressRoute shop/w: "nonsense" is not a network
#= EdgePolicy shop/m: "clients":{"deny":["0.0.0.0/0","::/0"]}
{apiVersion: traefik.io/v1alpha1, kind: IngressRoute, metadata: {name: w}, spec: {entryPoints: [web], routes: [{match: "Host(`a.test`)", services: [{name: w, port: 80}], middlewares: [{name: m}]}]}}
---
{apiVersion: traefik.io/v1alpha1, kind: Middleware, metadata: {name: m}, spec: {ipAllowList: {sourceRange: [10.0.0.1/8, nonsense]}}}
...
# An EdgePolicy would take this for a country.
#= Ingress shop/w: is closed
{apiVersion: networking.k8s.io/v1, kind: Ingress, metadata: {name: w, annotations: {konghq.com/plugins: p}}, spec: {ingressClassName: kong, rules: [{host: a.test, http: {paths: [{path: /, pathType: Prefix, backend: {service: {name: w, port: {number: 80}}}}]}}]}}
---
{apiVersion: configuration.konghq.com/v1, kind: KongPlugin, metadata: {name: p}, plugin: ip-restriction, config: {allow: [DE]}}
...
# It stands beside another condition.
#= HTTPRoute shop/w: is closed
{apiVersion: gateway.networking.k8s.io/v1, kind: Gateway, metadata: {name: g}, spec: {gatewayClassName: eg, listeners: [{name: h, protocol: HTTP, port: 80}]}}
---
{apiVersion: gateway.networking.k8s.io/v1, kind: HTTPRoute, metadata: {name: w}, spec: {parentRefs: [{name: g}], rules: [{backendRefs: [{name: w, port: 80}]}]}}
---
{apiVersion: gateway.envoyproxy.io/v1alpha1, kind: SecurityPolicy, metadata: {name: p}, spec: {targetRefs: [{group: gateway.networking.k8s.io, kind: Gateway, name: g}], authorization: {rules: [{action: Allow, operation: {methods: [PUT]}, principal: {clientCIDRs: [10.0.0.0/33]}}]}}}
...
# It belongs to the load balancer.
#= IngressRoute shop/w: is closed
{apiVersion: helm.toolkit.fluxcd.io/v2, kind: HelmRelease, metadata: {name: r}, spec: {chart: {spec: {chart: traefik}}, values: {service: {loadBalancerSourceRanges: [office]}}}}
---
{apiVersion: traefik.io/v1alpha1, kind: IngressRoute, metadata: {name: w}, spec: {entryPoints: [web], routes: [{match: "Host(`a.test`)", services: [{name: w, port: 80}]}]}}
