# Rules that cannot be converted keep their requests from the open rule of their host, if their middlewares may restrict access.
#= IngressRoute shop/matcher: is closed
#= HTTPRoute shop/matcher: "hostnames":["a.test"]
#= HTTPRoute shop/matcher: "value":"/admin"
#= HTTPRoute shop/matcher: not-converted
#= HTTPRoute shop/syntax: "hostnames":["b.test"]
#= HTTPRoute shop/syntax: not-converted
#= HTTPRoute shop/negated: "hostnames":["c.test"]
#= HTTPRoute shop/negated: not-converted
#= HTTPRoute shop/dashboard: "value":"/api"
#= HTTPRoute shop/dashboard: not-converted
#= HTTPRoute shop/ingress: "hostnames":["e.test"]
#= HTTPRoute shop/ingress: not-converted
#= TLSRoute shop/stream: "hostnames":["f.test"]
#= IngressRouteTCP shop/stream: is closed
#= IngressRoute shop/open: is different
#= HTTPRoute shop/open: "backendRefs":[{"name":"web"
{apiVersion: traefik.io/v1alpha1, kind: Middleware, metadata: {name: staff}, spec: {basicAuth: {secret: staff}}}
---
{apiVersion: traefik.io/v1alpha1, kind: IngressRoute, metadata: {name: open}, spec: {routes: [
  {match: 'Host("a.test", "b.test", "c.test", "d.test")', priority: 1, services: [{name: web, port: 80}]},
  {match: 'Host("a.test") && Country("x")', services: [{name: web, port: 80}]},
  {match: 'Host("a.test") && Path("/ping")', services: [{name: ping@internal, kind: TraefikService}]}]}}
---
{apiVersion: traefik.io/v1alpha1, kind: IngressRoute, metadata: {name: matcher}, spec: {routes: [
  {match: 'Host("a.test") && (Path("/admin") && Country("x") || Path("/(||"))', middlewares: [{name: staff}], services: [{name: web, port: 80}]}]}}
---
{apiVersion: traefik.io/v1alpha1, kind: IngressRoute, metadata: {name: syntax}, spec: {routes: [
  {match: "Host('b.test') && Path(`/admin`", middlewares: [{name: missing}], services: [{name: web, port: 80}]}]}}
---
{apiVersion: traefik.io/v1alpha1, kind: IngressRoute, metadata: {name: negated}, spec: {routes: [
  {match: 'Host("c.test") && !(Host("x.test") && Country("x"))', middlewares: [{name: staff}], services: [{name: web, port: 80}]}]}}
---
{apiVersion: traefik.io/v1alpha1, kind: IngressRoute, metadata: {name: dashboard}, spec: {routes: [
  {match: 'Host("d.test") && PathPrefix("/api")', middlewares: [{name: staff}], services: [{name: api@internal, kind: TraefikService}]}]}}
---
{apiVersion: networking.k8s.io/v1, kind: Ingress, metadata: {name: ingress, annotations: {traefik.ingress.kubernetes.io/router.middlewares: shop-staff@kubernetescrd}},
  spec: {ingressClassName: traefik, rules: [{host: e.test, http: {paths: [{path: admin, backend: {service: {name: web, port: {number: 80}}}}]}}]}}
---
{apiVersion: traefik.io/v1alpha1, kind: IngressRouteTCP, metadata: {name: stream}, spec: {entryPoints: [websecure], tls: {passthrough: true}, routes: [
  {match: 'HostSNI("f.test") && Country("x")', middlewares: [{name: office}], services: [{name: db, port: 5432}]}]}}
