# In addition to wiki.yaml: a host with two logins and a public rest, a wildcard, a client with a wrong secret,
# and paths that change or store the answers of their backend.
apiVersion: v1
kind: Secret
metadata: {name: wrong, namespace: platform}
stringData: {clientID: edge, clientSecret: not-the-secret-that-the-provider-knows}
---
apiVersion: headgate.io/v1alpha1
kind: EdgePolicy
metadata: {name: wrong, namespace: platform}
spec:
  authenticate: [{oidc: {issuer: "ISSUER", secret: wrong, ca: provider}}]
---
apiVersion: headgate.io/v1alpha1
kind: EdgePolicy
metadata: {name: groups, namespace: platform}
spec:
  authenticate: [{oidc: {issuer: "ISSUER", secret: sso, ca: provider, scopes: [profile], afterLogout: "http://shop.example.com/bye"}}]
  forward: {X-User: groups}
---
apiVersion: gateway.networking.k8s.io/v1
kind: GatewayClass
metadata: {name: headgate}
spec: {controllerName: headgate.io/ingress}
---
apiVersion: gateway.networking.k8s.io/v1
kind: Gateway
metadata: {name: edge, namespace: platform}
spec: {gatewayClassName: headgate, listeners: [{name: http, port: 80, protocol: HTTP}]}
---
apiVersion: gateway.networking.k8s.io/v1
kind: HTTPRoute
metadata: {name: shop, namespace: platform}
spec:
  parentRefs: [{name: edge}]
  hostnames: [shop.example.com]
  rules:
    - backendRefs: [{name: web, port: 80}]
    - matches: [{path: {value: /admin}}]
      filters: [{type: ExtensionRef, extensionRef: {group: headgate.io, kind: EdgePolicy, name: login}}]
      backendRefs: [{name: web, port: 80}]
    - matches: [{path: {value: /groups}}]
      filters: [{type: ExtensionRef, extensionRef: {group: headgate.io, kind: EdgePolicy, name: groups}}]
      backendRefs: [{name: web, port: 80}]
    - matches: [{path: {value: /static}}]
      filters:
        - {type: ExtensionRef, extensionRef: {group: headgate.io, kind: EdgePolicy, name: login}}
        - {type: ExtensionRef, extensionRef: {group: headgate.io, kind: EdgePolicy, name: cached}}
        - type: ResponseHeaderModifier
          responseHeaderModifier: {set: [{name: Cache-Control, value: max-age=3600}], remove: [Set-Cookie]}
      backendRefs: [{name: web, port: 80}]
---
apiVersion: gateway.networking.k8s.io/v1
kind: HTTPRoute
metadata: {name: teams, namespace: platform, annotations: {headgate.io/policies: login}}
spec:
  parentRefs: [{name: edge}]
  hostnames: ["*.teams.example.com"]
  rules: [{matches: [{path: {value: /app}}], backendRefs: [{name: web, port: 80}]}]
---
apiVersion: gateway.networking.k8s.io/v1
kind: HTTPRoute
metadata: {name: team-a, namespace: platform}
spec:
  parentRefs: [{name: edge}]
  hostnames: [a.teams.example.com]
  rules: [{matches: [{path: {value: /public}}], backendRefs: [{name: web, port: 80}]}]
---
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata: {name: wrong, namespace: platform, annotations: {headgate.io/policies: wrong}}
spec:
  ingressClassName: headgate
  rules: [{host: wrong.example.com, http: {paths: [{path: /, pathType: Prefix, backend: {service: {name: web, port: {number: 80}}}}]}}]
---
apiVersion: headgate.io/v1alpha1
kind: EdgePolicy
metadata: {name: cached, namespace: platform}
spec:
  cache: {ttl: 1h}
---
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata:
  name: x
  namespace: wiki
  annotations:
    headgate.io/policies: platform/login
    nginx.ingress.kubernetes.io/proxy-cookie-path: / /x/
    nginx.ingress.kubernetes.io/ssl-redirect: "false"
spec:
  ingressClassName: headgate
  tls: [{hosts: [wiki.example.com], secretName: wiki-tls}]
  rules: [{host: wiki.example.com, http: {paths: [{path: /x, pathType: Prefix, backend: {service: {name: wiki, port: {number: 80}}}}]}}]
