# Secrets without configuration close nothing, and a source without a route is told why.
#= IngressRoute shop/app: is alike
#= Gateway edge/traefik: "headgate.io/policies":"shop/office
#= IngressRoute shop/copy: IngressRoute shop/app matches the same requests
#= IngressRoute shop/plain: this router does not enable TLS
#= IngressRoute shop/secure: this router enables TLS
{apiVersion: apps/v1, kind: Deployment, metadata: {name: traefik}, spec: {template: {spec: {volumes: [{name: a, secret: {secretName: certificates}}],
  containers: [{image: "traefik:v3", args: ["--entrypoints.web.address=:80", "--entrypoints.websecure.address=:443"],
    volumeMounts: [{name: a, mountPath: /etc/traefik/certs}], envFrom: [{secretRef: {name: dns}}, {prefix: TRAEFIK_, configMapRef: {name: env}}]}]}}}}
---
{apiVersion: v1, kind: Secret, metadata: {name: dns}, stringData: {DNS_TOKEN: ""}}
---
{apiVersion: v1, kind: ConfigMap, metadata: {name: env}, data: {ENTRYPOINTS_WEBSECURE_HTTP_MIDDLEWARES: shop-office@kubernetescrd}}
---
{apiVersion: traefik.io/v1alpha1, kind: Middleware, metadata: {name: office}, spec: {ipAllowList: {sourceRange: [10.0.0.0/8]}}}
---
{apiVersion: traefik.io/v1alpha1, kind: IngressRoute, metadata: {name: app}, spec: {tls: {secretName: shop}, routes: [{match: 'Host("a.test")', services: [{name: web, port: 80}]}]}}
---
{apiVersion: traefik.io/v1alpha1, kind: IngressRoute, metadata: {name: copy}, spec: {tls: {secretName: shop}, routes: [{match: 'Host("a.test")', services: [{name: web, port: 80}]}]}}
---
{apiVersion: traefik.io/v1alpha1, kind: IngressRoute, metadata: {name: plain}, spec: {entryPoints: [websecure], routes: [{match: 'Host("b.test")', services: [{name: web, port: 80}]}]}}
---
{apiVersion: traefik.io/v1alpha1, kind: IngressRoute, metadata: {name: secure}, spec: {entryPoints: [web], tls: {secretName: shop}, routes: [{match: 'Host("c.test")', services: [{name: web, port: 80}]}]}}
