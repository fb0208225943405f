# An installation of Traefik for the move in place. The real Traefik is started with the arguments of this Deployment.
apiVersion: v1
kind: Namespace
metadata: {name: shop}
---
apiVersion: networking.k8s.io/v1
kind: IngressClass
metadata: {name: traefik}
spec: {controller: traefik.io/ingress-controller}
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: traefik, namespace: shop}
spec:
  selector: {matchLabels: {app: traefik}}
  template:
    metadata: {labels: {app: traefik}}
    spec:
      containers:
        - name: traefik
          image: traefik:v3.7
          args:
            - --entryPoints.web.address=:80
            - --entryPoints.websecure.address=:443
            - --entryPoints.websecure.http.tls=true
            - --providers.kubernetesCRD
            - --providers.kubernetesIngress
---
apiVersion: v1
kind: Service
metadata: {name: traefik, namespace: shop}
spec:
  type: LoadBalancer
  selector: {app: traefik}
  ports: [{name: web, port: 80}, {name: websecure, port: 443}]
---
apiVersion: traefik.io/v1alpha1
kind: TLSStore
metadata: {name: default, namespace: shop}
spec: {defaultCertificate: {secretName: wildcard}}
