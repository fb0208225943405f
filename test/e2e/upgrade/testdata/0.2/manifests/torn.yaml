apiVersion: networking.k8s.io/v1
kind: Ingress
metadata: {name: torn, annotations: {kubernetes.io/ingress.class: headgate}}
spec:
  rules:
  - host: torn.test
    http: {paths: [{path: /, pathType: Prefix, backend: {service: {name: plain, port: {number: 80
