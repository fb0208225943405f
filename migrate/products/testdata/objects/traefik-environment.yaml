# The middlewares of the entry point come from a Secret, and the store has further certificates.
#= IngressRoute shop/app: is closed
#= IngressRoute shop/app: tlsStore.default.certificates
{apiVersion: helm.toolkit.fluxcd.io/v2, kind: HelmRelease, metadata: {name: traefik}, spec: {chart: {spec: {chart: traefik}}, values: {
  tlsStore: {default: {certificates: [{secretName: more}]}},
  env: [{name: TRAEFIK_ENTRYPOINTS_WEBSECURE_HTTP_MIDDLEWARES, valueFrom: {secretKeyRef: {name: traefik, key: middlewares}}}]}}}
---
{apiVersion: traefik.io/v1alpha1, kind: IngressRoute, metadata: {name: app}, spec: {routes: [{match: 'Host("a.test")', services: [{name: web, port: 80}]}]}}
