# A session keeps its name in the formats of Gateway API 1.6 and 1.7.
#= HTTPRoute shop/old: is alike
#= HTTPRoute shop/old-headgate: "sessionPersistence":{"absoluteTimeout":"1h","cookie":{"lifetimeType":"Permanent","name":"cart"}}
#= HTTPRoute shop/new-headgate: "sessionPersistence":{"header":{"name":"X-Cart"},"type":"Header"}
#= HTTPRoute shop/path: headgate does not support it
{apiVersion: gateway.networking.k8s.io/v1, kind: Gateway, metadata: {name: web},
  spec: {gatewayClassName: envoy, listeners: [{name: http, port: 80, protocol: HTTP}]}}
---
{apiVersion: gateway.networking.k8s.io/v1, kind: HTTPRoute, metadata: {name: old}, spec: {parentRefs: [{name: web}], hostnames: [old.test],
  rules: [{backendRefs: [{name: app, port: 80}],
    sessionPersistence: {sessionName: cart, absoluteTimeout: 1h, cookieConfig: {lifetimeType: Permanent}}}]}}
---
{apiVersion: gateway.networking.k8s.io/v1, kind: HTTPRoute, metadata: {name: new}, spec: {parentRefs: [{name: web}], hostnames: [new.test],
  rules: [{backendRefs: [{name: app, port: 80}], sessionPersistence: {type: Header, header: {name: X-Cart}}}]}}
---
{apiVersion: gateway.networking.k8s.io/v1, kind: HTTPRoute, metadata: {name: path}, spec: {parentRefs: [{name: web}], hostnames: [path.test],
  rules: [{backendRefs: [{name: app, port: 80}], sessionPersistence: {cookie: {name: cart, path: /cart}}}]}}
...
# A listener's filters may restrict access, and headgate does not implement them.
#= HTTPRoute shop/app: is closed
{apiVersion: gateway.networking.k8s.io/v1, kind: Gateway, metadata: {name: web}, spec: {gatewayClassName: envoy, listeners: [{name: http,
  port: 80, protocol: HTTP, filters: {requests: [{type: ExtensionRef, extensionRef: {group: example.org, kind: Login, name: staff}}]}}]}}
---
{apiVersion: gateway.networking.k8s.io/v1, kind: HTTPRoute, metadata: {name: app},
  spec: {parentRefs: [{name: web}], rules: [{backendRefs: [{name: app, port: 80}]}]}}
