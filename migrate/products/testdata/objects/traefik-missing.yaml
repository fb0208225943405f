# Configuration that the input lacks closes the routes. The fields of forwardAuth that are left out are listed.
#= IngressRoute shop/app: is closed
#= IngressRoute shop/app: containers[0].envFrom[0]
#= IngressRoute shop/app: add ConfigMap absent to
#= IngressRoute shop/app: add ConfigMap projected to
#= IngressRoute shop/app: containers[0].volumeMounts[0]
#= IngressRoute shop/app: spec.sources[0].helm.valueFiles
#= IngressRoute shop/app: spec.source.helm.parameters[1]
#= findings: spec.source.helm.parameters[0]
#= HTTPRoute shop/app: not-converted
#= IngressRoute shop/app: trustForwardHeader
#= IngressRoute shop/app: preserveLocationHeader
#= IngressRoute shop/app: headerField
#= IngressRoute shop/app: maxResponseBodySize
#= IngressRoute shop/app: maxBodySize
#= IngressRoute shop/app: addAuthCookiesToResponse
{apiVersion: apps/v1, kind: Deployment, metadata: {name: traefik}, spec: {template: {spec: {
  volumes: [{name: a, configMap: {name: absent}}, {name: b, emptyDir: {}}, {name: c, projected: {sources: [{configMap: {name: projected}}]}},
    {name: d, secret: {secretName: static}}],
  containers: [{image: "traefik:v3", volumeMounts: [{name: d, mountPath: /etc/traefik}, {name: a, mountPath: /traefik.yml}, {name: c, mountPath: /rules}],
    env: [{name: TRAEFIK_ENTRYPOINTS_WEB_ADDRESS, value: ":80"}, {name: TRAEFIK_PROVIDERS_FILE_DIRECTORY, value: /rules}], envFrom: [{secretRef: {name: absent}}, {prefix: TRAEFIK_, configMapRef: {name: env}}]}]}}}}
---
{apiVersion: v1, kind: ConfigMap, metadata: {name: env}, data: {ENTRYPOINTS_WEB_HTTP_MIDDLEWARES: shop-office@kubernetescrd}}
---
{apiVersion: argoproj.io/v1alpha1, kind: Application, metadata: {name: files}, spec: {sources: [{chart: traefik, helm: {valueFiles: [$values/traefik.yaml]}}]}}
---
{apiVersion: argoproj.io/v1alpha1, kind: Application, metadata: {name: parameters}, spec: {source: {chart: traefik, helm: {parameters: [{name: image.tag, value: b}, {name: "additionalArguments[0]", value: b}]}}}}
---
{apiVersion: traefik.io/v1alpha1, kind: Middleware, metadata: {name: office}, spec: {ipAllowList: {sourceRange: [10.0.0.0/8]}}}
---
{apiVersion: traefik.io/v1alpha1, kind: Middleware, metadata: {name: auth}, spec: {forwardAuth: {address: "http://auth/", trustForwardHeader: true,
  preserveLocationHeader: true, headerField: X-User, maxResponseBodySize: 100, maxBodySize: 100, addAuthCookiesToResponse: [session]}}}
---
{apiVersion: traefik.io/v1alpha1, kind: IngressRoute, metadata: {name: app}, spec: {routes: [{match: 'Host("a.test")', middlewares: [{name: auth}], services: [{name: web, port: 80}]}]}}
