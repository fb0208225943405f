# Ingresses stay, also those of Helm. A chain of policies is mapped once, wherever it is named.
#= ingressClasses: [{"name":"traefik","shadow":true,"watchIngressWithoutClass":true}]
#= policies: "object":"Middleware/shop/staff"}],"use":"shop/office"}
#! policies: targets
#! policies: unchecked
#= sslRedirect: false
#= maxBodySize: 0
#= Ingress wiki: is alike
#= Ingress web: is alike
#= objects: kind: EdgePolicy
#! objects: kind: Gateway
#! objects: kind: HTTPRoute
#! plan: default-certificate
#! plan: ownerReferences
#! plan: cert-manager
#= plan: --class traefik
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
{apiVersion: traefik.io/v1alpha1, kind: Middleware, metadata: {name: office}, spec: {ipAllowList: {sourceRange: [10.0.0.0/8]}}}
---
{apiVersion: traefik.io/v1alpha1, kind: Middleware, metadata: {name: staff}, spec: {chain: {middlewares: [{name: office}]}}}
---
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata:
  name: wiki
  annotations:
    traefik.ingress.kubernetes.io/router.middlewares: shop-staff@kubernetescrd
    cert-manager.io/cluster-issuer: public
  labels: {app.kubernetes.io/managed-by: Helm}
spec:
  ingressClassName: traefik
  tls: [{hosts: [wiki.test], secretName: wiki}]
  rules: [{host: wiki.test, http: {paths: [{path: /, pathType: Prefix, backend: {service: {name: web, port: {number: 80}}}}]}}]
---
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata:
  name: web
spec:
  rules: [{host: web.test, http: {paths: [{path: /, pathType: Prefix, backend: {service: {name: web, port: {number: 80}}}}]}}]
...
# Traefik guards /admin.php, which headgate would give to the open Ingress. So the host is copied.
#= ingressClasses: "except":["shop/admin","shop/web"]
#= Ingress admin: would not apply the same policies to web.test/admin~
#= Ingress web: this object is copied
#! Ingress other: this object is copied
#! objects: other.test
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
{apiVersion: traefik.io/v1alpha1, kind: Middleware, metadata: {name: office}, spec: {ipAllowList: {sourceRange: [10.0.0.0/8]}}}
---
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata:
  name: admin
  annotations:
    traefik.ingress.kubernetes.io/router.middlewares: shop-office@kubernetescrd
spec:
  ingressClassName: traefik
  rules: [{host: web.test, http: {paths: [{path: /admin, pathType: Prefix, backend: {service: {name: web, port: {number: 80}}}}]}}]
---
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata:
  name: web
spec:
  ingressClassName: traefik
  rules: [{host: web.test, http: {paths: [{path: /, pathType: Prefix, backend: {service: {name: web, port: {number: 80}}}}]}}]
---
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata:
  name: other
spec:
  ingressClassName: traefik
  rules: [{host: other.test, http: {paths: [{path: /, pathType: Prefix, backend: {service: {name: web, port: {number: 80}}}}]}}]
...
# A priority hides an open Ingress behind a guarded one, so headgate must not serve it.
#= ingressClasses: "except":["shop/docs"]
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
{apiVersion: traefik.io/v1alpha1, kind: Middleware, metadata: {name: office}, spec: {ipAllowList: {sourceRange: [10.0.0.0/8]}}}
---
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata:
  name: docs
spec:
  ingressClassName: traefik
  rules: [{host: web.test, http: {paths: [{path: /docs/, pathType: Prefix, backend: {service: {name: web, port: {number: 80}}}}]}}]
---
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata:
  name: web
  annotations:
    traefik.ingress.kubernetes.io/router.middlewares: shop-office@kubernetescrd
    traefik.ingress.kubernetes.io/router.priority: "900"
spec:
  ingressClassName: traefik
  rules: [{host: web.test, http: {paths: [{path: /, pathType: Prefix, backend: {service: {name: web, port: {number: 80}}}}]}}]
...
# Ingresses on another port, or on none, must not appear on the ports 80 and 443.
#= ingressClasses: "except":["shop/hidden","shop/inner"]
#= Ingress inner: it is served on port 8081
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
            - --entryPoints.inner.address=:8081
            - --entryPoints.web.asDefault=true
            - --entryPoints.websecure.asDefault=true
---
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata:
  name: inner
  annotations:
    traefik.ingress.kubernetes.io/router.entrypoints: inner
spec:
  ingressClassName: traefik
  rules: [{host: inner.test, http: {paths: [{path: /, pathType: Prefix, backend: {service: {name: web, port: {number: 80}}}}]}}]
---
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata:
  name: hidden
  annotations:
    traefik.ingress.kubernetes.io/router.entrypoints: traefik
