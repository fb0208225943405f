#= Gateway shop/eg-headgate: "caCertificateRefs":[{"group":"","kind":"Secret","name":"clients"}]
#= tls.protocols: TLSv1.3
{apiVersion: gateway.networking.k8s.io/v1, kind: Gateway, metadata: {name: eg}, spec: {gatewayClassName: eg, listeners: [{name: https, protocol: HTTPS, port: 443, tls: {certificateRefs: [{name: site}]}}]}}
---
apiVersion: gateway.envoyproxy.io/v1alpha1
kind: ClientTrafficPolicy
metadata: {name: clients}
spec:
  targetRefs: [{kind: Gateway, name: eg}]
  tls: {minVersion: "1.3", clientValidation: {caCertificateRefs: [{name: clients}]}}
---
#= HTTPRoute shop/refused: no ReferenceGrant in the input
#= HTTPRoute shop/refused-headgate: not-converted
{apiVersion: gateway.networking.k8s.io/v1, kind: HTTPRoute, metadata: {name: refused}, spec: {parentRefs: [{name: eg}], hostnames: [refused.guard.test], rules: [{backendRefs: [{name: web, port: 80}]}]}}
---
apiVersion: gateway.envoyproxy.io/v1alpha1
kind: SecurityPolicy
metadata: {name: refused}
spec:
  targetRefs: [{kind: HTTPRoute, name: refused}]
  extAuth: {http: {backendRefs: [{name: judge, namespace: closed, port: 80}], headersToBackend: [Echo-Backend]}}
---
{apiVersion: gateway.networking.k8s.io/v1, kind: ReferenceGrant, metadata: {name: policies, namespace: closed}, spec: {from: [{group: other.example, kind: SecurityPolicy, namespace: shop}], to: [{group: "", kind: Service}]}}
---
#= ReferenceGrant auth/routes-of-shop: "name":"judge"
#= HTTPRoute shop/granted-headgate: "type":"ExternalAuth"
#= HTTPRoute shop/direct-headgate: not-converted
{apiVersion: gateway.networking.k8s.io/v1, kind: HTTPRoute, metadata: {name: granted}, spec: {parentRefs: [{name: eg}], hostnames: [granted.guard.test], rules: [{backendRefs: [{name: web, port: 80}]}]}}
---
apiVersion: gateway.envoyproxy.io/v1alpha1
kind: SecurityPolicy
metadata: {name: granted}
spec:
  targetRefs: [{kind: HTTPRoute, name: granted}]
  extAuth: {http: {backendRefs: [{name: judge, namespace: auth, port: 80}], headersToBackend: [Echo-Backend]}}
---
{apiVersion: gateway.networking.k8s.io/v1, kind: ReferenceGrant, metadata: {name: policies, namespace: auth}, spec: {from: [{group: gateway.envoyproxy.io, kind: SecurityPolicy, namespace: shop}], to: [{group: "", kind: Service}]}}
---
{apiVersion: gateway.networking.k8s.io/v1, kind: HTTPRoute, metadata: {name: direct}, spec: {parentRefs: [{name: eg}], hostnames: [direct.guard.test], rules: [{backendRefs: [{name: judge, namespace: auth, port: 80}]}]}}
---
#= HTTPRoute shop/users: no ReferenceGrant in the input
{apiVersion: gateway.networking.k8s.io/v1, kind: HTTPRoute, metadata: {name: users}, spec: {parentRefs: [{name: eg}], hostnames: [users.guard.test], rules: [{backendRefs: [{name: web, port: 80}]}]}}
---
apiVersion: gateway.envoyproxy.io/v1alpha1
kind: SecurityPolicy
metadata: {name: users}
spec:
  targetRefs: [{kind: HTTPRoute, name: users}]
  basicAuth: {users: {name: users, namespace: closed}}
---
#= EdgePolicy shop/keys: "authenticate":[{"apiKey":{"from":"X-Key","secret":"keys"}}],"forward":{"X-Client":"sub"}
{apiVersion: gateway.networking.k8s.io/v1, kind: HTTPRoute, metadata: {name: keys}, spec: {parentRefs: [{name: eg}], hostnames: [keys.guard.test], rules: [{backendRefs: [{name: web, port: 80}]}]}}
---
apiVersion: gateway.envoyproxy.io/v1alpha1
kind: SecurityPolicy
metadata: {name: keys}
spec:
  targetRefs: [{kind: HTTPRoute, name: keys}]
  apiKeyAuth: {credentialRefs: [{name: keys}], extractFrom: [{headers: [X-Key]}], forwardClientIDHeader: X-Client, sanitize: true}
