apiVersion: networking.k8s.io/v1
kind: Ingress
metadata:
  name: wiki
  namespace: shop
  labels:
    app.kubernetes.io/managed-by: Helm
  annotations:
    traefik.ingress.kubernetes.io/router.middlewares: shop-office@kubernetescrd
spec:
  ingressClassName: traefik
  tls:
    - hosts: [wiki.example.test]
      secretName: wildcard
  rules:
    - host: wiki.example.test
      http:
        paths:
          - path: /
            pathType: Prefix
            backend: {service: {name: wiki, port: {number: 80}}}
