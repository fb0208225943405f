# Two installations with the same name each use the middleware of their own file.
#= EdgePolicy public/office: 192.0.2.0/24
#= EdgePolicy staff/office: 198.51.100.0/24
apiVersion: apps/v1
kind: Deployment
metadata: {name: traefik, namespace: public}
spec:
  template:
    spec:
      volumes: [{name: files, configMap: {name: files}}]
      containers:
        - image: traefik:v3.7
          args:
            - --entryPoints.web.address=:80
            - --providers.file.directory=/config
            - --providers.kubernetescrd.namespaces=public
---
apiVersion: v1
kind: ConfigMap
metadata: {name: files, namespace: public}
data:
  dynamic.yaml: "http: {middlewares: {office: {ipAllowList: {sourceRange: [192.0.2.0/24]}}}}"
---
apiVersion: traefik.io/v1alpha1
kind: IngressRoute
metadata: {name: web, namespace: public}
spec:
  routes:
    - match: Host(`public.test`)
      middlewares: [{name: office@file}]
      services: [{name: web, port: 80}]
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: traefik, namespace: staff}
spec:
  template:
    spec:
      volumes: [{name: files, configMap: {name: files}}]
      containers:
        - image: traefik:v3.7
          args:
            - --entryPoints.web.address=:80
            - --providers.file.directory=/config
            - --providers.kubernetescrd.namespaces=staff
---
apiVersion: v1
kind: ConfigMap
metadata: {name: files, namespace: staff}
data:
  dynamic.yaml: "http: {middlewares: {office: {ipAllowList: {sourceRange: [198.51.100.0/24]}}}}"
---
apiVersion: traefik.io/v1alpha1
kind: IngressRoute
metadata: {name: web, namespace: staff}
spec:
  routes:
    - match: Host(`staff.test`)
      middlewares: [{name: office@file}]
      services: [{name: web, port: 80}]
