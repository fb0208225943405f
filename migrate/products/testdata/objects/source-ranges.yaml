# The list of the load balancer holds for all that a product serves.
#= EdgePolicy edge/traefik-clients: "allow":["192.0.2.0/24"]
#= Gateway edge/traefik: "headgate.io/policies":"traefik-clients"
#= IngressRoute shop/web: is alike
#= IngressRouteTCP shop/db: is closed
{apiVersion: helm.cattle.io/v1, kind: HelmChart, metadata: {name: traefik}, spec: {chart: traefik, set: {global.systemDefaultRegistry: ""}}}
---
{apiVersion: helm.cattle.io/v1, kind: HelmChartConfig, metadata: {name: traefik}, spec: {values: {service: {spec: {loadBalancerSourceRanges: [192.0.2.0/24]}}}}}
---
{apiVersion: traefik.io/v1alpha1, kind: IngressRoute, metadata: {name: web}, spec: {entryPoints: [web], routes: [{match: "Host(`a.test`)", services: [{name: web, port: 80}]}]}}
---
{apiVersion: traefik.io/v1alpha1, kind: IngressRouteTCP, metadata: {name: db}, spec: {entryPoints: [websecure], tls: {passthrough: true}, routes: [{match: "HostSNI(`db.test`)", services: [{name: db, port: 5432}]}]}}
---
#= EdgePolicy edge/contour-clients: "allow":["198.51.100.0/24","203.0.113.0/24"]
#= Gateway edge/contour: "headgate.io/policies":"contour-clients"
{apiVersion: apps/v1, kind: DaemonSet, metadata: {name: envoy}, spec: {template: {metadata: {labels: {app: envoy}}, spec: {containers: [{image: projectcontour/contour:v1}]}}}}
---
apiVersion: v1
kind: Service
metadata: {name: envoy, annotations: {service.beta.kubernetes.io/load-balancer-source-ranges: "203.0.113.0/24, 198.51.100.0/24"}}
spec: {type: LoadBalancer, selector: {app: envoy}}
---
{apiVersion: projectcontour.io/v1, kind: HTTPProxy, metadata: {name: web}, spec: {virtualhost: {fqdn: b.test}, routes: [{services: [{name: web, port: 80}]}]}}
---
#= VirtualServer shop/web: is closed
{apiVersion: helm.cattle.io/v1, kind: HelmChart, metadata: {name: private}, spec: {chart: nginx-ingress, values: {controller: {service: {loadBalancerSourceRanges: [10.0.0.0/8]}}}}}
---
{apiVersion: helm.cattle.io/v1, kind: HelmChart, metadata: {name: public}, spec: {chart: nginx-ingress}}
---
{apiVersion: k8s.nginx.org/v1, kind: VirtualServer, metadata: {name: web}, spec: {host: c.test, upstreams: [{name: web, service: web, port: 80}], routes: [{path: /, action: {pass: web}}]}}
