# Each controller has its own ConfigMap.
#= VirtualServer shop/public: is alike
#= HTTPRoute shop/public: "retry":{"attempts":1,"codes":[503]}
#= HTTPRoute shop/private: "name":"nginx-inc-private"
#= EdgePolicy shop/private-clients: "allow":["10.0.0.0/8"]
#= VirtualServer shop/unclaimed: there are several controllers
#= TransportServer shop/db: is closed
{apiVersion: apps/v1, kind: Deployment, metadata: {name: a, namespace: ingress}, spec: {template: {spec: {containers: [
  {image: "nginx/nginx-ingress:5", args: [-nginx-configmaps=ingress/public, -ingress-class=public]}]}}}}
---
{apiVersion: apps/v1, kind: Deployment, metadata: {name: b, namespace: ingress}, spec: {template: {spec: {containers: [
  {image: "nginx/nginx-ingress:5", args: [-nginx-configmaps, ingress/private, -ingress-class, private]}]}}}}
---
{apiVersion: v1, kind: ConfigMap, metadata: {name: public, namespace: ingress}}
---
{apiVersion: v1, kind: ConfigMap, metadata: {name: private, namespace: ingress}, data: {server-snippets: "allow 10.0.0.0/8; deny all;", stream-snippets: "deny all;"}}
---
{apiVersion: k8s.nginx.org/v1, kind: VirtualServer, metadata: {name: public}, spec: {ingressClassName: public, host: a.test, routes: [{path: /, action: {pass: web}}],
  upstreams: [{name: web, service: web, port: 80, next-upstream: error http_503, next-upstream-tries: 2}, {name: spare, service: spare, port: 80}]}}
---
{apiVersion: k8s.nginx.org/v1, kind: VirtualServer, metadata: {name: private}, spec: {ingressClassName: private, host: a.test,
  upstreams: [{name: web, service: web, port: 80}], routes: [{path: /, action: {pass: web}}]}}
---
{apiVersion: k8s.nginx.org/v1, kind: VirtualServer, metadata: {name: unclaimed}, spec: {host: b.test, upstreams: [{name: web, service: web, port: 80}], routes: [{path: /, action: {pass: web}}]}}
---
{apiVersion: k8s.nginx.org/v1, kind: TransportServer, metadata: {name: db}, spec: {ingressClassName: private, listener: {name: tls-passthrough, protocol: TLS_PASSTHROUGH},
  host: db.test, upstreams: [{name: db, service: db, port: 5432}], action: {pass: db}}}
