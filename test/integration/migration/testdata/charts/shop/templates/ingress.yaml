apiVersion: networking.k8s.io/v1
kind: Ingress
metadata:
  name: shop
  namespace: shop
  labels:
    app.kubernetes.io/managed-by: Helm
  annotations:
    # Many charts have annotations for ingress-nginx. Traefik ignores them, so headgate must not start to apply them.
    nginx.ingress.kubernetes.io/rewrite-target: /elsewhere
spec:
  ingressClassName: traefik
  tls:
    - hosts: [shop.example.test]
      secretName: wildcard
  rules:
    - host: shop.example.test
      http:
        paths:
          - path: /
            pathType: Prefix
            backend: {service: {name: shop, port: {number: 80}}}
{{- if .Values.secondHost }}
    - host: {{ .Values.secondHost }}
      http:
        paths:
          - path: /
            pathType: Prefix
            backend: {service: {name: shop, port: {number: 80}}}
{{- end }}
