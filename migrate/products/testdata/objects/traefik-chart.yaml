# The chart makes a Gateway and further objects. Its options hold for all hosts. What is missing here cannot configure Traefik.
#= Gateway proxy/traefik-gateway-headgate: "allowedRoutes":{"namespaces":{"from":"All"}},"name":"websecure","port":443
#= HTTPRoute shop/wiki-headgate: "name":"traefik-gateway-headgate"
#= HTTPRoute shop/wiki: is alike
#= EdgePolicy proxy/office: "allow":["192.0.2.0/24"]
#= tls.protocols: TLSv1.3
#= upstreams.readTimeout: 576h
#= Ingress shop/ignored: is alike
#= Ingress shop/meant: is closed
apiVersion: helm.toolkit.fluxcd.io/v2
kind: HelmRelease
metadata: {name: traefik, namespace: flux-system}
spec:
  targetNamespace: proxy
  chart: {spec: {chart: traefik}}
  values:
    providers: {kubernetesGateway: {enabled: true}}
    gateway: {listeners: {web: null, websecure: {port: 8443, protocol: HTTPS, namespacePolicy: All, certificateRefs: [{name: wildcard}]}}}
    ports: {websecure: {middlewares: [proxy-office@kubernetescrd]}}
    tlsOptions: {default: {minVersion: VersionTLS13}}
    additionalArguments: [--serversTransport.forwardingTimeouts.responseHeaderTimeout=0]
    envFrom: [{secretRef: {name: dns-token}}]
    volumes: [{name: authorities, type: configMap, mountPath: /certificates}]
    extraObjects: [{apiVersion: traefik.io/v1alpha1, kind: Middleware, metadata: {name: office}, spec: {ipAllowList: {sourceRange: [192.0.2.0/24]}}}]
---
{apiVersion: gateway.networking.k8s.io/v1, kind: HTTPRoute, metadata: {name: wiki},
 spec: {parentRefs: [{name: traefik-gateway, namespace: proxy}], hostnames: [wiki.test], rules: [{backendRefs: [{name: web, port: 80}]}]}}
---
{apiVersion: networking.k8s.io/v1, kind: Ingress, metadata: {name: ignored, annotations: {traefik.ingress.kubernetes.io/proxy-body-size: 8m}},
 spec: {rules: [{host: a.test, http: {paths: [{path: /, pathType: Prefix, backend: {service: {name: web, port: {number: 80}}}}]}}]}}
---
{apiVersion: networking.k8s.io/v1, kind: Ingress, metadata: {name: meant, annotations: {traefik.ingress.kubernetes.io/auth-url: "http://login.test"}},
 spec: {rules: [{host: b.test, http: {paths: [{path: /, pathType: Prefix, backend: {service: {name: web, port: {number: 80}}}}]}}]}}
