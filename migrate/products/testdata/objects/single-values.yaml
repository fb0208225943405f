# Values of a chart that are set one by one are not read.
#= IngressRoute shop/web: {closed HelmChart shop/traefik, spec.set[ports.web.middlewares[0]]
{apiVersion: helm.cattle.io/v1, kind: HelmChart, metadata: {name: traefik}, spec: {chart: traefik, set: {"ports.web.middlewares[0]": shop-office@kubernetescrd}}}
---
{apiVersion: traefik.io/v1alpha1, kind: IngressRoute, metadata: {name: web}, spec: {entryPoints: [web], routes: [{match: "Host(`a.test`)", services: [{name: web, port: 80}]}]}}
---
#= HTTPProxy shop/web: {closed Application shop/contour, spec.source.helm.parameters[0]
#= HTTPProxy shop/web: {closed Application shop/contour, spec.source.helm.parameters[1]
apiVersion: argoproj.io/v1alpha1
kind: Application
metadata: {name: contour}
spec:
  source:
    chart: contour
    helm: {parameters: [{name: configInline.globalExtAuth.extensionService, value: shop/auth}, {name: "envoy.service.loadBalancerSourceRanges[0]", value: 10.0.0.0/8}]}
---
{apiVersion: projectcontour.io/v1, kind: HTTPProxy, metadata: {name: web}, spec: {virtualhost: {fqdn: b.test}, routes: [{services: [{name: web, port: 80}]}]}}
