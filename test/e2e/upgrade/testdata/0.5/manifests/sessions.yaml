apiVersion: networking.k8s.io/v1
kind: Ingress
metadata:
  name: sticky
  annotations:
    kubernetes.io/ingress.class: headgate
    nginx.ingress.kubernetes.io/affinity: cookie
    nginx.ingress.kubernetes.io/affinity-mode: persistent
spec:
  rules: [{host: sticky.example.com, http: {paths: [{path: /, pathType: Prefix, backend: {service: {name: plain, port: {number: 80}}}}]}}]
---
apiVersion: gateway.networking.k8s.io/v1
kind: HTTPRoute
metadata: {name: session}
spec:
  parentRefs: [{name: edge}]
  rules:
  - matches: [{path: {value: /session}}]
    backendRefs: [{name: plain, port: 80}]
    sessionPersistence: {sessionName: session, type: Cookie, absoluteTimeout: 1h}
