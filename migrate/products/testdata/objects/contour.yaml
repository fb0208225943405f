#= Gateway edge/contour-ct-clients: "caCertificateRefs":[{"group":"","kind":"Secret","name":"clients","namespace":"ct"}]
#= HTTPRoute ct/auth: {"externalAuth":{"backendRef":{"name":"authserver","port":9443},"grpc":{},"protocol":"GRPC"}
#= HTTPRoute ct/auth: {"backendRefs":[{"name":"web","port":80}],"matches":[{"path":{"type":"PathPrefix","value":"/public"}},{"path":{"type":"Exact","value":"/public/"}}]}
#= HTTPProxy ct/auth: {closed spec.routes[2].authPolicy.context
#= BackendTLSPolicy ct/secure: "hostname":"secure.test"
#= Gateway edge/contour: "hostname":"db.contour.test","name":"db.contour.test","port":443,"protocol":"TLS","tls":{"mode":"Passthrough"}
#= TLSRoute ct-team/db: "backendRefs":[{"name":"db","port":5432}]
#= HTTPProxy ct/thief: no TLSCertificateDelegation
#= tls.protocols: TLSv1.3
#= EdgePolicy edge/contour-paths: {"host":"includes.contour.test","paths":{"/":["ci-root"],"/app":["ci-root"],"/blog":["ci-blog","ci-root"]}}
#= EdgePolicy edge/contour-paths: {"host":"thief.contour.test","paths":{"/":["ct"]}}
#= HTTPProxy ci-blog/blog: creates a cycle
#= HTTPProxy ci-blog/orphan: is notServed
apiVersion: projectcontour.io/v1
kind: HTTPProxy
metadata: {name: auth, namespace: ct}
spec:
  virtualhost:
    fqdn: auth.contour.test
    tls: {secretName: site, clientValidation: {caSecret: clients}}
    authorization: {extensionRef: {name: authserver}}
  routes:
    - services: [{name: secure, port: 443, protocol: tls, validation: {caSecret: backends, subjectName: secure.test}}]
    - {conditions: [{prefix: /public/}], authPolicy: {disabled: true}, services: [{name: web, port: 80}]}
    - {conditions: [{prefix: /admin/}], authPolicy: {context: {role: admin}}, services: [{name: web, port: 80}]}
---
apiVersion: projectcontour.io/v1alpha1
kind: ExtensionService
metadata: {name: authserver, namespace: ct}
spec: {protocol: h2c, services: [{name: authserver, port: 9443}]}
---
apiVersion: projectcontour.io/v1
kind: HTTPProxy
metadata: {name: db, namespace: ct}
spec:
  virtualhost: {fqdn: db.contour.test, tls: {passthrough: true}}
  tcpproxy: {include: {name: db, namespace: ct-team}}
---
apiVersion: projectcontour.io/v1
kind: HTTPProxy
metadata: {name: db, namespace: ct-team}
spec:
  tcpproxy: {services: [{name: db, port: 5432}]}
---
apiVersion: projectcontour.io/v1
kind: HTTPProxy
metadata: {name: thief, namespace: ct}
spec:
  virtualhost: {fqdn: thief.contour.test, tls: {secretName: other/key}}
  routes: [{services: [{name: web, port: 80}]}]
---
apiVersion: v1
kind: ConfigMap
metadata: {name: contour, namespace: projectcontour}
data: {contour.yaml: "tls: {minimum-protocol-version: '1.3'}\ncluster: {dns-lookup-family: v4}"}
---
apiVersion: projectcontour.io/v1
kind: HTTPProxy
metadata: {name: site, namespace: ci-root}
spec:
  virtualhost: {fqdn: includes.contour.test}
  includes:
    - {name: blog, namespace: ci-blog, conditions: [{prefix: /blog}]}
    - {name: beta, conditions: [{prefix: /app}, {header: {name: x-beta, exact: "1"}}]}
    - {name: gone, conditions: [{prefix: /gone}]}
  routes: [{services: [{name: home, port: 80}]}]
---
apiVersion: projectcontour.io/v1
kind: HTTPProxy
metadata: {name: beta, namespace: ci-root}
spec:
  routes: [{services: [{name: beta, port: 80}]}]
---
apiVersion: projectcontour.io/v1
kind: HTTPProxy
metadata: {name: blog, namespace: ci-blog}
spec:
  includes: [{name: blog, conditions: [{prefix: /loop}]}]
  routes:
    - {services: [{name: blog, port: 80}], pathRewritePolicy: {replacePrefix: [{prefix: /blog, replacement: /v2}, {replacement: /other}]}}
    - {conditions: [{exact: /feed}], services: [{name: feed, port: 80}]}
    - {conditions: [{regex: "/[0-9]+"}], services: [{name: posts, port: 80}]}
---
apiVersion: projectcontour.io/v1
kind: HTTPProxy
metadata: {name: orphan, namespace: ci-blog}
spec:
  routes: [{services: [{name: orphan, port: 80}]}]
---
#= HTTPProxy ct/sticky: is alike
#= HTTPProxy ct/strict: is different
{apiVersion: projectcontour.io/v1, kind: HTTPProxy, metadata: {name: sticky, namespace: ct}, spec: {virtualhost: {fqdn: sticky.test, tls: {secretName: site}}, routes: [
  {services: [{name: web, port: 80}], loadBalancerPolicy: {strategy: Cookie}, cookieRewritePolicies: [{name: X-Contour-Session-Affinity, secure: true}]}]}}
---
{apiVersion: projectcontour.io/v1, kind: HTTPProxy, metadata: {name: strict, namespace: ct}, spec: {virtualhost: {fqdn: strict.test}, routes: [
  {services: [{name: web, port: 80}], loadBalancerPolicy: {strategy: Cookie}, cookieRewritePolicies: [{name: X-Contour-Session-Affinity, sameSite: Strict}]}]}}
---
#= HTTPRoute ct/door: "http":{"allowedResponseHeaders":["X-None"]}
apiVersion: projectcontour.io/v1
kind: HTTPProxy
metadata: {name: door, namespace: ct}
spec:
  virtualhost: {fqdn: door.contour.test, tls: {secretName: site}, authorization: {extensionRef: {name: door}, serviceType: http}}
  routes: [{services: [{name: web, port: 80}]}]
---
{apiVersion: projectcontour.io/v1alpha1, kind: ExtensionService, metadata: {name: door, namespace: ct}, spec: {protocol: http/1.1, services: [{name: door, port: 80}]}}
