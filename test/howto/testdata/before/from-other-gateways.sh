#!/bin/bash
# The objects of Traefik and one route. test/migration tests the converters of all products.
# shellcheck disable=SC2016 # the variable belongs to nginx
old_gateway 192.0.2.50 'if ($https) { return 404; }' # the route has no TLS
outside_service shop web 80 8081
foreign_crd traefik.io v1alpha1 IngressRoute Namespaced
kubectl create --validate=false -f - <<'EOF'
apiVersion: apps/v1
kind: Deployment
metadata: {name: traefik}
spec:
  selector: {matchLabels: {app.kubernetes.io/name: traefik}}
  template:
    metadata: {labels: {app.kubernetes.io/name: traefik}}
    spec:
      containers:
        - name: traefik
          image: traefik:v3.3
          args: ["--entryPoints.web.address=:8000", --providers.kubernetescrd]
          ports: [{name: web, containerPort: 8000}]
---
apiVersion: v1
kind: Service
metadata: {name: traefik}
spec:
  type: LoadBalancer
  selector: {app.kubernetes.io/name: traefik}
  ports: [{name: web, port: 80, targetPort: web}]
---
apiVersion: traefik.io/v1alpha1
kind: IngressRoute
metadata: {name: web, namespace: shop}
spec:
  entryPoints: [web]
  routes: [{kind: Rule, match: "Host(`shop.example.com`)", services: [{name: web, port: 80}]}]
EOF
