# Traefik redirects only /admin to HTTPS. One rule of an HTTPRoute cannot do that, and must not serve /admin over plain HTTP instead.
#= HTTPRoute shop/web: is closed
{apiVersion: gateway.networking.k8s.io/v1, kind: GatewayClass, metadata: {name: traefik}, spec: {controllerName: traefik.io/gateway-controller}}
---
{apiVersion: gateway.networking.k8s.io/v1, kind: Gateway, metadata: {name: public}, spec: {gatewayClassName: traefik, listeners: [{name: web, port: 80, protocol: HTTP}, {name: websecure, port: 443, protocol: HTTPS, tls: {certificateRefs: [{name: site}]}}]}}
---
{apiVersion: traefik.io/v1alpha1, kind: Middleware, metadata: {name: admin}, spec: {redirectRegex: {regex: "^http://([^/]+)/admin(.*)", replacement: "https://${1}/admin${2}"}}}
---
{apiVersion: gateway.networking.k8s.io/v1, kind: HTTPRoute, metadata: {name: web}, spec: {parentRefs: [{name: public}], hostnames: [a.test], rules: [{filters: [{type: ExtensionRef, extensionRef: {group: traefik.io, kind: Middleware, name: admin}}], backendRefs: [{name: web, port: 80}]}]}}
