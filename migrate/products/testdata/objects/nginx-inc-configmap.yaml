# An application has a ConfigMap of the same name as the controller's.
#= EdgePolicy shop/app-clients: "allow":["10.0.0.0/8"]
{apiVersion: apps/v1, kind: Deployment, metadata: {name: nginx, namespace: ingress}, spec: {template: {spec: {containers: [
  {image: "nginx/nginx-ingress:5", args: [-nginx-configmaps=$(POD_NAMESPACE)/nginx-config]}]}}}}
---
{apiVersion: v1, kind: ConfigMap, metadata: {name: nginx-config, namespace: app}, data: {port: "80"}}
---
{apiVersion: v1, kind: ConfigMap, metadata: {name: nginx-config, namespace: ingress}, data: {server-snippets: "allow 10.0.0.0/8; deny all;"}}
---
{apiVersion: k8s.nginx.org/v1, kind: VirtualServer, metadata: {name: app}, spec: {host: a.test, upstreams: [{name: web, service: web, port: 80}], routes: [{path: /, action: {pass: web}}]}}
