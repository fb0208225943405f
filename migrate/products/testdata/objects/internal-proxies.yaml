# A proxy that only the cluster can reach does not become public.
#= IngressRoute shop/web: Traefik is reachable only inside the cluster
{apiVersion: helm.cattle.io/v1, kind: HelmChart, metadata: {name: traefik}, spec: {chart: traefik, values: {service: {spec: {type: ClusterIP}}}}}
---
{apiVersion: traefik.io/v1alpha1, kind: IngressRoute, metadata: {name: web}, spec: {entryPoints: [web], routes: [{match: "Host(`a.test`)", services: [{name: web, port: 80}]}]}}
---
#= HTTPProxy shop/web: Contour is reachable only inside the cluster
{apiVersion: apps/v1, kind: DaemonSet, metadata: {name: envoy}, spec: {template: {metadata: {labels: {app: envoy}}, spec: {containers: [
  {image: projectcontour/contour:v1}, {image: envoyproxy/envoy:v1}]}}}}
---
{apiVersion: v1, kind: Service, metadata: {name: envoy}, spec: {selector: {app: envoy}}}
---
{apiVersion: projectcontour.io/v1, kind: HTTPProxy, metadata: {name: web}, spec: {virtualhost: {fqdn: b.test}, routes: [{services: [{name: web, port: 80}]}]}}
---
#= VirtualServer shop/web: is reachable only inside the cluster
{apiVersion: helm.cattle.io/v1, kind: HelmChart, metadata: {name: private}, spec: {chart: nginx-ingress, values: {controller: {service: {type: ClusterIP}}}}}
---
{apiVersion: k8s.nginx.org/v1, kind: VirtualServer, metadata: {name: web}, spec: {host: c.test, upstreams: [{name: web, service: web, port: 80}], routes: [{path: /, action: {pass: web}}]}}
