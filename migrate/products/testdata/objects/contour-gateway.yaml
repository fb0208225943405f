# The global server is asked for routes of Gateway API, too.
#= HTTPRoute shop/app-headgate: "type":"ExternalAuth"
#= HTTPRoute shop/app: is alike
#= plan: Give Gateway edge/contour an address of its own
{apiVersion: v1, kind: ConfigMap, metadata: {name: contour}, data: {contour.yaml: "globalExtAuth: {extensionService: shop/auth}"}}
---
{apiVersion: projectcontour.io/v1alpha1, kind: ExtensionService, metadata: {name: auth}, spec: {protocol: h2c, services: [{name: auth, port: 9000}]}}
---
{apiVersion: gateway.networking.k8s.io/v1, kind: Gateway, metadata: {name: public}, spec: {gatewayClassName: contour, listeners: [{name: web, port: 80, protocol: HTTP}]}}
---
{apiVersion: gateway.networking.k8s.io/v1, kind: HTTPRoute, metadata: {name: app}, spec: {parentRefs: [{name: public}], rules: [{backendRefs: [{name: web, port: 80}]}]}}
---
{apiVersion: projectcontour.io/v1, kind: HTTPProxy, metadata: {name: root}, spec: {virtualhost: {fqdn: a.test}, includes: [{name: blog, namespace: blog, conditions: [{prefix: /blog}]}]}}
---
{apiVersion: projectcontour.io/v1, kind: HTTPProxy, metadata: {name: blog, namespace: blog}, spec: {routes: [{services: [{name: web, port: 80}]}]}}