---
#= EdgePolicy shop/jwt: "allow":[{"claims":{"iss":["https://idp.guard.test"],"scope":["read"]}}]
#= EdgePolicy shop/jwt: "audiences":["shop"]
#= EdgePolicy shop/jwt: "forward":{"X-User":"sub"}
{apiVersion: gateway.networking.k8s.io/v1, kind: HTTPRoute, metadata: {name: jwt}, spec: {parentRefs: [{name: eg}], hostnames: [jwt.guard.test], rules: [{backendRefs: [{name: web, port: 80}]}]}}
---
apiVersion: gateway.envoyproxy.io/v1alpha1
kind: SecurityPolicy
metadata: {name: jwt}
spec:
  targetRefs: [{kind: HTTPRoute, name: jwt}]
  jwt: {providers: [{name: idp, issuer: "https://idp.guard.test", audiences: [shop], remoteJWKS: {uri: "https://idp.guard.test/keys"}, claimToHeaders: [{claim: sub, header: X-User}]}]}
  authorization: {rules: [{action: Allow, principal: {jwt: {provider: idp, scopes: [read]}}}]}
---
#= HTTPRoute shop/scopes-headgate: not-converted
{apiVersion: gateway.networking.k8s.io/v1, kind: HTTPRoute, metadata: {name: scopes}, spec: {parentRefs: [{name: eg}], hostnames: [scopes.guard.test], rules: [{backendRefs: [{name: web, port: 80}]}]}}
---
apiVersion: gateway.envoyproxy.io/v1alpha1
kind: SecurityPolicy
metadata: {name: scopes}
spec:
  targetRefs: [{kind: HTTPRoute, name: scopes}]
  jwt: {providers: [{name: idp, issuer: "https://idp.guard.test", audiences: [shop], remoteJWKS: {uri: "https://idp.guard.test/keys"}, claimToHeaders: [{claim: sub, header: X-User}]}]}
  authorization: {rules: [{action: Allow, principal: {jwt: {provider: idp, scopes: [read, write]}}}]}
---
#= EdgePolicy shop/login: "groups":["staff"]
#= EdgePolicy shop/login: "authenticate":[{"oidc":{"issuer":"https://idp.guard.test","secret":"login-oidc-headgate"}}]
#= HTTPRoute shop/login-headgate: "rules":[{"backendRefs":[{"name":"web","port":80}],"timeouts"
{apiVersion: gateway.networking.k8s.io/v1, kind: HTTPRoute, metadata: {name: login}, spec: {parentRefs: [{name: eg}], hostnames: [login.guard.test], rules: [{backendRefs: [{name: web, port: 80}]}]}}
---
apiVersion: gateway.envoyproxy.io/v1alpha1
kind: SecurityPolicy
metadata: {name: login}
spec:
  targetRefs: [{kind: HTTPRoute, name: login}]
  oidc: {provider: {issuer: "https://idp.guard.test"}, clientID: shop, clientSecret: {name: login}, cookieNames: {idToken: id}}
  jwt: {providers: [{name: idp, issuer: "https://idp.guard.test", audiences: [shop], remoteJWKS: {uri: "https://idp.guard.test/keys"}, claimToHeaders: [{claim: sub, header: X-User}], extractFrom: {cookies: [id]}}]}
  authorization: {rules: [{action: Allow, principal: {jwt: {provider: idp, claims: [{name: groups, valueType: StringArray, values: [staff]}]}}}]}
---
#= HTTPRoute shop/two-headgate: not-converted
{apiVersion: gateway.networking.k8s.io/v1, kind: HTTPRoute, metadata: {name: two}, spec: {parentRefs: [{name: eg}], hostnames: [two.guard.test], rules: [{backendRefs: [{name: web, port: 80}]}]}}
---
apiVersion: gateway.envoyproxy.io/v1alpha1
kind: SecurityPolicy
metadata: {name: two}
spec:
  targetRefs: [{kind: HTTPRoute, name: two}]
  oidc: {provider: {issuer: "https://idp.guard.test"}, clientID: shop, clientSecret: {name: login}, cookieNames: {idToken: id}}
  jwt: {providers: [{name: idp, issuer: "https://idp.guard.test", audiences: [shop], remoteJWKS: {uri: "https://idp.guard.test/keys"}, claimToHeaders: [{claim: sub, header: X-User}]}]}
---
#= HTTPRoute shop/behind: may determine a different client IP
{apiVersion: gateway.networking.k8s.io/v1, kind: Gateway, metadata: {name: hops}, spec: {gatewayClassName: eg, listeners: [{name: http, protocol: HTTP, port: 80}]}}
---
apiVersion: gateway.envoyproxy.io/v1alpha1
kind: ClientTrafficPolicy
metadata: {name: hops}
spec:
  targetRefs: [{kind: Gateway, name: hops}]
  clientIPDetection: {xForwardedFor: {numTrustedHops: 1}}
