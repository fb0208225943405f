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
---
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata: {name: bound, annotations: {kubernetes.io/ingress.class: headgate}}
spec:
  rules: [{host: bound.example.com, http: {paths: [{path: /, pathType: Prefix, backend: {service: {name: bound, port: {number: 80}}}}]}}]
---
apiVersion: v1
kind: Service
metadata: {name: bound}
spec: {sessionAffinity: ClientIP, ports: [{port: 80}]}
---
apiVersion: discovery.k8s.io/v1
kind: EndpointSlice
metadata: {name: bound-1, labels: {kubernetes.io/service-name: bound}}
addressType: IPv4
ports: [{name: "", port: 8080}]
endpoints: [{addresses: [127.0.0.1]}]
