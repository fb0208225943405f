# No policy can rewrite a path, so the Ingress that names this Middleware must be copied.
apiVersion: traefik.io/v1alpha1
kind: Middleware
metadata:
  name: version
  namespace: shop
spec:
  addPrefix:
    prefix: {{ .Values.prefix }}
---
apiVersion: traefik.io/v1alpha1
kind: IngressRoute
metadata:
  name: hooks
  namespace: shop
  labels:
    app.kubernetes.io/managed-by: Helm
spec:
  entryPoints: [web]
  routes:
    - kind: Rule
      match: Host(`hooks.example.test`)
      services: [{name: api, port: 80}]
