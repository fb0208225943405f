# Two objects cannot share a session.
#= IngressRoute shop/page: is different
#= IngressRoute shop/socket: it shared its sticky sessions with another object
#= HTTPRoute shop/page: "name":"pod-
#= HTTPRoute shop/socket: "name":"pod"
{apiVersion: traefik.io/v1alpha1, kind: IngressRoute, metadata: {name: page},
 spec: {routes: [{match: 'Host("a.test")', services: [{name: app, port: 80, sticky: {cookie: {name: pod}}}]}]}}
---
{apiVersion: traefik.io/v1alpha1, kind: IngressRoute, metadata: {name: socket},
 spec: {routes: [{match: 'Host("a.test") && PathPrefix("/socket")', services: [{name: app, port: 80, sticky: {cookie: {name: pod}}}]}]}}
...
# The cookies of two hosts do not collide.
#= IngressRoute shop/a: is alike
#= IngressRoute shop/b: is alike
#= HTTPRoute shop/a: "name":"pod"
#= HTTPRoute shop/b: "name":"pod"
{apiVersion: traefik.io/v1alpha1, kind: IngressRoute, metadata: {name: a},
 spec: {routes: [{match: 'Host("a.test")', services: [{name: app, port: 80, sticky: {cookie: {name: pod}}}]}]}}
---
{apiVersion: traefik.io/v1alpha1, kind: IngressRoute, metadata: {name: b},
 spec: {routes: [{match: 'Host("b.test")', services: [{name: app, port: 80, sticky: {cookie: {name: pod}}}]}]}}
...
# Without a name, each router of Traefik has its own session.
#= IngressRoute shop/page: is alike
#= IngressRoute shop/socket: is alike
{apiVersion: traefik.io/v1alpha1, kind: IngressRoute, metadata: {name: page},
 spec: {routes: [{match: 'Host("a.test")', services: [{name: app, port: 80, sticky: {cookie: {}}}]}]}}
---
{apiVersion: traefik.io/v1alpha1, kind: IngressRoute, metadata: {name: socket},
 spec: {routes: [{match: 'Host("a.test") && PathPrefix("/socket")', services: [{name: app, port: 80, sticky: {cookie: {}}}]}]}}
...
# But the Ingresses of a Service share one.
#= Ingress shop/page: it shared its sticky sessions with another object
{apiVersion: networking.k8s.io/v1, kind: Ingress, metadata: {name: page},
 spec: {ingressClassName: traefik, rules: [{host: a.test, http: {paths: [{path: /, pathType: Prefix, backend: {service: {name: app, port: {number: 80}}}}]}}]}}
---
{apiVersion: networking.k8s.io/v1, kind: Ingress, metadata: {name: socket},
 spec: {ingressClassName: traefik, rules: [{host: a.test, http: {paths: [{path: /socket, pathType: Prefix, backend: {service: {name: app, port: {number: 80}}}}]}}]}}
---
{apiVersion: v1, kind: Service, metadata: {name: app, annotations: {traefik.ingress.kubernetes.io/service.sticky.cookie: "true"}},
 spec: {ports: [{port: 80}]}}
...
#= IngressRoute shop/a: is alike
#= HTTPRoute shop/a: "absoluteTimeout":"1h","cookie":{"lifetimeType":"Permanent","name":"pod"}
#= IngressRoute shop/b: has no Domain
{apiVersion: traefik.io/v1alpha1, kind: IngressRoute, metadata: {name: a},
 spec: {routes: [{match: 'Host("a.test")', services: [{name: app, port: 80, sticky: {cookie: {name: pod, maxAge: 3600, secure: true, sameSite: strict}}}]}]}}
---
{apiVersion: traefik.io/v1alpha1, kind: IngressRoute, metadata: {name: b},
 spec: {routes: [{match: 'Host("b.test")', services: [{name: app, port: 80, sticky: {cookie: {domain: b.test, sameSite: none}}}]}]}}
...
# One object that becomes two routes.
#= HTTPProxy shop/app: its rules shared one sticky session
{apiVersion: projectcontour.io/v1, kind: HTTPProxy, metadata: {name: app},
 spec: {virtualhost: {fqdn: a.test, tls: {secretName: site}}, routes: [
  {services: [{name: app, port: 80}], loadBalancerPolicy: {strategy: Cookie}},
  {conditions: [{prefix: /old}], permitInsecure: true, services: [{name: app, port: 80}], loadBalancerPolicy: {strategy: Cookie}}]}}
