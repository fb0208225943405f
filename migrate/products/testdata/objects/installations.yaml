# Two Traefiks are split by labels. Each gets a Gateway, and a route that neither watches is not served.
#= HTTPRoute shop/public: "name":"traefik","namespace":"edge"
#= HTTPRoute shop/private: "name":"traefik-traefik-internal","namespace":"edge"
#= IngressRoute shop/other: is notServed
apiVersion: apps/v1
kind: Deployment
metadata: {name: traefik}
spec:
  template:
    spec:
      containers:
        - image: traefik:v3.7
          args: [--entryPoints.web.address=:80, --providers.kubernetesCRD.labelSelector=scope=public]
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: traefik-internal}
spec:
  template:
    spec:
      containers:
        - image: traefik:v3.7
          args: [--entryPoints.web.address=:80, --providers.kubernetesCRD.labelSelector=scope=internal]
---
{apiVersion: traefik.io/v1alpha1, kind: IngressRoute, metadata: {name: public, labels: {scope: public}},
  spec: {routes: [{match: 'Host(`public.test`)', services: [{name: web, port: 80}]}]}}
---
{apiVersion: traefik.io/v1alpha1, kind: IngressRoute, metadata: {name: private, labels: {scope: internal}},
  spec: {routes: [{match: 'Host(`private.test`)', services: [{name: web, port: 80}]}]}}
---
{apiVersion: traefik.io/v1alpha1, kind: IngressRoute, metadata: {name: other},
  spec: {routes: [{match: 'Host(`other.test`)', services: [{name: web, port: 80}]}]}}
...
# Traefik watches other namespaces, also for an object that names its class.
#= Ingress shop/private: is notServed
apiVersion: apps/v1
kind: Deployment
metadata: {name: traefik}
spec:
  template:
    spec:
      containers:
        - image: traefik:v3.7
          args: [--entryPoints.web.address=:80, --providers.kubernetesIngress.namespaces=blog]
---
{apiVersion: networking.k8s.io/v1, kind: Ingress, metadata: {name: private},
  spec: {ingressClassName: traefik, rules: [{host: private.test, http: {paths: [{path: /, pathType: Prefix,
  backend: {service: {name: web, port: {number: 80}}}}]}}]}}
...
# Two controllers of Kong share a class, and are split by namespaces.
#= HTTPRoute shop/wiki: "name":"kong-shop-second","namespace":"edge"
#= Ingress other/private: is notServed
apiVersion: apps/v1
kind: Deployment
metadata: {name: first}
spec:
  template:
    spec:
      containers:
        - image: kong/kubernetes-ingress-controller:3.5
          env: [{name: CONTROLLER_WATCH_NAMESPACE, value: blog}]
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: second}
spec:
  template:
    spec:
      containers:
        - image: kong/kubernetes-ingress-controller:3.5
          env: [{name: CONTROLLER_WATCH_NAMESPACE, value: 'shop,wiki'}]
---
{apiVersion: networking.k8s.io/v1, kind: Ingress, metadata: {name: wiki},
  spec: {ingressClassName: kong, rules: [{host: wiki.test, http: {paths: [{path: /, pathType: Prefix,
  backend: {service: {name: web, port: {number: 80}}}}]}}]}}
---
{apiVersion: networking.k8s.io/v1, kind: Ingress, metadata: {name: private, namespace: other},
  spec: {ingressClassName: kong, rules: [{host: private.test, http: {paths: [{path: /, pathType: Prefix,
  backend: {service: {name: web, port: {number: 80}}}}]}}]}}
...
# An unknown option needs a person, and one for logs does not.
#= findings: {different Deployment shop/traefik, spec.template.spec these settings of Traefik
#= findings: check what each one does: hub.token []
apiVersion: apps/v1
kind: Deployment
metadata: {name: traefik}
spec:
  template:
    spec:
      containers:
        - image: traefik:v3.7
          args: [--entryPoints.web.address=:80, --log.level=INFO, --hub.token=x]
...
#= findings: check what each one does: something-new []
apiVersion: apps/v1
kind: Deployment
metadata: {name: kong}
spec:
  template:
    spec:
      containers:
        - image: kong/kubernetes-ingress-controller:3.5
          env: [{name: CONTROLLER_SOMETHING_NEW, value: x}, {name: CONTROLLER_LOG_LEVEL, value: info}]
...
#= findings: check what each one does: something-new []
apiVersion: apps/v1
kind: Deployment
metadata: {name: contour}
spec:
  template:
    spec:
      containers:
        - image: example.test/contour:v1.33.0
          args: [serve, --incluster, --something-new=x]
