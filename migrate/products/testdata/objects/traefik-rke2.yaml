# RKE2's Traefik keeps the allowlist of its entry point.
#= Ingress shop/wiki: is alike
#= EdgePolicy shop/office: 192.0.2.0/24
#= HTTPRoute shop/wiki: office
{apiVersion: helm.cattle.io/v1, kind: HelmChartConfig, metadata: {name: rke2-traefik, namespace: kube-system},
 spec: {valuesContent: '{additionalArguments: [--entrypoints.web.http.middlewares=shop-office@kubernetescrd]}'}}
---
{apiVersion: traefik.io/v1alpha1, kind: Middleware, metadata: {name: office},
 spec: {ipAllowList: {sourceRange: [192.0.2.0/24]}}}
---
{apiVersion: networking.k8s.io/v1, kind: Ingress, metadata: {name: wiki},
 spec: {ingressClassName: traefik, rules: [{host: wiki.test, http: {paths: [{path: /, pathType: Prefix, backend: {service: {name: app, port: {number: 80}}}}]}}]}}
...
# Its default host ports make it public.
#= Ingress shop/wiki: is alike
#= EdgePolicy shop/office: 192.0.2.0/24
#= HTTPRoute shop/wiki: office
{apiVersion: helm.cattle.io/v1, kind: HelmChartConfig, metadata: {name: rke2-traefik, namespace: kube-system},
 spec: {valuesContent: '{additionalArguments: [--entrypoints.web.http.middlewares=shop-office@kubernetescrd], service: {type: ClusterIP}}'}}
---
{apiVersion: traefik.io/v1alpha1, kind: Middleware, metadata: {name: office},
 spec: {ipAllowList: {sourceRange: [192.0.2.0/24]}}}
---
{apiVersion: networking.k8s.io/v1, kind: Ingress, metadata: {name: wiki},
 spec: {ingressClassName: traefik, rules: [{host: wiki.test, http: {paths: [{path: /, pathType: Prefix, backend: {service: {name: app, port: {number: 80}}}}]}}]}}
...
# Without them, it is private.
#= Ingress shop/wiki: is closed
{apiVersion: helm.cattle.io/v1, kind: HelmChartConfig, metadata: {name: rke2-traefik, namespace: kube-system},
 spec: {valuesContent: '{additionalArguments: [--entrypoints.web.http.middlewares=shop-office@kubernetescrd], ports: {web: {hostPort: null}, websecure: {hostPort: null}}}'}}
---
{apiVersion: traefik.io/v1alpha1, kind: Middleware, metadata: {name: office},
 spec: {ipAllowList: {sourceRange: [192.0.2.0/24]}}}
---
{apiVersion: networking.k8s.io/v1, kind: Ingress, metadata: {name: wiki},
 spec: {ingressClassName: traefik, rules: [{host: wiki.test, http: {paths: [{path: /, pathType: Prefix, backend: {service: {name: app, port: {number: 80}}}}]}}]}}
