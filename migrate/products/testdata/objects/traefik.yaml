# A site on k3s, whose port 80 redirects.
#= HTTPRoute shop/shop: "replacePrefixMatch":"/"
#= HTTPRoute shop/shop: "value":"/admin[^/].*"
#= HTTPRoute shop/shop: "kind":"EdgePolicy","name":"staff"
#= HTTPRoute shop/guarded: not-converted
#= HTTPRoute shop/wiki: "headgate.io/policies":"staff"
#= HTTPRoute shop/traefik-redirect: "scheme":"https","statusCode":301
#= EdgePolicy shop/staff: "secret":"staff"
#= EdgePolicy shop/login: "style":"forward-auth","url":"http://authelia.shop.svc:9091/api/authz/forward-auth"
#= TLSRoute shop/vault: "hostnames":["vault.test"]
#= UDPRoute shop/dns: "port":53
#= TCPRoute shop/db: not-converted
#= IngressRoute shop/shop: is different[{different spec.routes[0] paths such as /apix
#= IngressRoute shop/login: is alike
#= Ingress shop/wiki: is alike
#= acme.email: ops@example.com
#= acme.domains: d.test
{apiVersion: helm.cattle.io/v1, kind: HelmChartConfig, metadata: {name: traefik}, spec: {valuesContent: "{
  ports: {web: {redirectTo: {port: websecure}}, dns: {port: 5353, exposedPort: 53, protocol: UDP, expose: true}, db: {port: 5432, expose: {default: true}, asDefault: false}},
  additionalArguments: [--certificatesresolvers.le.acme.email=ops@example.com]}"}}
---
{apiVersion: traefik.io/v1alpha1, kind: Middleware, metadata: {name: staff}, spec: {basicAuth: {secret: staff}}}
---
{apiVersion: traefik.io/v1alpha1, kind: Middleware, metadata: {name: strip}, spec: {stripPrefix: {prefixes: [/api]}}}
---
{apiVersion: traefik.io/v1alpha1, kind: Middleware, metadata: {name: bouncer}, spec: {plugin: {bouncer: {}}}}
---
{apiVersion: traefik.io/v1alpha1, kind: IngressRoute, metadata: {name: shop}, spec: {tls: {secretName: shop}, routes: [
  {match: 'Host("a.test") && PathPrefix("/api")', middlewares: [{name: strip}], services: [{name: api, port: 80}]},
  {match: 'Host("a.test") && PathPrefix("/admin")', priority: 99, middlewares: [{name: staff}], services: [{name: web, port: 80}]},
  {match: 'Host("a.test") && PathPrefix("/admin/open")', services: [{name: hidden, port: 80}]}]}}
---
{apiVersion: traefik.containo.us/v1alpha1, kind: IngressRoute, metadata: {name: guarded}, spec: {entryPoints: [websecure], routes: [
  {match: 'Host("b.test")', middlewares: [{name: bouncer}], services: [{name: web, port: 80}]}]}}
---
{apiVersion: networking.k8s.io/v1, kind: Ingress, metadata: {name: wiki, annotations: {traefik.ingress.kubernetes.io/router.middlewares: shop-staff@kubernetescrd}},
 spec: {rules: [{host: c.test, http: {paths: [{path: /, pathType: Prefix, backend: {service: {name: web, port: {number: 80}}}}]}}]}}
---
{apiVersion: traefik.io/v1alpha1, kind: Middleware, metadata: {name: login},
 spec: {forwardAuth: {address: "http://authelia:9091/api/authz/forward-auth", trustForwardHeader: true, authResponseHeaders: [Remote-User]}}}
---
{apiVersion: traefik.io/v1alpha1, kind: IngressRoute, metadata: {name: login}, spec: {entryPoints: [websecure], tls: {certResolver: le}, routes: [
  {match: 'Host("d.test")', middlewares: [{name: login}], services: [{name: web, port: 80}]}]}}
---
{apiVersion: traefik.io/v1alpha1, kind: IngressRouteTCP, metadata: {name: vault}, spec: {entryPoints: [websecure], tls: {passthrough: true}, routes: [
  {match: 'HostSNI("vault.test")', services: [{name: vault, port: 8200}]}]}}
---
{apiVersion: traefik.io/v1alpha1, kind: IngressRouteTCP, metadata: {name: db}, spec: {entryPoints: [db], routes: [
  {match: 'HostSNI("*")', middlewares: [{name: office}], services: [{name: db, port: 5432}]}]}}
---
{apiVersion: traefik.io/v1alpha1, kind: IngressRouteUDP, metadata: {name: dns}, spec: {entryPoints: [dns], routes: [{services: [{name: dns, port: 53}]}]}}