...
#= findings: check what each one does: something-new []
apiVersion: apps/v1
kind: Deployment
metadata: {name: controller}
spec:
  template:
    spec:
      containers:
        - image: nginx/nginx-ingress:5.0.0
          args: [-enable-prometheus-metrics, -something-new=x]
...
# An unknown field of an EnvoyProxy closes the Gateway, also for later routes.
#= HTTPRoute shop/wiki: is closed
#= Gateway shop/main-headgate: "headgate.io/policies":"not-converted"
{apiVersion: gateway.networking.k8s.io/v1, kind: Gateway, metadata: {name: main}, spec: {gatewayClassName: eg, listeners: [{name: http, port: 80, protocol: HTTP}],
  infrastructure: {parametersRef: {group: gateway.envoyproxy.io, kind: EnvoyProxy, name: main}}}}
---
{apiVersion: gateway.envoyproxy.io/v1alpha1, kind: EnvoyProxy, metadata: {name: main}, spec: {concurrency: 2, somethingNew: true}}
---
{apiVersion: gateway.networking.k8s.io/v1, kind: HTTPRoute, metadata: {name: wiki}, spec: {parentRefs: [{name: main}], hostnames: [wiki.test], rules: [{backendRefs: [{name: web, port: 80}]}]}}
...
# The GatewayConfiguration of Kong Operator may give the Gateway a Service of type ClusterIP.
#= HTTPRoute shop/wiki: is closed
#= Gateway shop/main-headgate: "headgate.io/policies":"not-converted"
{apiVersion: gateway.networking.k8s.io/v1, kind: GatewayClass, metadata: {name: eg}, spec: {controllerName: konghq.com/gateway-operator,
  parametersRef: {group: gateway-operator.konghq.com, kind: GatewayConfiguration, name: private, namespace: shop}}}
---
{apiVersion: gateway.networking.k8s.io/v1, kind: Gateway, metadata: {name: main}, spec: {gatewayClassName: eg, listeners: [{name: http, port: 80, protocol: HTTP}]}}
---
{apiVersion: gateway.networking.k8s.io/v1, kind: HTTPRoute, metadata: {name: wiki}, spec: {parentRefs: [{name: main}], hostnames: [wiki.test], rules: [{backendRefs: [{name: web, port: 80}]}]}}
...
# A chart creates the Service, and names a plugin on it.
#= Ingress shop/wiki: is closed
{apiVersion: helm.toolkit.fluxcd.io/v2, kind: HelmRelease, metadata: {name: wiki},
  spec: {chart: {spec: {chart: wiki}}, values: {service: {annotations: {konghq.com/plugins: key}}}}}
---
{apiVersion: networking.k8s.io/v1, kind: Ingress, metadata: {name: wiki},
  spec: {ingressClassName: kong, rules: [{host: wiki.test, http: {paths: [{path: /, pathType: Prefix,
  backend: {service: {name: web, port: {number: 80}}}}]}}]}}
...
# The Service is missing, and there is a plugin that it could name.
#= Ingress shop/wiki: {different spec.rules[0].http.paths[0] the input lacks Service web
{apiVersion: configuration.konghq.com/v1, kind: KongPlugin, metadata: {name: key}, plugin: key-auth}
---
{apiVersion: networking.k8s.io/v1, kind: Ingress, metadata: {name: wiki},
  spec: {ingressClassName: kong, rules: [{host: wiki.test, http: {paths: [{path: /, pathType: Prefix,
  backend: {service: {name: web, port: {number: 80}}}}]}}]}}
...
# A plugin on an entry point closes the Gateway, also for later routes.
#= Gateway edge/traefik: "headgate.io/policies":"not-converted"
apiVersion: apps/v1
kind: Deployment
metadata: {name: traefik}
spec:
  template:
    spec:
      containers:
        - image: traefik:v3.7
          args: [--entryPoints.web.address=:80, --entryPoints.web.http.middlewares=shop-bouncer@kubernetescrd]
---
{apiVersion: traefik.io/v1alpha1, kind: Middleware, metadata: {name: bouncer}, spec: {plugin: {bouncer: {}}}}
---
{apiVersion: traefik.io/v1alpha1, kind: IngressRoute, metadata: {name: wiki},
  spec: {routes: [{match: 'Host(`wiki.test`)', services: [{name: web, port: 80}]}]}}
