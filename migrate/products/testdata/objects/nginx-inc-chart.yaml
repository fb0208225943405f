#= EdgePolicy shop/app-clients: "allow":["10.0.0.0/8"]
{apiVersion: helm.cattle.io/v1, kind: HelmChart, metadata: {name: edge}, spec: {chart: nginx-ingress, values: {controller: {customConfigMap: ours}}}}
---
{apiVersion: v1, kind: ConfigMap, metadata: {name: ours, namespace: ingress}, data: {server-snippets: "allow 10.0.0.0/8; deny all;"}}
---
{apiVersion: k8s.nginx.org/v1, kind: VirtualServer, metadata: {name: app}, spec: {host: a.test, upstreams: [{name: web, service: web, port: 80}], routes: [{path: /, action: {pass: web}}]}}
