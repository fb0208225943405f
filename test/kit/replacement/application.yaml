# The application that runs in both clusters. The lab provides the pods.
# The ClusterIP Services need companions in green. The LoadBalancer Service has a NodePort of its own.
apiVersion: v1
kind: Service
metadata: {name: shop}
spec: {selector: {app: web}, ports: [{port: 80, targetPort: 8080}]}
---
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata:
  name: shop
  annotations: {headgate.io/acme: "true"}
spec:
  ingressClassName: headgate
  rules:
    - host: shop.example.com
      http: {paths: [{path: /, pathType: Prefix, backend: {service: {name: shop, port: {number: 80}}}}]}
---
apiVersion: v1
kind: Service
metadata: {name: cart}
spec: {selector: {app: web}, ports: [{port: 80, targetPort: 8080}]}
---
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata:
  name: cart
  annotations: {nginx.ingress.kubernetes.io/affinity: cookie}
spec:
  ingressClassName: headgate
  rules:
    - host: cart.example.com
      http: {paths: [{path: /, pathType: Prefix, backend: {service: {name: cart, port: {number: 80}}}}]}
---
apiVersion: gateway.networking.k8s.io/v1
kind: Gateway
metadata: {name: edge}
spec: {gatewayClassName: headgate, listeners: [{name: http, port: 80, protocol: HTTP}]}
---
apiVersion: gateway.networking.k8s.io/v1
kind: HTTPRoute
metadata: {name: api}
spec:
  parentRefs: [{name: edge}]
  hostnames: [api.example.com]
  rules: [{backendRefs: [{name: shop, port: 80}]}]
---
apiVersion: v1
kind: Service
metadata: {name: database}
spec:
  type: LoadBalancer
  selector: {app: web}
  ports:
    - {name: tcp, port: 5432, targetPort: 8080}
    - {name: udp, port: 5432, targetPort: 9053, protocol: UDP}