spec:
  ingressClassName: traefik
  rules: [{host: hidden.test, http: {paths: [{path: /, pathType: Prefix, backend: {service: {name: web, port: {number: 80}}}}]}}]
---
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata:
  name: web
spec:
  ingressClassName: traefik
  rules: [{host: web.test, http: {paths: [{path: /, pathType: Prefix, backend: {service: {name: web, port: {number: 80}}}}]}}]
...
# The redirect and the check of an entry point become settings of the class.
#= ingressDefaults: "forceSSLRedirect":true
#= ingressClasses: "object":"Middleware/shop/office"}],"use":"shop/office"}]
#! objects: kind: Gateway
#= Ingress web: is alike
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
            - --entryPoints.websecure.http.middlewares=shop-office@kubernetescrd
---
{apiVersion: traefik.io/v1alpha1, kind: Middleware, metadata: {name: office}, spec: {ipAllowList: {sourceRange: [10.0.0.0/8]}}}
---
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata:
  name: web
spec:
  ingressClassName: traefik
  tls: [{hosts: [web.test], secretName: web}]
  rules: [{host: web.test, http: {paths: [{path: /, pathType: Prefix, backend: {service: {name: web, port: {number: 80}}}}]}}]
...
# An Ingress that is served only over HTTPS must not be served over HTTP.
#= sslRedirect: true
#! ingressClasses: except
#= Ingress secure: redirected to HTTPS, instead of getting 404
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
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata:
  name: secure
  annotations:
    traefik.ingress.kubernetes.io/router.entrypoints: websecure
spec:
  ingressClassName: traefik
  tls: [{hosts: [secure.test], secretName: secure}]
  rules: [{host: secure.test, http: {paths: [{path: /, pathType: Prefix, backend: {service: {name: web, port: {number: 80}}}}]}}]
---
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata:
  name: web
spec:
  ingressClassName: traefik
  rules: [{host: web.test, http: {paths: [{path: /, pathType: Prefix, backend: {service: {name: web, port: {number: 80}}}}]}}]
...
# What cannot be converted stays in place, and fails closed.
#= policies: [{"targets":["Ingress/shop/web"],"use":"shop/not-converted"}]
#= Ingress web: is closed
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
{apiVersion: traefik.io/v1alpha1, kind: Middleware, metadata: {name: sso}, spec: {plugin: {sso: {}}}}
---
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata:
  name: web
  annotations:
    traefik.ingress.kubernetes.io/router.middlewares: shop-sso@kubernetescrd
spec:
  ingressClassName: traefik
  rules: [{host: web.test, http: {paths: [{path: /, pathType: Prefix, backend: {service: {name: web, port: {number: 80}}}}]}}]
...
# Access control for another controller fails closed, and the report says so.
#= Ingress web: is closed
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
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata:
  name: web
  annotations:
    nginx.ingress.kubernetes.io/whitelist-source-range: 10.0.0.0/8
spec:
  ingressClassName: traefik
  rules: [{host: web.test, http: {paths: [{path: /, pathType: Prefix, backend: {service: {name: web, port: {number: 80}}}}]}}]
...
# An IngressRoute is copied, and takes the Ingresses of its host with it.
#= ingressClasses: "except":["shop/web"]
#= Ingress web: IngressRoute shop/api is copied and has the same host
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
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata:
  name: web
spec:
  ingressClassName: traefik
  rules: [{host: web.test, http: {paths: [{path: /, pathType: Prefix, backend: {service: {name: web, port: {number: 80}}}}]}}]
---
apiVersion: traefik.io/v1alpha1
kind: IngressRoute
metadata: {name: api}
spec: {entryPoints: [web], routes: [{match: 'Host(`web.test`) && Header(`Api`, `v2`)', services: [{name: api, port: 80}]}]}
...
# Of two installations, only one with an address of its own is adopted. The copies of the other stay off the shared addresses.
#@ internal=192.0.2.21
#= ingressClasses: [{"addresses":["192.0.2.21"],"name":"internal","shadow":true}]
#= findings: give --class-address public=ADDRESS
#= objects: address-pool
#= objects: web.test
#! objects: wiki.test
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
            - --providers.kubernetesIngress.ingressClass=public
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: traefik-internal}
spec:
  template:
    spec:
      containers:
        - image: traefik:v3.7
          args:
            - --entryPoints.web.address=:80
            - --entryPoints.websecure.address=:443
            - --entryPoints.websecure.http.tls=true
            - --providers.kubernetesIngress.ingressClass=internal
---
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata:
  name: web
  annotations:
    traefik.ingress.kubernetes.io/router.entrypoints: web
spec:
  ingressClassName: public
  rules: [{host: web.test, http: {paths: [{path: /, pathType: Prefix, backend: {service: {name: web, port: {number: 80}}}}]}}]
---
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata:
  name: wiki
  annotations:
    traefik.ingress.kubernetes.io/router.entrypoints: web
