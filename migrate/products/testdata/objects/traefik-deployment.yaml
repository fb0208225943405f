# A Deployment whose default TLSOption demands client certificates, with chains and services.
#= Gateway shop/traefik-shop-staff-ca: "headgate.io/policies":"outer"
#= HTTPRoute shop/weighted: "headgate.io/policies":"staff"
#= HTTPRoute shop/weighted: "name":"blue","port":80,"weight":750
#= HTTPRoute shop/weighted: "name":"traefik-shop-staff-ca"
#= Gateway shop/traefik-shop-staff-ca: "name":"fallback"
#= IngressRoute shop/failover: is closed
#= IngressRoute shop/circle: is closed
#= HTTPRoute shop/lax: "name":"traefik-shop-staff-ca"
#= BackendTLSPolicy shop/vault: "hostname":"vault.test"
#= IngressRoute shop/transport: only the CAs in Secret one are trusted
#= IngressRoute shop/transport: forwardingTimeouts
#= HTTPRoute shop/app: is closed
{apiVersion: apps/v1, kind: Deployment, metadata: {name: traefik}, spec: {template: {spec: {volumes: [{name: c, configMap: {name: static}}],
  containers: [{image: "traefik:v3", args: [--entrypoints.websecure.http.middlewares=outer@file]}]}}}}
---
{apiVersion: v1, kind: ConfigMap, metadata: {name: static}, data: {traefik.yaml: "{entryPoints: {websecure: {address: ':8443', http: {tls: {}}}},
  http: {middlewares: {outer: {ipAllowList: {sourceRange: [10.0.0.0/8]}}}}}"}}
---
{apiVersion: traefik.io/v1alpha1, kind: TLSOption, metadata: {name: default}, spec: {clientAuth: {clientAuthType: RequireAndVerifyClientCert, secretNames: [staff-ca]}}}
---
{apiVersion: traefik.io/v1alpha1, kind: TLSOption, metadata: {name: lax}, spec: {minVersion: VersionTLS12}}
---
{apiVersion: traefik.io/v1alpha1, kind: TLSStore, metadata: {name: default}, spec: {defaultCertificate: {secretName: fallback}}}
---
{apiVersion: traefik.io/v1alpha1, kind: Middleware, metadata: {name: staff}, spec: {basicAuth: {secret: staff}}}
---
{apiVersion: traefik.io/v1alpha1, kind: Middleware, metadata: {name: chain}, spec: {chain: {middlewares: [{name: staff}]}}}
---
{apiVersion: traefik.io/v1alpha1, kind: Middleware, metadata: {name: circle}, spec: {chain: {middlewares: [{name: circle}]}}}
---
{apiVersion: traefik.io/v1alpha1, kind: TraefikService, metadata: {name: split}, spec: {weighted: {services: [{name: blue, port: 80, weight: 3}, {name: green, port: 80}]}}}
---
{apiVersion: traefik.io/v1alpha1, kind: TraefikService, metadata: {name: failover}, spec: {failover: {service: {name: blue, port: 80}}}}
---
{apiVersion: traefik.io/v1alpha1, kind: ServersTransport, metadata: {name: vault}, spec: {serverName: vault.test, rootCAsSecrets: [one, two], forwardingTimeouts: {dialTimeout: 1s}}}
---
{apiVersion: traefik.io/v1alpha1, kind: IngressRoute, metadata: {name: weighted}, spec: {routes: [
  {match: 'Host("a.test")', middlewares: [{name: chain}], services: [{name: split, kind: TraefikService}]}]}}
---
{apiVersion: traefik.io/v1alpha1, kind: IngressRoute, metadata: {name: failover}, spec: {routes: [{match: 'Host("b.test")', services: [{name: failover, kind: TraefikService}]}]}}
---
{apiVersion: traefik.io/v1alpha1, kind: IngressRoute, metadata: {name: circle}, spec: {routes: [{match: 'Host("c.test")', middlewares: [{name: circle}], services: [{name: web, port: 80}]}]}}
---
{apiVersion: traefik.io/v1alpha1, kind: IngressRoute, metadata: {name: transport}, spec: {routes: [{match: 'Host("d.test")', services: [{name: vault, port: 443, serversTransport: vault}]}]}}
---
# The routers of this host disagree, so Traefik takes the default option.
{apiVersion: traefik.io/v1alpha1, kind: IngressRoute, metadata: {name: lax}, spec: {tls: {options: {name: lax}}, routes: [{match: 'Host("e.test")', services: [{name: web, port: 80}]}]}}
---
{apiVersion: traefik.io/v1alpha1, kind: IngressRoute, metadata: {name: strict}, spec: {tls: {}, routes: [{match: 'Host("e.test") && Path("/admin")', services: [{name: web, port: 80}]}]}}
---
{apiVersion: gateway.networking.k8s.io/v1, kind: Gateway, metadata: {name: public}, spec: {gatewayClassName: traefik, listeners: [
  {name: websecure, port: 8443, protocol: HTTPS, tls: {certificateRefs: [{name: shop}]}}]}}
---
{apiVersion: gateway.networking.k8s.io/v1, kind: HTTPRoute, metadata: {name: app}, spec: {parentRefs: [{name: public}], hostnames: [g.test], rules: [
  {backendRefs: [{name: web, port: 80}]}]}}
