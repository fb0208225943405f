#= findings: look like those of Traefik
{apiVersion: traefik.io/v1alpha1, kind: IngressRoute, metadata: {name: app},
 spec: {routes: [{match: 'Host("a.test")', services: [{name: app, port: 80}]}]}}
---
{apiVersion: helm.toolkit.fluxcd.io/v2, kind: HelmRelease, metadata: {name: platform},
 spec: {chart: {spec: {chart: platform}}, values: {front: {ports: {websecure: {middlewares: [office@file]}}}}}}
...
#= findings: look like those of Traefik
{apiVersion: traefik.io/v1alpha1, kind: IngressRoute, metadata: {name: app},
 spec: {routes: [{match: 'Host("a.test")', services: [{name: app, port: 80}]}]}}
---
{apiVersion: helm.toolkit.fluxcd.io/v2, kind: HelmRelease, metadata: {name: company-traefik},
 spec: {chart: {spec: {chart: company-traefik}}, values: {service: {loadBalancerSourceRanges: [10.0.0.0/8]}}}}
...
#= findings: look like those of Kong
{apiVersion: traefik.io/v1alpha1, kind: IngressRoute, metadata: {name: app},
 spec: {routes: [{match: 'Host("a.test")', services: [{name: app, port: 80}]}]}}
---
{apiVersion: helm.toolkit.fluxcd.io/v2, kind: HelmRelease, metadata: {name: platform},
 spec: {chart: {spec: {chart: platform}}, values: {env: {trusted_ips: 10.0.0.0/8}}}}
...
#= findings: look like those of Contour
{apiVersion: traefik.io/v1alpha1, kind: IngressRoute, metadata: {name: app},
 spec: {routes: [{match: 'Host("a.test")', services: [{name: app, port: 80}]}]}}
---
{apiVersion: helm.toolkit.fluxcd.io/v2, kind: HelmRelease, metadata: {name: platform},
 spec: {chart: {spec: {chart: platform}}, values: {configInline: {globalExtAuth: {extensionService: auth/login}}}}}
...
#= findings: look like those of NGINX Ingress Controller
{apiVersion: traefik.io/v1alpha1, kind: IngressRoute, metadata: {name: app},
 spec: {routes: [{match: 'Host("a.test")', services: [{name: app, port: 80}]}]}}
---
{apiVersion: helm.toolkit.fluxcd.io/v2, kind: HelmRelease, metadata: {name: platform},
 spec: {chart: {spec: {chart: platform}}, values: {controller: {config: {entries: {server-snippets: "deny all;"}}}}}}
