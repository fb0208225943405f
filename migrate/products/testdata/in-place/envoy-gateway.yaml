# The policy of a rule is attached to that rule by its name.
#@ shop/public=192.0.2.20
#= gateways: [{"addresses":["192.0.2.20"],"exclusive":true,"name":"shop/public","shadow":true}]
#= policies: "object":"SecurityPolicy/shop/office"}],"targets":["HTTPRoute/shop/web#admin"],"use":"shop/office"}]
#= HTTPRoute web: is alike
#! objects: kind: HTTPRoute
#! objects: kind: Gateway
apiVersion: gateway.networking.k8s.io/v1
kind: GatewayClass
metadata: {name: envoy}
spec: {controllerName: gateway.envoyproxy.io/gatewayclass-controller}
---
apiVersion: gateway.networking.k8s.io/v1
kind: Gateway
metadata: {name: public}
spec: {gatewayClassName: envoy, listeners: [{name: http, port: 80, protocol: HTTP}]}
---
apiVersion: gateway.networking.k8s.io/v1
kind: HTTPRoute
metadata: {name: web}
spec:
  parentRefs: [{name: public}]
  hostnames: [web.test]
  rules:
    - {name: admin, matches: [{path: {value: /admin}}], backendRefs: [{name: web, port: 80}]}
    - {name: rest, backendRefs: [{name: web, port: 80}]}
---
apiVersion: gateway.envoyproxy.io/v1alpha1
kind: SecurityPolicy
metadata: {name: office}
spec:
  targetRefs: [{group: gateway.networking.k8s.io, kind: HTTPRoute, name: web, sectionName: admin}]
  authorization: {defaultAction: Deny, rules: [{action: Allow, principal: {clientCIDRs: [10.0.0.0/8]}}]}
...
# The policy of a Gateway stays on the Gateway, so that it guards later routes.
#@ shop/public=192.0.2.20
#= policies: "object":"SecurityPolicy/shop/office"}],"targets":["Gateway/shop/public"],"use":"shop/office"}]
#= HTTPRoute web: is alike
apiVersion: gateway.networking.k8s.io/v1
kind: GatewayClass
metadata: {name: envoy}
spec: {controllerName: gateway.envoyproxy.io/gatewayclass-controller}
---
apiVersion: gateway.networking.k8s.io/v1
kind: Gateway
metadata: {name: public}
spec: {gatewayClassName: envoy, listeners: [{name: http, port: 80, protocol: HTTP}]}
---
apiVersion: gateway.networking.k8s.io/v1
kind: HTTPRoute
metadata: {name: web}
spec:
  parentRefs: [{name: public}]
  hostnames: [web.test]
  rules:
    - {name: admin, matches: [{path: {value: /admin}}], backendRefs: [{name: web, port: 80}]}
    - {name: rest, backendRefs: [{name: web, port: 80}]}
---
apiVersion: gateway.envoyproxy.io/v1alpha1
kind: SecurityPolicy
metadata: {name: office}
spec:
  targetRefs: [{group: gateway.networking.k8s.io, kind: Gateway, name: public}]
  authorization: {defaultAction: Deny, rules: [{action: Allow, principal: {clientCIDRs: [10.0.0.0/8]}}]}
...
# A route that needs a filter is copied, with its Gateway.
#@ shop/public=192.0.2.20
#= gateways: [{"addresses":["192.0.2.20"],"exclusive":true,"name":"shop/public-headgate"}]
#= findings: HTTPRoute shop/web needs filters
#= objects: kind: HTTPRoute
apiVersion: gateway.networking.k8s.io/v1
kind: GatewayClass
metadata: {name: envoy}
spec: {controllerName: gateway.envoyproxy.io/gatewayclass-controller}
---
apiVersion: gateway.networking.k8s.io/v1
kind: Gateway
metadata: {name: public}
spec: {gatewayClassName: envoy, listeners: [{name: http, port: 80, protocol: HTTP}]}
---
apiVersion: gateway.networking.k8s.io/v1
kind: HTTPRoute
metadata: {name: web}
spec:
  parentRefs: [{name: public}]
  hostnames: [web.test]
  rules:
    - {name: admin, matches: [{path: {value: /admin}}], backendRefs: [{name: web, port: 80}]}
    - {name: rest, backendRefs: [{name: web, port: 80}]}
---
apiVersion: gateway.envoyproxy.io/v1alpha1
kind: SecurityPolicy
metadata: {name: office}
spec:
  targetRefs: [{group: gateway.networking.k8s.io, kind: HTTPRoute, name: web}]
  cors: {allowOrigins: ["https://web.test"]}
...
# A Gateway without an address is copied.
#= findings: give --gateway-address shop/public=ADDRESS
#= objects: kind: Gateway
apiVersion: gateway.networking.k8s.io/v1
kind: GatewayClass
metadata: {name: envoy}
spec: {controllerName: gateway.envoyproxy.io/gatewayclass-controller}
---
apiVersion: gateway.networking.k8s.io/v1
kind: Gateway
metadata: {name: public}
spec: {gatewayClassName: envoy, listeners: [{name: http, port: 80, protocol: HTTP}]}
---
apiVersion: gateway.networking.k8s.io/v1
kind: HTTPRoute
metadata: {name: web}
spec:
  parentRefs: [{name: public}]
  hostnames: [web.test]
  rules:
    - {name: admin, matches: [{path: {value: /admin}}], backendRefs: [{name: web, port: 80}]}
    - {name: rest, backendRefs: [{name: web, port: 80}]}
