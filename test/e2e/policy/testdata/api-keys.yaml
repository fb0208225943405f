apiVersion: v1
kind: Secret
metadata: {name: partners, namespace: $NAMESPACE}
stringData:
  acme: 3f9c1e7a52b84d06a1c7e93b5d2f8a40c6e1b7d9f3a5c824
---
apiVersion: v1
kind: Secret
metadata: {name: readers, namespace: $NAMESPACE}
stringData:
  globex: sha256:bf39d9049555cb348804facbe685b2111e79eb0749fa377d7304e0c72ce9a979
---
apiVersion: headgate.io/v1alpha1
kind: EdgePolicy
metadata: {name: api, namespace: $NAMESPACE}
spec:
  authenticate:
    - apiKey: {secret: partners, claims: {plan: partner}}
    - apiKey: {secret: readers, claims: {plan: free}}
  allow:
    - methods: [GET]
    - claims: {plan: [partner]}
  forward: {X-Consumer: sub, X-Plan: plan}
  except: [{path: /healthz}]
---
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata:
  name: api
  namespace: $NAMESPACE
  annotations: {headgate.io/policies: api}
spec:
  ingressClassName: headgate
  rules:
    - host: $HOST
      http:
        paths:
          - {path: /, pathType: Prefix, backend: {service: {name: web, port: {number: 80}}}}
