#!/bin/bash
# The objects of Traefik with an Ingress and an IngressRoute. test/integration/migration tests the converters of all products.
# shellcheck disable=SC2016 # the variable belongs to nginx
old_gateway 192.0.2.50 'set $request_for $scheme://$host; if ($request_for = https://shop.example.com) { return 404; }' # it has no TLS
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
          args: ["--entryPoints.web.address=:8000", "--entryPoints.websecure.address=:8443", --entryPoints.websecure.http.tls=true]
          ports: [{name: web, containerPort: 8000}, {name: websecure, containerPort: 8443}]
---
apiVersion: v1
kind: Service
metadata: {name: traefik}
spec:
  type: LoadBalancer
  selector: {app.kubernetes.io/name: traefik}
  ports: [{name: web, port: 80, targetPort: web}, {name: websecure, port: 443, targetPort: websecure}]
---
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata: {name: blog, namespace: shop}
spec:
  ingressClassName: traefik
  rules: [{host: blog.example.com, http: {paths: [{path: /, pathType: Prefix, backend: {service: {name: web, port: {number: 80}}}}]}}]
---
apiVersion: traefik.io/v1alpha1
kind: IngressRoute
metadata: {name: web, namespace: shop}
spec:
  entryPoints: [web]
  routes: [{kind: Rule, match: "Host(`shop.example.com`)", services: [{name: web, port: 80}]}]
EOF
