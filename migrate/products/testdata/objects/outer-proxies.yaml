# A ClusterIP closes nothing beside a port of the node, beside a load balancer, or in front of a controller.
#= IngressRoute shop/web: is alike
{apiVersion: helm.cattle.io/v1, kind: HelmChart, metadata: {name: traefik}, spec: {chart: traefik, values: {service: {type: ClusterIP}, ports: {web: {hostPort: 80}}}}}
---
{apiVersion: traefik.io/v1alpha1, kind: IngressRoute, metadata: {name: web}, spec: {entryPoints: [web], routes: [{match: "Host(`a.test`)", services: [{name: web, port: 80}]}]}}
---
#= HTTPProxy shop/web: is alike
{apiVersion: apps/v1, kind: Deployment, metadata: {name: contour}, spec: {template: {metadata: {labels: {app: contour}}, spec: {containers: [{image: projectcontour/contour:v1}]}}}}
---
{apiVersion: v1, kind: Service, metadata: {name: contour}, spec: {type: ClusterIP, selector: {app: contour}}}
---
{apiVersion: apps/v1, kind: DaemonSet, metadata: {name: envoy}, spec: {template: {metadata: {labels: {app: envoy}}, spec: {containers: [
  {image: projectcontour/contour:v1}, {image: envoyproxy/envoy:v1}]}}}}
---
{apiVersion: v1, kind: Service, metadata: {name: envoy}, spec: {type: LoadBalancer, selector: {app: envoy}}}
---
{apiVersion: v1, kind: Service, metadata: {name: envoy-metrics}, spec: {selector: {app: envoy}}}
---
{apiVersion: projectcontour.io/v1, kind: HTTPProxy, metadata: {name: web}, spec: {virtualhost: {fqdn: b.test}, routes: [{services: [{name: web, port: 80}]}]}}
---
#= VirtualServer shop/web: is alike
{apiVersion: helm.cattle.io/v1, kind: HelmChart, metadata: {name: nginx}, spec: {chart: nginx-ingress, values: {controller: {service: {type: ClusterIP}, hostPort: {enable: true}}}}}
---
{apiVersion: k8s.nginx.org/v1, kind: VirtualServer, metadata: {name: web}, spec: {host: c.test, upstreams: [{name: web, service: web, port: 80}], routes: [{path: /, action: {pass: web}}]}}
