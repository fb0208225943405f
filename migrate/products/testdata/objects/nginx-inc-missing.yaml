#= VirtualServer shop/app: is closed
{apiVersion: apps/v1, kind: Deployment, metadata: {name: nginx, namespace: ingress}, spec: {template: {spec: {containers: [
  {image: "nginx/nginx-ingress:5", args: [-nginx-configmaps=$(POD_NAMESPACE)/settings]}]}}}}
---
{apiVersion: k8s.nginx.org/v1, kind: VirtualServer, metadata: {name: app}, spec: {host: a.test, upstreams: [{name: web, service: web, port: 80}], routes: [{path: /, action: {pass: web}}]}}
