# An internal and a public ingress-nginx. No pod runs: the test starts a plain nginx in the place of each.
{apiVersion: v1, kind: Namespace, metadata: {name: shop}}
---
{apiVersion: v1, kind: Namespace, metadata: {name: external}}
---
{apiVersion: v1, kind: Namespace, metadata: {name: internal}}
---
apiVersion: apps/v1
kind: Deployment
metadata: {namespace: external, name: controller}
spec:
  selector: {matchLabels: {app: controller}}
  template:
    metadata: {labels: {app: controller}}
    spec:
      containers:
        - name: controller
          image: ingress-nginx/controller:v1.15.1
          args: [/nginx-ingress-controller, --controller-class=k8s.io/external, --configmap=external/controller, --ingress-class=external]
---
apiVersion: v1
kind: Service
metadata: {namespace: external, name: controller}
spec:
  type: LoadBalancer
  loadBalancerIP: 192.0.2.50
  externalTrafficPolicy: Local
  selector: {app: controller}
  ports: [{name: http, port: 80}, {name: https, port: 443}]
---
{apiVersion: v1, kind: ConfigMap, metadata: {namespace: external, name: controller}, data: {hide-headers: X-Powered-By}}
---
{apiVersion: networking.k8s.io/v1, kind: IngressClass, metadata: {name: external}, spec: {controller: k8s.io/external}}
---
apiVersion: apps/v1
kind: Deployment
metadata: {namespace: internal, name: controller}
spec:
  selector: {matchLabels: {app: controller}}
  template:
    metadata: {labels: {app: controller}}
    spec:
      containers:
        - name: controller
          image: ingress-nginx/controller:v1.15.1
          args: [/nginx-ingress-controller, --controller-class=k8s.io/internal, --configmap=internal/controller, --ingress-class=internal]
---
apiVersion: v1
kind: Service
metadata: {namespace: internal, name: controller}
spec:
  type: LoadBalancer
  loadBalancerIP: 192.0.2.51
  externalTrafficPolicy: Local
  selector: {app: controller}
  ports: [{name: http, port: 80}, {name: https, port: 443}]
---
{apiVersion: v1, kind: ConfigMap, metadata: {namespace: internal, name: controller}, data: {hide-headers: X-Powered-By, proxy-body-size: 1g}}
---
{apiVersion: networking.k8s.io/v1, kind: IngressClass, metadata: {name: internal}, spec: {controller: k8s.io/internal}}