...
# A login on port 443 must not ask for the password on port 80, which only redirects. The known host keeps its own policy.
#= EdgePolicy shop/staff-gateway: "except":[{"host":"wiki.test"}]
#= Gateway edge/traefik: "headgate.io/policies":"shop/staff-gateway"
#= HTTPRoute shop/wiki: "headgate.io/policies":"staff"
apiVersion: apps/v1
kind: Deployment
metadata: {name: traefik}
spec:
  template:
    spec:
      containers:
        - image: traefik:v3.7
          args: [--entryPoints.web.address=:80, --entryPoints.web.http.redirections.entryPoint.to=secure, --entryPoints.secure.address=:443,
            --entryPoints.secure.http.tls=true, --entryPoints.secure.http.middlewares=shop-staff@kubernetescrd]
---
{apiVersion: traefik.io/v1alpha1, kind: Middleware, metadata: {name: staff}, spec: {basicAuth: {secret: users}}}
---
{apiVersion: traefik.io/v1alpha1, kind: IngressRoute, metadata: {name: wiki},
  spec: {routes: [{match: 'Host(`wiki.test`)', services: [{name: web, port: 80}]}]}}
...
# A check on the Gateway would refuse the connections of its TCP route.
#= findings: reject all connections to its TCPRoute
#= HTTPRoute shop/wiki: "headgate.io/policies":"office"
apiVersion: apps/v1
kind: Deployment
metadata: {name: traefik}
spec:
  template:
    spec:
      containers:
        - image: traefik:v3.7
          args: [--entryPoints.web.address=:80, --entryPoints.db.address=:5432, --entryPoints.web.asDefault=true,
            --entryPoints.web.http.middlewares=shop-office@kubernetescrd]
---
{apiVersion: traefik.io/v1alpha1, kind: Middleware, metadata: {name: office}, spec: {ipAllowList: {sourceRange: [192.0.2.0/24]}}}
---
{apiVersion: traefik.io/v1alpha1, kind: IngressRoute, metadata: {name: wiki},
  spec: {routes: [{match: 'Host(`wiki.test`)', services: [{name: web, port: 80}]}]}}
---
{apiVersion: traefik.io/v1alpha1, kind: IngressRouteTCP, metadata: {name: db},
  spec: {entryPoints: [db], routes: [{match: 'HostSNI(`*`)', services: [{name: db, port: 5432}]}]}}
...
# One list checks X-Forwarded-For, so the other cannot check the address of the connection.
#= IngressRoute shop/forwarded: is alike
#= IngressRoute shop/direct: is closed
#= useForwardedHeaders: true
apiVersion: apps/v1
kind: Deployment
metadata: {name: traefik}
spec:
  template:
    spec:
      containers:
        - image: traefik:v3.7
          args: [--entryPoints.web.address=:80, --entryPoints.web.forwardedHeaders.trustedIPs=10.0.0.0/8]
---
{apiVersion: traefik.io/v1alpha1, kind: Middleware, metadata: {name: forwarded}, spec: {ipAllowList: {sourceRange: [192.0.2.0/24], ipStrategy: {depth: 1}}}}
---
{apiVersion: traefik.io/v1alpha1, kind: Middleware, metadata: {name: direct}, spec: {ipAllowList: {sourceRange: [192.0.2.0/24]}}}
---
{apiVersion: traefik.io/v1alpha1, kind: IngressRoute, metadata: {name: forwarded},
  spec: {routes: [{match: 'Host(`forwarded.test`)', middlewares: [{name: forwarded}], services: [{name: web, port: 80}]}]}}
---
{apiVersion: traefik.io/v1alpha1, kind: IngressRoute, metadata: {name: direct},
  spec: {routes: [{match: 'Host(`direct.test`)', middlewares: [{name: direct}], services: [{name: web, port: 80}]}]}}
...
# Both Traefiks watch the route.
#= IngressRoute shop/wiki: both first and second serve it
{apiVersion: apps/v1, kind: Deployment, metadata: {name: first},
  spec: {template: {spec: {containers: [{image: "traefik:v3.7", args: ["--entryPoints.web.address=:80"]}]}}}}
---
{apiVersion: apps/v1, kind: Deployment, metadata: {name: second},
  spec: {template: {spec: {containers: [{image: "traefik:v3.7", args: ["--entryPoints.web.address=:80"]}]}}}}
---
{apiVersion: traefik.io/v1alpha1, kind: IngressRoute, metadata: {name: wiki},
  spec: {routes: [{match: 'Host(`wiki.test`)', services: [{name: web, port: 80}]}]}}
