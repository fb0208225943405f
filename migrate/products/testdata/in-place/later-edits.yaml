# The class gets the login of the entry point without exceptions, so it also covers a renamed Ingress.
#= ingressClasses: "use":"shop/staff"
#= followOldGateway: true
#= plan: Detach the copies
#! objects: except
#! findings: but not to
apiVersion: apps/v1
kind: Deployment
metadata: {name: traefik}
spec:
  template:
    spec:
      containers:
        - image: traefik:v3.7
          args:
            - --entryPoints.web.address=:80
            - --entryPoints.websecure.address=:443
            - --entryPoints.websecure.http.tls=true
            - --entryPoints.web.http.redirections.entryPoint.to=websecure
            - --entryPoints.websecure.http.middlewares=shop-staff@kubernetescrd
---
apiVersion: traefik.io/v1alpha1
kind: Middleware
metadata: {name: staff}
spec:
  basicAuth: {secret: users}
---
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata: {name: wiki}
spec:
  rules: [{host: wiki.test, http: {paths: [{path: /, pathType: Prefix, backend: {service: {name: web, port: {number: 80}}}}]}}]
...
# A class cannot ask a new Ingress for client certificates, so it is not adopted.
#! ingressClasses: traefik
#= findings: its default TLS options ask for client certificates
#= objects: Ingress/shop/www=
#= plan: Detach the copies
apiVersion: apps/v1
kind: Deployment
metadata: {name: traefik}
spec:
  template:
    spec:
      containers:
        - image: traefik:v3.7
          args:
            - --entryPoints.web.address=:80
            - --entryPoints.websecure.address=:443
            - --entryPoints.websecure.http.tls=true
---
apiVersion: traefik.io/v1alpha1
kind: TLSOption
metadata: {name: default}
spec:
  clientAuth: {secretNames: [ca], clientAuthType: RequireAndVerifyClientCert}
---
apiVersion: traefik.io/v1alpha1
kind: TLSOption
metadata: {name: open}
spec:
  minVersion: VersionTLS12
---
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata: {name: www, annotations: {traefik.ingress.kubernetes.io/router.tls.options: shop-open@kubernetescrd}}
spec:
  rules: [{host: www.test, http: {paths: [{path: /, pathType: Prefix, backend: {service: {name: web, port: {number: 80}}}}]}}]
...
# The class notices if the default TLSOption changes. An IngressRoute that needs no copy is not taken for a later one.
#= ingressClasses: TLSOption/shop/default
#= policies: IngressRoute/shop/unused
apiVersion: apps/v1
kind: Deployment
metadata: {name: traefik}
spec:
  template:
    spec:
      containers:
        - image: traefik:v3.7
          args:
            - --entryPoints.web.address=:80
            - --entryPoints.websecure.address=:443
            - --entryPoints.websecure.http.tls=true
---
apiVersion: traefik.io/v1alpha1
kind: TLSOption
metadata: {name: default}
spec:
  minVersion: VersionTLS12
---
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata: {name: www}
spec:
  rules: [{host: www.test, http: {paths: [{path: /, pathType: Prefix, backend: {service: {name: web, port: {number: 80}}}}]}}]
---
apiVersion: traefik.io/v1alpha1
kind: IngressRoute
metadata: {name: unused}
spec:
  entryPoints: [traefik]
  routes: [{match: 'PathPrefix(`/api`)', services: [{name: api@internal, kind: TraefikService}]}]
...
# A Gateway with an exception from its check is copied, and the copy gets the address for itself.
#@ shop/lan=192.0.2.21
#= gateways: {"addresses":["192.0.2.21"],"exclusive":true,"name":"shop/lan-headgate"}
#= objects: 192.0.2.21
#= objects: HTTPRoute/shop/demo=
#= objects: Gateway/shop/lan=
#! objects: address-pool
#! findings: the address is not used
apiVersion: gateway.networking.k8s.io/v1
kind: Gateway
metadata: {name: lan}
spec:
  gatewayClassName: eg
  listeners: [{name: http, port: 80, protocol: HTTP}]
---
apiVersion: gateway.networking.k8s.io/v1
kind: HTTPRoute
metadata: {name: demo}
spec:
  parentRefs: [{name: lan}]
  hostnames: [demo.test]
  rules: [{backendRefs: [{name: web, port: 80}]}]
---
apiVersion: gateway.networking.k8s.io/v1
kind: HTTPRoute
metadata: {name: wiki}
spec:
  parentRefs: [{name: lan}]
  hostnames: [wiki.test]
  rules: [{backendRefs: [{name: web, port: 80}]}]
---
apiVersion: gateway.envoyproxy.io/v1alpha1
kind: SecurityPolicy
metadata: {name: office}
spec:
  targetRefs: [{group: gateway.networking.k8s.io, kind: Gateway, name: lan}]
  authorization: {defaultAction: Deny, rules: [{action: Allow, principal: {clientCIDRs: [10.0.0.0/8]}}]}
---
apiVersion: gateway.envoyproxy.io/v1alpha1
kind: SecurityPolicy
metadata: {name: demo}
spec:
  targetRefs: [{group: gateway.networking.k8s.io, kind: HTTPRoute, name: demo}]
  authorization: {defaultAction: Allow}
