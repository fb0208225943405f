# The middlewares of an entry point also hold for a ListenerSet.
#= HTTPRoute shop/w: is closed
{apiVersion: helm.toolkit.fluxcd.io/v2, kind: HelmRelease, metadata: {name: r}, spec: {chart: {spec: {chart: traefik}}, values: {ports: {web: {middlewares: [default-x@kubernetescrd]}}}}}
---
{apiVersion: gateway.networking.k8s.io/v1, kind: Gateway, metadata: {name: g}, spec: {gatewayClassName: traefik, listeners: [{name: h, protocol: HTTP, port: 80}], allowedListeners: {namespaces: {from: All}}}}
---
{apiVersion: gateway.networking.k8s.io/v1, kind: ListenerSet, metadata: {name: s}, spec: {parentRef: {name: g}, listeners: [{name: x, protocol: HTTP, port: 8000, hostname: a.test}]}}
---
{apiVersion: gateway.networking.k8s.io/v1, kind: HTTPRoute, metadata: {name: w}, spec: {parentRefs: [{kind: ListenerSet, name: s, sectionName: x}], rules: [{backendRefs: [{name: w, port: 80}]}]}}