...
#= VirtualServer shop/app: is alike
#= HTTPRoute shop/app: "cookie":{"name":"pod"}}},
#= HTTPRoute shop/app: "cookie":{"name":"pod"}}}]
{apiVersion: k8s.nginx.org/v1, kind: VirtualServer, metadata: {name: app},
 spec: {host: a.test, upstreams: [{name: app, service: app, port: 80, sessionCookie: {enable: true, name: pod}}], routes: [{path: /, action: {pass: app}}, {path: /socket, action: {pass: app}}]}}
...
#= HTTPRoute shop/app: is alike
#= HTTPRoute shop/app-headgate: "name":"pod"}}},
#= HTTPRoute shop/app-headgate: "name":"pod"}}}]
{apiVersion: gateway.networking.k8s.io/v1, kind: Gateway, metadata: {name: eg},
 spec: {gatewayClassName: eg, listeners: [{name: http, port: 80, protocol: HTTP}]}}
---
{apiVersion: gateway.networking.k8s.io/v1, kind: HTTPRoute, metadata: {name: app},
 spec: {parentRefs: [{name: eg}], hostnames: [a.test], rules: [{matches: [{path: {value: /}}], backendRefs: [{name: app, port: 80}]}, {matches: [{path: {value: /socket}}], backendRefs: [{name: app, port: 80}]}]}}
---
{apiVersion: gateway.envoyproxy.io/v1alpha1, kind: BackendTrafficPolicy, metadata: {name: all},
 spec: {targetRefs: [{group: gateway.networking.k8s.io, kind: Gateway, name: eg}], loadBalancer: {type: ConsistentHash, consistentHash: {type: Cookie, cookie: {name: pod, ttl: 60s}}}}}
...
# The application's own cookie must not be overwritten.
#= HTTPRoute shop/app: the application's cookie JSESSIONID
#= HTTPRoute shop/app-headgate: "name":"headgate-session-
{apiVersion: gateway.networking.k8s.io/v1, kind: Gateway, metadata: {name: eg},
 spec: {gatewayClassName: eg, listeners: [{name: http, port: 80, protocol: HTTP}]}}
---
{apiVersion: gateway.networking.k8s.io/v1, kind: HTTPRoute, metadata: {name: app},
 spec: {parentRefs: [{name: eg}], hostnames: [a.test], rules: [{matches: [{path: {value: /}}], backendRefs: [{name: app, port: 80}]}, {matches: [{path: {value: /socket}}], backendRefs: [{name: app, port: 80}]}]}}
---
{apiVersion: gateway.envoyproxy.io/v1alpha1, kind: BackendTrafficPolicy, metadata: {name: all},
 spec: {targetRefs: [{group: gateway.networking.k8s.io, kind: Gateway, name: eg}], loadBalancer: {type: ConsistentHash, consistentHash: {type: Cookie, cookie: {name: JSESSIONID}}}}}
...
#= HTTPRoute shop/page: it shared its sticky sessions with another object
#= HTTPRoute shop/socket-headgate: "name":"pod-
{apiVersion: gateway.networking.k8s.io/v1, kind: Gateway, metadata: {name: eg},
 spec: {gatewayClassName: eg, listeners: [{name: http, port: 80, protocol: HTTP}]}}
---
{apiVersion: gateway.networking.k8s.io/v1, kind: HTTPRoute, metadata: {name: page},
 spec: {parentRefs: [{name: eg}], hostnames: [a.test], rules: [{matches: [{path: {value: /}}], backendRefs: [{name: app, port: 80}], sessionPersistence: {cookie: {name: pod}}}]}}
---
{apiVersion: gateway.networking.k8s.io/v1, kind: HTTPRoute, metadata: {name: socket},
 spec: {parentRefs: [{name: eg}], hostnames: [a.test], rules: [{matches: [{path: {value: /socket}}], backendRefs: [{name: app, port: 80}], sessionPersistence: {cookie: {name: pod}}}]}}
