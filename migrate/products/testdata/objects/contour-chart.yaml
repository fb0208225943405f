#= HTTPProxy shop/web: is closed
{apiVersion: helm.cattle.io/v1, kind: HelmChart, metadata: {name: edge}, spec: {chart: contour, values: {existingConfigMap: ours}}}
---
{apiVersion: projectcontour.io/v1, kind: HTTPProxy, metadata: {name: web}, spec: {virtualhost: {fqdn: web.test}, routes: [{services: [{name: web, port: 80}]}]}}
