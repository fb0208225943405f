# The chart makes no Service.
#= IngressRoute shop/w: is closed
{apiVersion: helm.toolkit.fluxcd.io/v2, kind: HelmRelease, metadata: {name: r}, spec: {chart: {spec: {chart: traefik}}, values: {service: {enabled: false}}}}
---
{apiVersion: traefik.io/v1alpha1, kind: IngressRoute, metadata: {name: w}, spec: {entryPoints: [web], routes: [{match: "Host(`a.test`)", services: [{name: w, port: 80}]}]}}
...
# This chart has another word for that.
#= VirtualServer shop/w: is closed
{apiVersion: helm.toolkit.fluxcd.io/v2, kind: HelmRelease, metadata: {name: r}, spec: {chart: {spec: {chart: nginx-ingress}}, values: {controller: {service: {create: false}}}}}
---
{apiVersion: k8s.nginx.org/v1, kind: VirtualServer, metadata: {name: w}, spec: {host: a.test, upstreams: [{name: w, service: w, port: 80}], routes: [{path: /, action: {pass: w}}]}}
...
# Only the metrics have a port of the node.
#= IngressRoute shop/w: is closed
{apiVersion: helm.toolkit.fluxcd.io/v2, kind: HelmRelease, metadata: {name: r}, spec: {chart: {spec: {chart: traefik}}, values: {service: {type: ClusterIP}, ports: {metrics: {hostPort: 9100}}}}}
---
{apiVersion: traefik.io/v1alpha1, kind: IngressRoute, metadata: {name: w}, spec: {entryPoints: [web], routes: [{match: "Host(`a.test`)", services: [{name: w, port: 80}]}]}}
...
# The cloud's load balancer is an internal one.
#= IngressRoute shop/w: is different
{apiVersion: helm.toolkit.fluxcd.io/v2, kind: HelmRelease, metadata: {name: r}, spec: {chart: {spec: {chart: traefik}}, values: {service: {annotations: {service.beta.kubernetes.io/aws-load-balancer-scheme: internal}}}}}
---
{apiVersion: traefik.io/v1alpha1, kind: IngressRoute, metadata: {name: w}, spec: {entryPoints: [web], routes: [{match: "Host(`a.test`)", services: [{name: w, port: 80}]}]}}
...
# Only a tailnet reaches the Service.
#= IngressRoute shop/w: is closed
{apiVersion: helm.toolkit.fluxcd.io/v2, kind: HelmRelease, metadata: {name: r}, spec: {chart: {spec: {chart: traefik}}, values: {service: {spec: {loadBalancerClass: tailscale}}}}}
---
{apiVersion: traefik.io/v1alpha1, kind: IngressRoute, metadata: {name: w}, spec: {entryPoints: [web], routes: [{match: "Host(`a.test`)", services: [{name: w, port: 80}]}]}}
...
# Only a second Service, a ClusterIP, leads to the entry point.
#= IngressRoute shop/w: is notServed
{apiVersion: helm.toolkit.fluxcd.io/v2, kind: HelmRelease, metadata: {name: r}, spec: {chart: {spec: {chart: traefik}}, values: {service: {additionalServices: {inner: {type: ClusterIP}}}, ports: {web: {expose: {default: false, inner: true}}}}}}
---
{apiVersion: traefik.io/v1alpha1, kind: IngressRoute, metadata: {name: w}, spec: {entryPoints: [web], routes: [{match: "Host(`a.test`)", services: [{name: w, port: 80}]}]}}
...
# No Service leads to the entry point of a listener.
#= HTTPRoute shop/w: is notServed
{apiVersion: helm.toolkit.fluxcd.io/v2, kind: HelmRelease, metadata: {name: r}, spec: {chart: {spec: {chart: traefik}}, values: {ports: {web: {port: 80, expose: {default: false}}}}}}
---
{apiVersion: gateway.networking.k8s.io/v1, kind: Gateway, metadata: {name: g}, spec: {gatewayClassName: traefik, listeners: [{name: h, protocol: HTTP, port: 80}]}}
---
{apiVersion: gateway.networking.k8s.io/v1, kind: HTTPRoute, metadata: {name: w}, spec: {parentRefs: [{name: g}], rules: [{backendRefs: [{name: w, port: 80}]}]}}
...
# Only the URL names the chart.
#= IngressRoute shop/w: is closed
{apiVersion: helm.toolkit.fluxcd.io/v2, kind: HelmRelease, metadata: {name: traefik}, spec: {chartRef: {kind: OCIRepository, name: traefik-chart}, values: {service: {type: ClusterIP}}}}
---
{apiVersion: traefik.io/v1alpha1, kind: IngressRoute, metadata: {name: w}, spec: {entryPoints: [web], routes: [{match: "Host(`a.test`)", services: [{name: w, port: 80}]}]}}
---
{apiVersion: source.toolkit.fluxcd.io/v1, kind: OCIRepository, metadata: {name: traefik-chart}, spec: {url: "oci://charts.test/helm/traefik"}}
...
# Flux patches what the chart makes.
#= IngressRoute shop/w: is closed
{apiVersion: helm.toolkit.fluxcd.io/v2, kind: HelmRelease, metadata: {name: r}, spec: {chart: {spec: {chart: traefik}}, values: {}, postRenderers: [{kustomize: {patches: [{target: {kind: Service}, patch: "[{op: replace, path: /spec/type, value: ClusterIP}]"}]}}]}}
---
{apiVersion: traefik.io/v1alpha1, kind: IngressRoute, metadata: {name: w}, spec: {entryPoints: [web], routes: [{match: "Host(`a.test`)", services: [{name: w, port: 80}]}]}}
...
# Kong's chart ingress wraps the chart kong.
#= Ingress shop/w: is closed
{apiVersion: helm.toolkit.fluxcd.io/v2, kind: HelmRelease, metadata: {name: kong}, spec: {chart: {spec: {chart: ingress}}, values: {gateway: {proxy: {type: ClusterIP}}}}}
---
{apiVersion: networking.k8s.io/v1, kind: Ingress, metadata: {name: w, annotations: {}}, spec: {ingressClassName: kong, rules: [{host: a.test, http: {paths: [{path: /, pathType: Prefix, backend: {service: {name: w, port: {number: 80}}}}]}}]}}
...
# Only the manager has a NodePort.
#= Ingress shop/w: is closed
{apiVersion: apps/v1, kind: Deployment, metadata: {name: d}, spec: {template: {metadata: {labels: {a: b}}, spec: {containers: [{image: "kong:3", env: [{name: KONG_PROXY_LISTEN, value: "0.0.0.0:8000"}]}]}}}}
---
{apiVersion: v1, kind: Service, metadata: {name: kong-proxy}, spec: {type: ClusterIP, selector: {a: b}, ports: [{port: 8000}]}}
---
{apiVersion: v1, kind: Service, metadata: {name: kong-manager}, spec: {type: NodePort, selector: {a: b}, ports: [{port: 8002}]}}
---
{apiVersion: networking.k8s.io/v1, kind: Ingress, metadata: {name: w, annotations: {}}, spec: {ingressClassName: kong, rules: [{host: a.test, http: {paths: [{path: /, pathType: Prefix, backend: {service: {name: w, port: {number: 80}}}}]}}]}}
...
# An annotation has the source ranges.
#= EdgePolicy edge/kong-clients: "allow":["10.0.0.0/8"]
#= Gateway edge/kong: "headgate.io/policies":"kong-clients"
{apiVersion: helm.toolkit.fluxcd.io/v2, kind: HelmRelease, metadata: {name: r}, spec: {chart: {spec: {chart: kong}}, values: {proxy: {annotations: {service.beta.kubernetes.io/load-balancer-source-ranges: 10.0.0.0/8}}}}}
---
{apiVersion: networking.k8s.io/v1, kind: Ingress, metadata: {name: w, annotations: {}}, spec: {ingressClassName: kong, rules: [{host: a.test, http: {paths: [{path: /, pathType: Prefix, backend: {service: {name: w, port: {number: 80}}}}]}}]}}
...
# Contour's provisioner makes a ClusterIP.
#= HTTPRoute shop/w: is closed
{apiVersion: projectcontour.io/v1alpha1, kind: ContourDeployment, metadata: {name: p}, spec: {envoy: {networkPublishing: {type: ClusterIPService}}}}
---
{apiVersion: gateway.networking.k8s.io/v1, kind: Gateway, metadata: {name: g}, spec: {gatewayClassName: contour, listeners: [{name: h, protocol: HTTP, port: 80}]}}
---
{apiVersion: gateway.networking.k8s.io/v1, kind: HTTPRoute, metadata: {name: w}, spec: {parentRefs: [{name: g}], rules: [{backendRefs: [{name: w, port: 80}]}]}}
...
# Only a tailnet reaches Envoy.
#= HTTPRoute shop/w: is closed
{apiVersion: gateway.networking.k8s.io/v1, kind: Gateway, metadata: {name: g}, spec: {gatewayClassName: eg, listeners: [{name: h, protocol: HTTP, port: 80}], infrastructure: {parametersRef: {group: gateway.envoyproxy.io, kind: EnvoyProxy, name: p}}}}
---
{apiVersion: gateway.networking.k8s.io/v1, kind: HTTPRoute, metadata: {name: w}, spec: {parentRefs: [{name: g}], rules: [{backendRefs: [{name: w, port: 80}]}]}}
---
{apiVersion: gateway.envoyproxy.io/v1alpha1, kind: EnvoyProxy, metadata: {name: p}, spec: {provider: {kubernetes: {envoyService: {loadBalancerClass: tailscale}}}}}
...
# The input lacks the EnvoyProxy, which describes the Service.
#= HTTPRoute shop/w: is closed
{apiVersion: gateway.networking.k8s.io/v1, kind: Gateway, metadata: {name: g}, spec: {gatewayClassName: eg, listeners: [{name: h, protocol: HTTP, port: 80}], infrastructure: {parametersRef: {group: gateway.envoyproxy.io, kind: EnvoyProxy, name: p}}}}
---
{apiVersion: gateway.networking.k8s.io/v1, kind: HTTPRoute, metadata: {name: w}, spec: {parentRefs: [{name: g}], rules: [{backendRefs: [{name: w, port: 80}]}]}}
...
# Without its source, the name of the release stands for the chart.
#= IngressRoute shop/w: is closed
{apiVersion: helm.toolkit.fluxcd.io/v2, kind: HelmRelease, metadata: {name: traefik}, spec: {chartRef: {kind: OCIRepository, name: traefik-chart}, values: {service: {type: ClusterIP}}}}
---
{apiVersion: traefik.io/v1alpha1, kind: IngressRoute, metadata: {name: w}, spec: {entryPoints: [web], routes: [{match: "Host(`a.test`)", services: [{name: w, port: 80}]}]}}
