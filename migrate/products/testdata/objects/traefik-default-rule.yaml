# An HTTPRoute without rules has one default rule. The middlewares of its entry point apply to that rule.
#= HTTPRoute shop/w-headgate: RequestRedirect
{apiVersion: helm.toolkit.fluxcd.io/v2, kind: HelmRelease, metadata: {name: r}, spec: {chart: {spec: {chart: traefik}}, values: {ports: {web: {middlewares: [shop-https@kubernetescrd]}}}}}
---
{apiVersion: traefik.io/v1alpha1, kind: Middleware, metadata: {name: https}, spec: {redirectScheme: {scheme: https}}}
---
{apiVersion: gateway.networking.k8s.io/v1, kind: Gateway, metadata: {name: g}, spec: {gatewayClassName: traefik, listeners: [{name: h, protocol: HTTP, port: 8000}]}}
---
{apiVersion: gateway.networking.k8s.io/v1, kind: HTTPRoute, metadata: {name: w}, spec: {parentRefs: [{name: g, sectionName: h}]}}