---
{apiVersion: gateway.networking.k8s.io/v1, kind: HTTPRoute, metadata: {name: behind}, spec: {parentRefs: [{name: hops}], hostnames: [behind.guard.test], rules: [{backendRefs: [{name: web, port: 80}]}]}}
---
apiVersion: gateway.envoyproxy.io/v1alpha1
kind: SecurityPolicy
metadata: {name: behind}
spec:
  targetRefs: [{kind: HTTPRoute, name: behind}]
  authorization: {rules: [{action: Allow, principal: {clientCIDRs: [10.0.0.0/8]}}]}
---
#= EdgePolicy shop/office: "clients":{"allow":["192.0.2.0/24"]}
#= Gateway shop/office-headgate: "headgate.io/policies":"office"
{apiVersion: gateway.networking.k8s.io/v1, kind: Gateway, metadata: {name: office}, spec: {gatewayClassName: eg, listeners: [{name: http, protocol: HTTP, port: 80}], infrastructure: {parametersRef: {group: gateway.envoyproxy.io, kind: EnvoyProxy, name: office}}}}
---
{apiVersion: gateway.envoyproxy.io/v1alpha1, kind: EnvoyProxy, metadata: {name: office}, spec: {provider: {kubernetes: {envoyService: {loadBalancerIP: 192.0.2.1, loadBalancerSourceRanges: [192.0.2.0/24]}}}}}
---
#= HTTPRoute shop/jwt-headgate: "timeouts":{"request":"1m"}
#= HTTPRoute shop/own-headgate: "retry":{"attempts":3,"codes":[503]},"sessionPersistence":{"cookie":{}}}
#= ConfigMap shop/own-pages: "5xx.html":"Sorry."
apiVersion: gateway.envoyproxy.io/v1alpha1
kind: BackendTrafficPolicy
metadata: {name: all}
spec:
  targetRefs: [{kind: Gateway, name: eg}]
  timeout: {http: {requestTimeout: 60s}}
---
{apiVersion: gateway.networking.k8s.io/v1, kind: HTTPRoute, metadata: {name: own}, spec: {parentRefs: [{name: eg}], hostnames: [own.guard.test], rules: [{backendRefs: [{name: web, port: 80}]}]}}
---
apiVersion: gateway.envoyproxy.io/v1alpha1
kind: BackendTrafficPolicy
metadata: {name: own}
spec:
  targetRefs: [{kind: HTTPRoute, name: own}]
  retry: {numRetries: 3, retryOn: {httpStatusCodes: [503]}}
  loadBalancer: {type: ConsistentHash, consistentHash: {type: Cookie}}
  healthCheck: {active: {type: HTTP, http: {path: /up}}}
  responseOverride: [{match: {statusCodes: [{type: Range, range: {start: 500, end: 599}}]}, response: {contentType: text/html, body: {inline: Sorry.}}}]
---
#= Service shop/nas-backend: "appProtocol":"https"
#= BackendTLSPolicy shop/api-backend: "hostname":"api.guard.test"
#= BackendTLSPolicy shop/named-backend: "hostname":"other.guard.test"
{apiVersion: gateway.networking.k8s.io/v1, kind: HTTPRoute, metadata: {name: outside}, spec: {parentRefs: [{name: eg}], hostnames: [outside.guard.test], rules: [{backendRefs: [{group: gateway.envoyproxy.io, kind: Backend, name: nas}, {group: gateway.envoyproxy.io, kind: Backend, name: api}, {group: gateway.envoyproxy.io, kind: Backend, name: named}]}]}}
---
{apiVersion: gateway.envoyproxy.io/v1alpha1, kind: Backend, metadata: {name: nas}, spec: {endpoints: [{fqdn: {hostname: nas.guard.test, port: 443}}], tls: {insecureSkipVerify: true}}}
---
{apiVersion: gateway.envoyproxy.io/v1alpha1, kind: Backend, metadata: {name: api}, spec: {endpoints: [{fqdn: {hostname: api.guard.test, port: 443}}], tls: {wellKnownCACertificates: System}}}
---
{apiVersion: gateway.envoyproxy.io/v1alpha1, kind: Backend, metadata: {name: named}, spec: {endpoints: [{fqdn: {hostname: named.guard.test, port: 443}}]}}
---
{apiVersion: gateway.networking.k8s.io/v1, kind: BackendTLSPolicy, metadata: {name: named}, spec: {targetRefs: [{group: gateway.envoyproxy.io, kind: Backend, name: named}], validation: {hostname: other.guard.test, wellKnownCACertificates: System}}}
