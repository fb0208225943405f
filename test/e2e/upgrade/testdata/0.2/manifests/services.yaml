apiVersion: v1
kind: ConfigMap
metadata: {name: settings}
data: {proxy-body-size: plenty}
---
apiVersion: v1
kind: Node
metadata: {name: node1}
spec: {podCIDR: 10.244.1.0/24}
status:
  addresses: [{type: InternalIP, address: 192.0.2.3}]
  conditions: [{type: Ready, status: "True"}]
---
apiVersion: v1
kind: Service
metadata: {name: kernel}
spec: {type: LoadBalancer, loadBalancerClass: headgate.io/load-balancer, ports: [{port: 5432}]}
---
apiVersion: discovery.k8s.io/v1
kind: EndpointSlice
metadata: {name: kernel-1, labels: {kubernetes.io/service-name: kernel}}
addressType: IPv4
ports: [{name: "", port: 5432}]
endpoints: [{addresses: [10.244.1.5], nodeName: node1}]
---
apiVersion: v1
kind: Service
metadata: {name: relayed, annotations: {headgate.io/retry-connect: "true"}}
spec: {type: LoadBalancer, loadBalancerClass: headgate.io/load-balancer, loadBalancerIP: 192.0.2.29, ports: [{port: 7000}]}
---
apiVersion: discovery.k8s.io/v1
kind: EndpointSlice
metadata: {name: relayed-1, labels: {kubernetes.io/service-name: relayed}}
addressType: IPv4
ports: [{name: "", port: 8080}]
endpoints: [{addresses: [127.0.0.1]}]
---
apiVersion: gateway.networking.k8s.io/v1
kind: GatewayClass
metadata: {name: headgate}
spec: {controllerName: headgate.io/ingress}
---
apiVersion: gateway.networking.k8s.io/v1
kind: Gateway
metadata: {name: edge}
spec:
  gatewayClassName: headgate
  addresses: [{value: 192.0.2.28}]
  listeners: [{name: http, protocol: HTTP, port: 81}]
---
apiVersion: gateway.networking.k8s.io/v1
kind: HTTPRoute
metadata: {name: route}
spec:
  parentRefs: [{name: edge}]
  rules: [{matches: [{path: {type: RegularExpression, value: "/route("}}], backendRefs: [{name: plain, port: 80}]}]
