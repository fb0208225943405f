apiVersion: headgate.io/v1alpha1
kind: EdgePolicy
metadata: {name: site}
spec:
  cache:
    ttl: 5m
    stale: 1m
    staleIfError: 24h
    keyHeaders: [Accept-Language]
    ignoreCookies: [_ga*, theme]
    version: 1
---
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata:
  name: shop
  annotations:
    headgate.io/policies: site
spec:
  ingressClassName: edge
  rules:
    - host: shop.test
      http:
        paths:
          - {path: /, pathType: Prefix, backend: {service: {name: web, port: {number: 80}}}}
