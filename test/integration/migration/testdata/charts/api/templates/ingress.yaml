apiVersion: networking.k8s.io/v1
kind: Ingress
metadata:
  name: api
  namespace: shop
  labels:
    app.kubernetes.io/managed-by: Helm
  annotations:
    traefik.ingress.kubernetes.io/router.middlewares: shop-version@kubernetescrd
spec:
  ingressClassName: traefik
  tls:
    - hosts: [api.example.test]
      secretName: wildcard
  rules:
    - host: api.example.test
      http:
        paths:
          - path: /
            pathType: Prefix
            backend: {service: {name: api, port: {number: 80}}}