spec:
  ingressClassName: internal
  rules: [{host: wiki.test, http: {paths: [{path: /, pathType: Prefix, backend: {service: {name: web, port: {number: 80}}}}]}}]
...
# headgate cannot limit a class to some labels.
#! ingressClasses: traefik
#= findings: watches only some namespaces or labels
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
            - --providers.kubernetesIngress.labelSelector=scope=public
---
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata:
  name: web
  labels: {scope: public}
spec:
  ingressClassName: traefik
  rules: [{host: web.test, http: {paths: [{path: /, pathType: Prefix, backend: {service: {name: web, port: {number: 80}}}}]}}]
...
# A public entry point with an unusual name is confirmed, because headgate would otherwise close its Ingresses.
#= policies: "annotation":"traefik.ingress.kubernetes.io/router.entrypoints"
#= Ingress web: is alike
apiVersion: apps/v1
kind: Deployment
metadata: {name: traefik}
spec: {template: {spec: {containers: [{image: "traefik:v3.7", args: ["--entryPoints.outside.address=:80"]}]}}}
---
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata: {name: web, annotations: {traefik.ingress.kubernetes.io/router.entrypoints: outside}}
spec:
  ingressClassName: traefik
  rules: [{host: web.test, http: {paths: [{path: /, pathType: Prefix, backend: {service: {name: web, port: {number: 80}}}}]}}]
...
# A guarded Ingress without a host has priority over the open Ingress of a host.
#= ingressClasses: "except":["shop/docs","shop/web"]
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
{apiVersion: traefik.io/v1alpha1, kind: Middleware, metadata: {name: office}, spec: {ipAllowList: {sourceRange: [10.0.0.0/8]}}}
---
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata:
  name: docs
spec:
  ingressClassName: traefik
  rules: [{host: web.test, http: {paths: [{path: /, pathType: Prefix, backend: {service: {name: web, port: {number: 80}}}}]}}]
---
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata:
  name: web
  annotations:
    traefik.ingress.kubernetes.io/router.middlewares: shop-office@kubernetescrd
    traefik.ingress.kubernetes.io/router.priority: "900"
spec:
  ingressClassName: traefik
  rules: [{http: {paths: [{path: /admin, pathType: Prefix, backend: {service: {name: web, port: {number: 80}}}}]}}]
...
# An Ingress that names no entry point is private. headgate would publish the next one, so it does not adopt the class.
#! ingressClasses: traefik
#= findings: an Ingress that names no entry point gets only lan
#= objects: web.test
apiVersion: apps/v1
kind: Deployment
metadata: {name: traefik}
spec:
  template:
    spec:
      containers:
        - image: traefik:v3.7
          args: ["--entryPoints.web.address=:80", "--entryPoints.lan.address=:9000", --entryPoints.lan.asDefault=true]
---
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata: {name: web, annotations: {traefik.ingress.kubernetes.io/router.entrypoints: web}}
spec:
  ingressClassName: traefik
  rules: [{host: web.test, http: {paths: [{path: /, pathType: Prefix, backend: {service: {name: web, port: {number: 80}}}}]}}]
...
# headgate takes an entry point named web for a public one. Here, clients reach only the other one.
#= ingressClasses: "name":"traefik"
#= findings: a new Ingress that names only the entry point web
apiVersion: apps/v1
kind: Deployment
metadata: {name: traefik}
spec:
  template:
    metadata: {labels: {app: traefik}}
    spec: {containers: [{image: "traefik:v3.7", args: ["--entryPoints.outside.address=:8000", "--entryPoints.web.address=:9000"]}]}
---
apiVersion: v1
kind: Service
metadata: {name: traefik}
spec: {type: LoadBalancer, selector: {app: traefik}, ports: [{port: 80, targetPort: 8000}]}
---
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata: {name: web}
spec:
  ingressClassName: traefik
  rules: [{host: web.test, http: {paths: [{path: /, pathType: Prefix, backend: {service: {name: web, port: {number: 80}}}}]}}]
...
# Traefik also applies this router to the host of a later Ingress. headgate would not.
#= findings: IngressRoute shop/admin protects its paths on every host
apiVersion: traefik.io/v1alpha1
kind: Middleware
metadata: {name: office}
spec: {ipAllowList: {sourceRange: [192.0.2.0/24]}}
---
apiVersion: traefik.io/v1alpha1
kind: IngressRoute
metadata: {name: admin}
spec:
  routes: [{kind: Rule, match: PathPrefix(`/admin`), priority: 1000, middlewares: [{name: office}], services: [{name: web, port: 80}]}]
---
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata: {name: web}
spec:
  ingressClassName: traefik
  rules: [{host: web.test, http: {paths: [{path: /, pathType: Prefix, backend: {service: {name: web, port: {number: 80}}}}]}}]
