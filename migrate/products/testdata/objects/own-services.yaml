# A Service of the input replaces that of the chart.
#= IngressRoute shop/w: is alike
#= EdgePolicy edge/traefik-clients: "allow":["10.0.0.0/8"]
{apiVersion: helm.toolkit.fluxcd.io/v2, kind: HelmRelease, metadata: {name: r}, spec: {chart: {spec: {chart: traefik}}, values: {service: {enabled: false}}}}
---
{apiVersion: v1, kind: Service, metadata: {name: own}, spec: {type: LoadBalancer, selector: {app.kubernetes.io/name: traefik, app.kubernetes.io/instance: r-shop}, ports: [{port: 80, targetPort: web}], loadBalancerSourceRanges: [10.0.0.0/8]}}
---
{apiVersion: traefik.io/v1alpha1, kind: IngressRoute, metadata: {name: w}, spec: {entryPoints: [web], routes: [{match: "Host(`a.test`)", services: [{name: w, port: 80}]}]}}
...
# It selects another release.
#= IngressRoute shop/w: is closed
{apiVersion: helm.toolkit.fluxcd.io/v2, kind: HelmRelease, metadata: {name: r}, spec: {chart: {spec: {chart: traefik}}, values: {service: {enabled: false}}}}
---
{apiVersion: v1, kind: Service, metadata: {name: own}, spec: {type: LoadBalancer, selector: {app.kubernetes.io/name: traefik, app.kubernetes.io/instance: r-public-shop}, ports: [{port: 80, targetPort: web}]}}
---
{apiVersion: traefik.io/v1alpha1, kind: IngressRoute, metadata: {name: w}, spec: {entryPoints: [web], routes: [{match: "Host(`a.test`)", services: [{name: w, port: 80}]}]}}
...
# It leads to another entry point.
#= IngressRoute shop/w: is notServed
{apiVersion: helm.toolkit.fluxcd.io/v2, kind: HelmRelease, metadata: {name: r}, spec: {chart: {spec: {chart: traefik}}, values: {service: {enabled: false}}}}
---
{apiVersion: v1, kind: Service, metadata: {name: own}, spec: {type: LoadBalancer, selector: {app.kubernetes.io/name: traefik, app.kubernetes.io/instance: r-shop}, ports: [{port: 443, targetPort: websecure}]}}
---
{apiVersion: traefik.io/v1alpha1, kind: IngressRoute, metadata: {name: w}, spec: {entryPoints: [web], routes: [{match: "Host(`a.test`)", services: [{name: w, port: 80}]}]}}
...
# Kong keeps its source ranges, too.
#= Ingress shop/w: is alike
#= EdgePolicy edge/kong-clients: "allow":["10.0.0.0/8"]
#= Gateway edge/kong: "headgate.io/policies":"kong-clients"
{apiVersion: helm.toolkit.fluxcd.io/v2, kind: HelmRelease, metadata: {name: r}, spec: {chart: {spec: {chart: kong}}, values: {proxy: {type: ClusterIP}}}}
---
{apiVersion: v1, kind: Service, metadata: {name: own}, spec: {type: LoadBalancer, selector: {app.kubernetes.io/name: kong, app.kubernetes.io/instance: r}, ports: [{port: 80}, {port: 443}], loadBalancerSourceRanges: [10.0.0.0/8]}}
---
{apiVersion: networking.k8s.io/v1, kind: Ingress, metadata: {name: w, annotations: {}}, spec: {ingressClassName: kong, tls: [{hosts: [a.test], secretName: a}], rules: [{host: a.test, http: {paths: [{path: /, pathType: Prefix, backend: {service: {name: w, port: {number: 80}}}}]}}]}}
...
# It leads only to a stream.
#= Ingress shop/w: is closed
{apiVersion: helm.toolkit.fluxcd.io/v2, kind: HelmRelease, metadata: {name: r}, spec: {chart: {spec: {chart: kong}}, values: {proxy: {type: ClusterIP}}}}
---
{apiVersion: v1, kind: Service, metadata: {name: own}, spec: {type: LoadBalancer, selector: {app.kubernetes.io/name: kong, app.kubernetes.io/instance: r}, ports: [{port: 5432}]}}
---
{apiVersion: networking.k8s.io/v1, kind: Ingress, metadata: {name: w, annotations: {}}, spec: {ingressClassName: kong, tls: [{hosts: [a.test], secretName: a}], rules: [{host: a.test, http: {paths: [{path: /, pathType: Prefix, backend: {service: {name: w, port: {number: 80}}}}]}}]}}
...
# Only another entry point has a port of the node.
#= IngressRoute shop/w: is notServed
{apiVersion: helm.toolkit.fluxcd.io/v2, kind: HelmRelease, metadata: {name: r}, spec: {chart: {spec: {chart: traefik}}, values: {service: {type: ClusterIP}, ports: {ssh: {port: 2222, hostPort: 2222}}}}}
---
{apiVersion: traefik.io/v1alpha1, kind: IngressRoute, metadata: {name: w}, spec: {entryPoints: [web], routes: [{match: "Host(`a.test`)", services: [{name: w, port: 80}]}]}}
...
# The same holds for a Deployment.
#= IngressRoute shop/w: is notServed
{apiVersion: apps/v1, kind: Deployment, metadata: {name: d}, spec: {template: {metadata: {labels: {a: b}}, spec: {containers: [{image: "traefik:v3", args: ["--entrypoints.web.address=:80"], ports: [{containerPort: 2222, hostPort: 2222}]}]}}}}
---
{apiVersion: v1, kind: Service, metadata: {name: s}, spec: {type: ClusterIP, selector: {a: b}, ports: [{port: 80}]}}
---
{apiVersion: traefik.io/v1alpha1, kind: IngressRoute, metadata: {name: w}, spec: {entryPoints: [web], routes: [{match: "Host(`a.test`)", services: [{name: w, port: 80}]}]}}
...
# Only the admin API has a port of the node.
#= Ingress shop/w: is closed
{apiVersion: helm.toolkit.fluxcd.io/v2, kind: HelmRelease, metadata: {name: r}, spec: {chart: {spec: {chart: kong}}, values: {proxy: {type: ClusterIP}, admin: {http: {hostPort: 8001}}}}}
---
{apiVersion: networking.k8s.io/v1, kind: Ingress, metadata: {name: w, annotations: {}}, spec: {ingressClassName: kong, tls: [{hosts: [a.test], secretName: a}], rules: [{host: a.test, http: {paths: [{path: /, pathType: Prefix, backend: {service: {name: w, port: {number: 80}}}}]}}]}}
...
# A release with only the controller needs no Service.
#= Ingress shop/w: is alike
{apiVersion: helm.toolkit.fluxcd.io/v2, kind: HelmRelease, metadata: {name: controller}, spec: {chart: {spec: {chart: kong}}, values: {proxy: {enabled: false}, deployment: {kong: {enabled: false}}}}}
---
{apiVersion: helm.toolkit.fluxcd.io/v2, kind: HelmRelease, metadata: {name: r}, spec: {chart: {spec: {chart: kong}}, values: {}}}
---
{apiVersion: networking.k8s.io/v1, kind: Ingress, metadata: {name: w, annotations: {}}, spec: {ingressClassName: kong, tls: [{hosts: [a.test], secretName: a}], rules: [{host: a.test, http: {paths: [{path: /, pathType: Prefix, backend: {service: {name: w, port: {number: 80}}}}]}}]}}
...
# A DNS name makes no load balancer private.
#= IngressRoute shop/w: is alike
{apiVersion: helm.toolkit.fluxcd.io/v2, kind: HelmRelease, metadata: {name: r}, spec: {chart: {spec: {chart: traefik}}, values: {service: {annotations: {external-dns.alpha.kubernetes.io/internal-hostname: a.test}}}}}
---
{apiVersion: traefik.io/v1alpha1, kind: IngressRoute, metadata: {name: w}, spec: {entryPoints: [web], routes: [{match: "Host(`a.test`)", services: [{name: w, port: 80}]}]}}
