# The entry point has a middleware in a file that is not read.
#= IngressRoute shop/app: is closed
{apiVersion: apps/v1, kind: Deployment, metadata: {name: traefik}, spec: {template: {spec: {volumes: [{name: c, configMap: {name: static}}], containers: [{image: "traefik:v3"}]}}}}
---
{apiVersion: v1, kind: ConfigMap, metadata: {name: static}, data: {traefik.toml: "[entryPoints.web.http]\nmiddlewares = ['office@file']"}}
---
{apiVersion: traefik.io/v1alpha1, kind: IngressRoute, metadata: {name: app}, spec: {routes: [{match: 'Host("a.test")', services: [{name: web, port: 80}]}]}}
