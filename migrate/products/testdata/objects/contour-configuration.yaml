# An authorization without an authPolicy turns the global server on, although that is off by default.
#= HTTPRoute shop/on: "externalAuth"
#= HTTPRoute shop/off: "rules":[{"backendRefs":[{"name":"web","port":80}],"matches"
#= HTTPProxy shop/off: Contour reports this object as invalid
{apiVersion: projectcontour.io/v1alpha1, kind: ContourDeployment, metadata: {name: public}, spec: {runtimeSettings: {
  globalExtAuth: {extensionRef: {name: auth}, authPolicy: {disabled: true}}}}}
---
{apiVersion: projectcontour.io/v1alpha1, kind: ExtensionService, metadata: {name: auth}, spec: {protocol: h2c, services: [{name: auth, port: 9443}]}}
---
{apiVersion: projectcontour.io/v1, kind: HTTPProxy, metadata: {name: "on"}, spec: {virtualhost: {fqdn: on.test, authorization: {}}, routes: [{services: [{name: web, port: 80}]}]}}
---
{apiVersion: projectcontour.io/v1, kind: HTTPProxy, metadata: {name: "off"}, spec: {virtualhost: {fqdn: off.test}, routes: [{services: [{name: web, port: 80}]}]},
  status: {currentStatus: invalid}}
