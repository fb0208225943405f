# Configuration that the input lacks is listed, and so are the fields of forwardAuth that are left out.
#= findings: containers[0].envFrom[0]
#= findings: volumes[0].configMap.name
#= findings: volumes[2].projected.sources[0].configMap.name
#= findings: spec.sources[0].helm.valueFiles
#= findings: spec.source.helm.parameters
#= HTTPRoute shop/app: "headgate.io/policies":"office,
#= IngressRoute shop/app: trustForwardHeader
#= IngressRoute shop/app: preserveLocationHeader
#= IngressRoute shop/app: headerField
#= IngressRoute shop/app: maxResponseBodySize
#= IngressRoute shop/app: maxBodySize
#= IngressRoute shop/app: addAuthCookiesToResponse
{apiVersion: apps/v1, kind: Deployment, metadata: {name: traefik}, spec: {template: {spec: {
  volumes: [{name: a, configMap: {name: absent}}, {name: b, emptyDir: {}}, {name: c, projected: {sources: [{configMap: {name: absent}}]}}],
  containers: [{image: "traefik:v3", args: ["--entrypoints.web.address=:80"], envFrom: [{secretRef: {name: absent}}, {prefix: TRAEFIK_, configMapRef: {name: env}}]}]}}}}
---
{apiVersion: v1, kind: ConfigMap, metadata: {name: env}, data: {ENTRYPOINTS_WEB_HTTP_MIDDLEWARES: shop-office@kubernetescrd}}
---
{apiVersion: argoproj.io/v1alpha1, kind: Application, metadata: {name: files}, spec: {sources: [{chart: traefik, helm: {valueFiles: [$values/traefik.yaml]}}]}}
---
{apiVersion: argoproj.io/v1alpha1, kind: Application, metadata: {name: parameters}, spec: {source: {chart: traefik, helm: {parameters: [{name: a, value: b}]}}}}
---
{apiVersion: traefik.io/v1alpha1, kind: Middleware, metadata: {name: office}, spec: {ipAllowList: {sourceRange: [10.0.0.0/8]}}}
---
{apiVersion: traefik.io/v1alpha1, kind: Middleware, metadata: {name: auth}, spec: {forwardAuth: {address: "http://auth/", trustForwardHeader: true,
  preserveLocationHeader: true, headerField: X-User, maxResponseBodySize: 100, maxBodySize: 100, addAuthCookiesToResponse: [session]}}}
---
{apiVersion: traefik.io/v1alpha1, kind: IngressRoute, metadata: {name: app}, spec: {routes: [{match: 'Host("a.test")', middlewares: [{name: auth}], services: [{name: web, port: 80}]}]}}
