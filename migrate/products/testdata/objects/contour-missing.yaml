#= HTTPProxy shop/web: is closed
{apiVersion: apps/v1, kind: Deployment, metadata: {name: contour}, spec: {template: {spec: {containers: [
  {image: "projectcontour/contour:v1", args: [serve, --config-path=/config/contour.yaml]}]}}}}
---
{apiVersion: projectcontour.io/v1, kind: HTTPProxy, metadata: {name: web}, spec: {virtualhost: {fqdn: web.test}, routes: [{services: [{name: web, port: 80}]}]}}
