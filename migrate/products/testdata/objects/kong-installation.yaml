# The pods of the proxy, and a credential whose key may be shown only on request.
#= trustedProxies: 192.0.2.0/24
#= headers.forwardedFor: X-Real-IP
#= Ingress shop/open: reachable only inside the cluster
#= Ingress shop/open: the directive of nginx_proxy_deny
#= Ingress shop/token: pass --with-secrets
{apiVersion: apps/v1, kind: Deployment, metadata: {name: proxy}, spec: {template: {metadata: {labels: {app: kong}}, spec: {containers: [{image: kong, env: [
  {name: KONG_PROXY_LISTEN, value: "0.0.0.0:8000"}, {name: KONG_TRUSTED_IPS, value: 192.0.2.0/24}, {name: KONG_NGINX_PROXY_DENY, value: 198.51.100.7}]}]}}}}
---
{apiVersion: v1, kind: Service, metadata: {name: proxy}, spec: {type: ClusterIP, selector: {app: kong}}}
---
{apiVersion: networking.k8s.io/v1, kind: Ingress, metadata: {name: open},
  spec: {ingressClassName: kong, rules: [{host: "open.test", http: {paths: [{path: '/', pathType: Prefix, backend: {service: {name: web, port: {number: 80}}}}]}}]}}
---
{apiVersion: networking.k8s.io/v1, kind: Ingress, metadata: {name: token, annotations: {konghq.com/plugins: token}},
  spec: {ingressClassName: kong, rules: [{host: "token.test", http: {paths: [{path: '/', pathType: Prefix, backend: {service: {name: web, port: {number: 80}}}}]}}]}}
---
{apiVersion: configuration.konghq.com/v1, kind: KongPlugin, metadata: {name: token}, plugin: jwt, config: {}}
---
{apiVersion: v1, kind: Secret, metadata: {name: ann, labels: {konghq.com/credential: jwt}}, stringData: {key: issuer-of-ann, secret: aaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaa}}
---
{apiVersion: configuration.konghq.com/v1, kind: KongConsumer, metadata: {name: ann, annotations: {kubernetes.io/ingress.class: kong}}, username: ann, credentials: [ann]}
