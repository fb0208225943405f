# The class makes the Service a ClusterIP. One Gateway overrides that, and one has a patch that does the same as the class.
#= HTTPRoute shop/private: is closed
#= HTTPRoute shop/private: only inside the cluster
#= HTTPRoute shop/patched: is closed
#= HTTPRoute shop/public: is alike
{apiVersion: gateway.networking.k8s.io/v1, kind: GatewayClass, metadata: {name: eg}, spec: {controllerName: gateway.envoyproxy.io/gatewayclass-controller,
  parametersRef: {group: gateway.envoyproxy.io, kind: EnvoyProxy, namespace: shop, name: private}}}
---
{apiVersion: gateway.envoyproxy.io/v1alpha1, kind: EnvoyProxy, metadata: {name: private}, spec: {provider: {kubernetes: {envoyService: {type: ClusterIP}}}}}
---
{apiVersion: gateway.networking.k8s.io/v1, kind: Gateway, metadata: {name: private}, spec: {gatewayClassName: eg, listeners: [{name: http, port: 80, protocol: HTTP}]}}
---
{apiVersion: gateway.networking.k8s.io/v1, kind: HTTPRoute, metadata: {name: private}, spec: {parentRefs: [{name: private}], rules: [{backendRefs: [{name: web, port: 80}]}]}}
---
{apiVersion: gateway.envoyproxy.io/v1alpha1, kind: EnvoyProxy, metadata: {name: public}, spec: {provider: {kubernetes: {envoyService: {type: LoadBalancer}}}}}
---
{apiVersion: gateway.networking.k8s.io/v1, kind: Gateway, metadata: {name: public}, spec: {gatewayClassName: eg, listeners: [{name: http, port: 80, protocol: HTTP}],
  infrastructure: {parametersRef: {group: gateway.envoyproxy.io, kind: EnvoyProxy, name: public}}}}
---
{apiVersion: gateway.networking.k8s.io/v1, kind: HTTPRoute, metadata: {name: public}, spec: {parentRefs: [{name: public}], rules: [{backendRefs: [{name: web, port: 80}]}]}}
---
{apiVersion: gateway.envoyproxy.io/v1alpha1, kind: EnvoyProxy, metadata: {name: patched}, spec: {provider: {kubernetes: {envoyService: {type: LoadBalancer, patch: {value: {spec: {type: ClusterIP}}}}}}}}
---
{apiVersion: gateway.networking.k8s.io/v1, kind: Gateway, metadata: {name: patched}, spec: {gatewayClassName: eg, listeners: [{name: http, port: 80, protocol: HTTP}],
  infrastructure: {parametersRef: {group: gateway.envoyproxy.io, kind: EnvoyProxy, name: patched}}}}
---
{apiVersion: gateway.networking.k8s.io/v1, kind: HTTPRoute, metadata: {name: patched}, spec: {parentRefs: [{name: patched}], rules: [{backendRefs: [{name: web, port: 80}]}]}}
