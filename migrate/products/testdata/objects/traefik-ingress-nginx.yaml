# Traefik stands in for ingress-nginx, and its entry point protects those Ingresses too.
#= findings: set takeOverIngressNginx in headgate.yaml, and check them with 'headgate lint'
#= findings: They lose the middlewares of the entry points (shop-office@kubernetescrd)
{apiVersion: apps/v1, kind: Deployment, metadata: {name: traefik}, spec: {template: {spec: {containers: [{image: "traefik:v3", args: [
  "--entrypoints.web.address=:80", "--entrypoints.web.http.middlewares=shop-office@kubernetescrd",
  "--providers.kubernetescrd", "--providers.kubernetesIngressNGINX"]}]}}}}
---
{apiVersion: traefik.io/v1alpha1, kind: Middleware, metadata: {name: office}, spec: {ipAllowList: {sourceRange: [198.51.100.0/24]}}}
...
# The chart turns the provider on.
#= findings: set takeOverIngressNginx in headgate.yaml
{apiVersion: helm.toolkit.fluxcd.io/v2, kind: HelmRelease, metadata: {name: r}, spec: {chart: {spec: {chart: traefik}}, values: {providers: {kubernetesIngressNginx: {enabled: true}}}}}
