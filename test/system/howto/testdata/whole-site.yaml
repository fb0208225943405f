apiVersion: v1
kind: Namespace
metadata: {name: platform}
---
apiVersion: headgate.io/v1alpha1
kind: EdgePolicy
metadata: {name: office, namespace: platform}
spec: {clients: {allow: [198.51.100.0/24]}}
---
apiVersion: headgate.io/v1alpha1
kind: EdgePolicy
metadata: {name: own, namespace: platform}
spec: {compress: false}
---
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata: {name: web, namespace: shop}
spec:
  ingressClassName: headgate
  rules:
    - host: shop.example.com
      http: {paths: [{path: /, pathType: Prefix, backend: {service: {name: web, port: {number: 80}}}}]}
---
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata: {name: passthrough, namespace: team-a, annotations: {nginx.ingress.kubernetes.io/ssl-passthrough: "true"}}
spec:
  ingressClassName: headgate
  rules:
    - host: passthrough.example.com
      http: {paths: [{path: /, pathType: Prefix, backend: {service: {name: tls, port: {number: 443}}}}]}
---
apiVersion: gateway.networking.k8s.io/v1
kind: Gateway
metadata: {name: edge, namespace: platform}
spec:
  gatewayClassName: headgate
  addresses: [{value: 192.0.2.22}]
  listeners:
    - {name: http, protocol: HTTP, port: 80, allowedRoutes: {namespaces: {from: All}}}
    - {name: tls, protocol: TLS, port: 443, tls: {mode: Passthrough}, allowedRoutes: {namespaces: {from: All}}}
    - {name: tcp, protocol: TCP, port: 5432, allowedRoutes: {namespaces: {from: All}}}
    - {name: udp, protocol: UDP, port: 53, allowedRoutes: {namespaces: {from: All}}}
---
apiVersion: gateway.networking.k8s.io/v1
kind: HTTPRoute
metadata: {name: app, namespace: team-a}
spec:
  parentRefs: [{name: edge, namespace: platform, sectionName: http}]
  hostnames: [route.example.org]
  rules: [{backendRefs: [{name: web, port: 80}]}]
---
apiVersion: gateway.networking.k8s.io/v1
kind: GRPCRoute
metadata: {name: app, namespace: team-a}
spec:
  parentRefs: [{name: edge, namespace: platform, sectionName: http}]
  hostnames: [grpc.example.org]
  rules: [{backendRefs: [{name: grpc, port: 50051}]}]
---
apiVersion: gateway.networking.k8s.io/v1
kind: TLSRoute
metadata: {name: app, namespace: team-a}
spec:
  parentRefs: [{name: edge, namespace: platform, sectionName: tls}]
  hostnames: [tls.example.org]
  rules: [{backendRefs: [{name: tls, port: 443}]}]
---
apiVersion: gateway.networking.k8s.io/v1
kind: TCPRoute
metadata: {name: app, namespace: team-a}
spec:
  parentRefs: [{name: edge, namespace: platform, sectionName: tcp}]
  rules: [{backendRefs: [{name: web, port: 80}]}]
---
apiVersion: gateway.networking.k8s.io/v1
kind: UDPRoute
metadata: {name: app, namespace: team-a}
spec:
  parentRefs: [{name: edge, namespace: platform, sectionName: udp}]
  rules: [{backendRefs: [{name: dns, port: 53}]}]
---
apiVersion: v1
kind: Service
metadata: {name: dns, namespace: team-a}
spec: {ports: [{port: 53, protocol: UDP}]}
---
apiVersion: discovery.k8s.io/v1
kind: EndpointSlice
metadata: {name: dns, namespace: team-a, labels: {kubernetes.io/service-name: dns}}
addressType: IPv4
ports: [{port: 5353, protocol: UDP}]
endpoints: [{addresses: [192.0.2.200]}]
---
apiVersion: v1
kind: Service
metadata: {name: balanced, namespace: team-a}
spec: {type: LoadBalancer, loadBalancerClass: headgate.io/load-balancer, loadBalancerIP: 192.0.2.23, ports: [{port: 8000}]}
---
apiVersion: discovery.k8s.io/v1
kind: EndpointSlice
metadata: {name: balanced, namespace: team-a, labels: {kubernetes.io/service-name: balanced}}
addressType: IPv4
ports: [{port: 8080, protocol: TCP}]
endpoints: [{addresses: [192.0.2.200]}]
