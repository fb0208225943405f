# Settings that are left out, and whose absence a client, a pod or a CA would notice.
#= IngressRoute shop/app: is different
#= IngressRoute shop/app: which types it compresses
{apiVersion: traefik.io/v1alpha1, kind: IngressRoute, metadata: {name: app},
 spec: {routes: [{match: 'Host("a.test")', middlewares: [{name: m}], services: [{name: app, port: 80}]}]}}
---
{apiVersion: traefik.io/v1alpha1, kind: Middleware, metadata: {name: m},
 spec: {compress: {excludedContentTypes: [application/json]}}}
...
#= IngressRoute shop/app: is alike
{apiVersion: traefik.io/v1alpha1, kind: IngressRoute, metadata: {name: app},
 spec: {routes: [{match: 'Host("a.test")', middlewares: [{name: m}], services: [{name: app, port: 80}]}]}}
---
{apiVersion: traefik.io/v1alpha1, kind: Middleware, metadata: {name: m},
 spec: {compress: {excludedContentTypes: [text/event-stream]}}}
...
#= IngressRoute shop/app: is different
#= IngressRoute shop/app: never guesses
{apiVersion: traefik.io/v1alpha1, kind: IngressRoute, metadata: {name: app},
 spec: {routes: [{match: 'Host("a.test")', middlewares: [{name: m}], services: [{name: app, port: 80}]}]}}
---
{apiVersion: traefik.io/v1alpha1, kind: Middleware, metadata: {name: m},
 spec: {contentType: {}}}
...
#= IngressRoute shop/app: is different
#= IngressRoute shop/app: ipStrategy is left out
{apiVersion: traefik.io/v1alpha1, kind: IngressRoute, metadata: {name: app},
 spec: {routes: [{match: 'Host("a.test")', middlewares: [{name: m}], services: [{name: app, port: 80}]}]}}
---
{apiVersion: traefik.io/v1alpha1, kind: Middleware, metadata: {name: m},
 spec: {rateLimit: {average: 10, sourceCriterion: {ipStrategy: {depth: 2}}}}}
...
#= IngressRoute shop/app: is different
#= IngressRoute shop/app: because of its status
{apiVersion: traefik.io/v1alpha1, kind: IngressRoute, metadata: {name: app},
 spec: {routes: [{match: 'Host("a.test")', middlewares: [{name: m}], services: [{name: app, port: 80}]}]}}
---
{apiVersion: traefik.io/v1alpha1, kind: Middleware, metadata: {name: m},
 spec: {buffering: {retryExpression: "ResponseCode() == 503"}}}
...
#= IngressRoute shop/app: is different
#= IngressRoute shop/app: breaker returns 503
{apiVersion: traefik.io/v1alpha1, kind: IngressRoute, metadata: {name: app},
 spec: {routes: [{match: 'Host("a.test")', middlewares: [{name: m}], services: [{name: app, port: 80}]}]}}
---
{apiVersion: traefik.io/v1alpha1, kind: Middleware, metadata: {name: m},
 spec: {circuitBreaker: {expression: "NetworkErrorRatio() > 0.3", responseCode: 429}}}
...
#= IngressRoute shop/app: is different
#= IngressRoute shop/app: all request headers
{apiVersion: traefik.io/v1alpha1, kind: IngressRoute, metadata: {name: app},
 spec: {routes: [{match: 'Host("a.test")', middlewares: [{name: m}], services: [{name: app, port: 80}]}]}}
---
{apiVersion: traefik.io/v1alpha1, kind: Middleware, metadata: {name: m},
 spec: {forwardAuth: {address: "http://auth.shop.svc/", authRequestHeaders: [Accept]}}}
...
#= IngressRoute shop/app: is different
#= IngressRoute shop/app: no origin is allowed
{apiVersion: traefik.io/v1alpha1, kind: IngressRoute, metadata: {name: app},
 spec: {routes: [{match: 'Host("a.test")', middlewares: [{name: m}], services: [{name: app, port: 80}]}]}}
---
{apiVersion: traefik.io/v1alpha1, kind: Middleware, metadata: {name: m},
 spec: {headers: {accessControlAllowMethods: [GET]}}}
...
#= IngressRoute shop/app: is different
#= IngressRoute shop/app: sslRedirect and HSTS
{apiVersion: traefik.io/v1alpha1, kind: IngressRoute, metadata: {name: app},
 spec: {routes: [{match: 'Host("a.test")', middlewares: [{name: m}], services: [{name: app, port: 80}]}]}}
---
{apiVersion: traefik.io/v1alpha1, kind: Middleware, metadata: {name: m},
 spec: {headers: {stsSeconds: 60, sslProxyHeaders: {X-Forwarded-Proto: https}}}}
---
{apiVersion: helm.toolkit.fluxcd.io/v2, kind: HelmRelease, metadata: {name: traefik},
 spec: {chart: {spec: {chart: traefik}}, values: {ports: {web: {forwardedHeaders: {trustedIPs: [10.0.0.0/8]}}}}}}
...
#= IngressRoute shop/app: is alike
{apiVersion: traefik.io/v1alpha1, kind: IngressRoute, metadata: {name: app},
 spec: {routes: [{match: 'Host("a.test")', middlewares: [{name: m}], services: [{name: app, port: 80}]}]}}
---
{apiVersion: traefik.io/v1alpha1, kind: Middleware, metadata: {name: m},
 spec: {headers: {stsSeconds: 60, sslProxyHeaders: {X-Forwarded-Proto: https}}}}
...
#= IngressRoute shop/app: is different
#= IngressRoute shop/app: trusts only the proxies
{apiVersion: traefik.io/v1alpha1, kind: IngressRoute, metadata: {name: app},
 spec: {routes: [{match: 'Host("a.test")', services: [{name: app, port: 80}]}]}}
---
{apiVersion: helm.toolkit.fluxcd.io/v2, kind: HelmRelease, metadata: {name: traefik},
 spec: {chart: {spec: {chart: traefik}}, values: {additionalArguments: ["--entrypoints.web.forwardedHeaders.insecure"]}}}
...
#= IngressRoute shop/app: is different
#= IngressRoute shop/app: maxheaderbytes
{apiVersion: traefik.io/v1alpha1, kind: IngressRoute, metadata: {name: app},
 spec: {routes: [{match: 'Host("a.test")', services: [{name: app, port: 80}]}]}}
---
{apiVersion: helm.toolkit.fluxcd.io/v2, kind: HelmRelease, metadata: {name: traefik},
 spec: {chart: {spec: {chart: traefik}}, values: {additionalArguments: ["--entrypoints.web.http.maxHeaderBytes=4000000"]}}}
...
#= IngressRoute shop/app: is different
#= IngressRoute shop/app: acme.eab.kid
{apiVersion: traefik.io/v1alpha1, kind: IngressRoute, metadata: {name: app},
 spec: {routes: [{match: 'Host("a.test")', services: [{name: app, port: 80}]}]}}
---
{apiVersion: helm.toolkit.fluxcd.io/v2, kind: HelmRelease, metadata: {name: traefik},
 spec: {chart: {spec: {chart: traefik}}, values: {additionalArguments: ["--certificatesresolvers.le.acme.eab.kid=1"]}}}
...
#= IngressRoute shop/app: is different
#= IngressRoute shop/app: to fail sooner
{apiVersion: traefik.io/v1alpha1, kind: IngressRoute, metadata: {name: app},
 spec: {routes: [{match: 'Host("a.test")', services: [{name: app, port: 80}]}]}}
---
{apiVersion: helm.toolkit.fluxcd.io/v2, kind: HelmRelease, metadata: {name: traefik},
 spec: {chart: {spec: {chart: traefik}}, values: {additionalArguments: ["--serversTransport.forwardingTimeouts.responseHeaderTimeout=5s"]}}}
...
#= IngressRoute shop/app: is different
#= IngressRoute shop/app: this option is left out
{apiVersion: traefik.io/v1alpha1, kind: IngressRoute, metadata: {name: app},
 spec: {routes: [{match: 'Host("a.test")', services: [{name: app, port: 80}]}]}}
---
{apiVersion: traefik.io/v1alpha1, kind: TLSOption, metadata: {name: default},
 spec: {maxVersion: VersionTLS12}}
...
#= IngressRoute shop/app: is different
#= IngressRoute shop/app: does not negotiate HTTP/2
{apiVersion: traefik.io/v1alpha1, kind: IngressRoute, metadata: {name: app},
 spec: {routes: [{match: 'Host("a.test")', services: [{name: app, port: 80, scheme: https}]}]}}
---
{apiVersion: v1, kind: Service, metadata: {name: app},
 spec: {ports: [{name: grpc, port: 80}]}}
...
#= HTTPProxy shop/app: is different
#= HTTPProxy shop/app: the load balancer's address
{apiVersion: projectcontour.io/v1, kind: HTTPProxy, metadata: {name: app},
 spec: {virtualhost: {fqdn: a.test}, routes: [{ipDenyPolicy: [{cidr: 192.0.2.0/24, source: Remote}], services: [{name: app, port: 80}]}]}}
---
{apiVersion: helm.toolkit.fluxcd.io/v2, kind: HelmRelease, metadata: {name: contour},
 spec: {chart: {spec: {chart: contour}}, values: {configInline: {network: {num-trusted-hops: 1}}}}}
...
#= HTTPProxy shop/app: is different
#= HTTPProxy shop/app: enableExternalNameService is off
{apiVersion: projectcontour.io/v1, kind: HTTPProxy, metadata: {name: app},
 spec: {virtualhost: {fqdn: a.test}, routes: [{services: [{name: app, port: 80}]}]}}
---
{apiVersion: helm.toolkit.fluxcd.io/v2, kind: HelmRelease, metadata: {name: contour},
 spec: {chart: {spec: {chart: contour}}, values: {configInline: {debug: true}}}}
---
{apiVersion: v1, kind: Service, metadata: {name: app},
 spec: {type: ExternalName, externalName: app.test}}
...
#= Ingress shop/app: is different
#= Ingress shop/app: ssl_cert is not converted
{apiVersion: networking.k8s.io/v1, kind: Ingress, metadata: {name: app},
 spec: {ingressClassName: kong, tls: [{hosts: [a.test], secretName: site}], rules: [{host: a.test, http: {paths: [{path: /, pathType: Prefix, backend: {service: {name: app, port: {number: 80}}}}]}}]}}
---
{apiVersion: helm.toolkit.fluxcd.io/v2, kind: HelmRelease, metadata: {name: kong},
 spec: {chart: {spec: {chart: kong}}, values: {env: {ssl_cert: /etc/secrets/tls.crt}}}}
...
#= HTTPRoute shop/app: is different
#= HTTPRoute shop/app: /bye does not end the session
{apiVersion: gateway.networking.k8s.io/v1, kind: Gateway, metadata: {name: eg},
 spec: {gatewayClassName: eg, listeners: [{name: http, port: 80, protocol: HTTP}]}}
---
{apiVersion: gateway.networking.k8s.io/v1, kind: HTTPRoute, metadata: {name: app},
 spec: {parentRefs: [{name: eg}], hostnames: [a.test], rules: [{matches: [{path: {value: /}}], backendRefs: [{name: app, port: 80}]}]}}
---
{apiVersion: gateway.envoyproxy.io/v1alpha1, kind: SecurityPolicy, metadata: {name: all},
 spec: {targetRefs: [{group: gateway.networking.k8s.io, kind: Gateway, name: eg}], oidc: {provider: {issuer: "https://login.test"}, clientID: a, clientSecret: {name: s}, logoutPath: /bye}}}
...
#= HTTPRoute shop/app: is different
#= HTTPRoute shop/app: both HTTP/2 and HTTP/1.1
{apiVersion: gateway.networking.k8s.io/v1, kind: Gateway, metadata: {name: eg},
 spec: {gatewayClassName: eg, listeners: [{name: http, port: 80, protocol: HTTP}]}}
---
{apiVersion: gateway.networking.k8s.io/v1, kind: HTTPRoute, metadata: {name: app},
 spec: {parentRefs: [{name: eg}], hostnames: [a.test], rules: [{matches: [{path: {value: /}}], backendRefs: [{name: app, port: 80}]}]}}
---
{apiVersion: gateway.envoyproxy.io/v1alpha1, kind: ClientTrafficPolicy, metadata: {name: all},
 spec: {targetRefs: [{group: gateway.networking.k8s.io, kind: Gateway, name: eg}], tls: {alpnProtocols: [http/1.1]}}}
...
#= VirtualServer shop/app: is different
#= VirtualServer shop/app: get 429
{apiVersion: k8s.nginx.org/v1, kind: VirtualServer, metadata: {name: app},
 spec: {host: a.test, upstreams: [{name: app, service: app, port: 80}], routes: [{path: /, policies: [{name: p}], action: {pass: app}}]}}
---
{apiVersion: k8s.nginx.org/v1, kind: Policy, metadata: {name: p},
 spec: {rateLimit: {rate: 10r/s}}}
...
#= VirtualServer shop/app: is different
#= VirtualServer shop/app: does not delay a burst
{apiVersion: k8s.nginx.org/v1, kind: VirtualServer, metadata: {name: app},
 spec: {host: a.test, upstreams: [{name: app, service: app, port: 80}], routes: [{path: /, policies: [{name: p}], action: {pass: app}}]}}
---
{apiVersion: k8s.nginx.org/v1, kind: Policy, metadata: {name: p},
 spec: {rateLimit: {rate: 10r/s, burst: 5, rejectCode: 429}}}
...
#= VirtualServer shop/app: is different
#= VirtualServer shop/app: server name (SNI)
{apiVersion: k8s.nginx.org/v1, kind: VirtualServer, metadata: {name: app},
 spec: {host: a.test, upstreams: [{name: app, service: app, port: 80}], routes: [{path: /, policies: [{name: p}], action: {pass: app}}]}}
---
{apiVersion: k8s.nginx.org/v1, kind: Policy, metadata: {name: p},
 spec: {egressMTLS: {serverName: true, sslName: app.test}}}
...
#= VirtualServer shop/app: is different
#= VirtualServer shop/app: Cache-Control to error responses
{apiVersion: k8s.nginx.org/v1, kind: VirtualServer, metadata: {name: app},
 spec: {host: a.test, upstreams: [{name: app, service: app, port: 80}], routes: [{path: /, action: {proxy: {upstream: app, responseHeaders: {add: [{name: Cache-Control, value: max-age=600}]}}}}]}}
...
#= VirtualServer shop/app: is different
#= VirtualServer shop/app: loops behind a proxy
{apiVersion: k8s.nginx.org/v1, kind: VirtualServer, metadata: {name: app},
 spec: {host: a.test, tls: {secret: site, redirect: {enable: true, basedOn: x-forwarded-proto}}, upstreams: [{name: app, service: app, port: 80}], routes: [{path: /, action: {pass: app}}]}}
...
#= VirtualServer shop/app: is different
#= VirtualServer shop/app: case-sensitive prefix /app
{apiVersion: k8s.nginx.org/v1, kind: VirtualServer, metadata: {name: app},
 spec: {host: a.test, upstreams: [{name: app, service: app, port: 80}], routes: [{path: "~* ^/app/(.*)", action: {proxy: {upstream: app, rewritePath: /$1}}}]}}
...
#= VirtualServer shop/app: is alike
{apiVersion: k8s.nginx.org/v1, kind: VirtualServer, metadata: {name: app},
 spec: {host: a.test, upstreams: [{name: app, service: app, port: 80}], routes: [{path: "~ ^/app/(.*)", action: {proxy: {upstream: app, rewritePath: /$1}}}]}}
...
#= Gateway edge/nginx-inc: "name":"wildcard"
{apiVersion: k8s.nginx.org/v1, kind: VirtualServer, metadata: {name: app},
 spec: {host: a.test, tls: {}, upstreams: [{name: app, service: app, port: 80}], routes: [{path: /, action: {pass: app}}]}}
---
{apiVersion: helm.toolkit.fluxcd.io/v2, kind: HelmRelease, metadata: {name: nginx-ingress},
 spec: {chart: {spec: {chart: nginx-ingress}}, values: {controller: {wildcardTLS: {secret: shop/wildcard}}}}}
...
#= IngressRoute shop/app: is different
#= IngressRoute shop/app: before the other middlewares change them
{apiVersion: traefik.io/v1alpha1, kind: IngressRoute, metadata: {name: app},
 spec: {routes: [{match: 'Host("a.test")', middlewares: [{name: h}, {name: m}], services: [{name: app, port: 80}]}]}}
---
{apiVersion: traefik.io/v1alpha1, kind: Middleware, metadata: {name: h},
 spec: {headers: {customRequestHeaders: {X-Team: a}}}}
---
{apiVersion: traefik.io/v1alpha1, kind: Middleware, metadata: {name: m},
 spec: {forwardAuth: {address: "http://auth.shop.svc/"}}}
...
#= findings: {different HelmRelease shop/traefik, spec.values.additionalArguments[0] headgate does not answer /ping
{apiVersion: traefik.io/v1alpha1, kind: IngressRoute, metadata: {name: app},
 spec: {routes: [{match: 'Host("a.test")', services: [{name: app, port: 80}]}]}}
---
{apiVersion: helm.toolkit.fluxcd.io/v2, kind: HelmRelease, metadata: {name: traefik},
 spec: {chart: {spec: {chart: traefik}}, values: {additionalArguments: [--ping.entryPoint=web]}}}
...
#= HTTPProxy shop/app: is different
#= HTTPProxy shop/app: waits 10s
{apiVersion: projectcontour.io/v1, kind: HTTPProxy, metadata: {name: app},
 spec: {virtualhost: {fqdn: a.test, tls: {secretName: site}, authorization: {extensionRef: {name: auth}, responseTimeout: 30s}}, routes: [{services: [{name: app, port: 80}]}]}}
---
{apiVersion: projectcontour.io/v1alpha1, kind: ExtensionService, metadata: {name: auth},
 spec: {protocol: h2c, services: [{name: auth, port: 80}]}}
...
#= HTTPRoute shop/app: is different
#= HTTPRoute shop/app: this status is left out
{apiVersion: gateway.networking.k8s.io/v1, kind: Gateway, metadata: {name: eg},
 spec: {gatewayClassName: eg, listeners: [{name: http, port: 80, protocol: HTTP}]}}
---
{apiVersion: gateway.networking.k8s.io/v1, kind: HTTPRoute, metadata: {name: app},
 spec: {parentRefs: [{name: eg}], hostnames: [a.test], rules: [{matches: [{path: {value: /}}], backendRefs: [{name: app, port: 80}]}]}}
---
{apiVersion: gateway.envoyproxy.io/v1alpha1, kind: SecurityPolicy, metadata: {name: all},
 spec: {targetRefs: [{group: gateway.networking.k8s.io, kind: Gateway, name: eg}], extAuth: {statusOnError: 502, http: {backendRefs: [{name: auth, port: 80}]}}}}
...
# Kong's redirect drops the query.
#= HTTPRoute shop/app: "replaceFullPath":"/new?"
{apiVersion: networking.k8s.io/v1, kind: Ingress, metadata: {name: app, annotations: {konghq.com/plugins: p}},
 spec: {ingressClassName: kong, rules: [{host: a.test, http: {paths: [{path: /, pathType: Prefix, backend: {service: {name: app, port: {number: 80}}}}]}}]}}
---
{apiVersion: configuration.konghq.com/v1, kind: KongPlugin, metadata: {name: p}, plugin: redirect, config: {location: "https://b.test/new"}}
...
#= VirtualServer shop/app: is different
#= VirtualServer shop/app: more than 32 KiB
{apiVersion: k8s.nginx.org/v1, kind: VirtualServer, metadata: {name: app},
 spec: {host: a.test, upstreams: [{name: app, service: app, port: 80}], routes: [{path: /, action: {pass: app}}]}}
---
{apiVersion: helm.toolkit.fluxcd.io/v2, kind: HelmRelease, metadata: {name: nginx-ingress},
 spec: {chart: {spec: {chart: nginx-ingress}}, values: {controller: {config: {entries: {proxy-buffer-size: 128k}}}}}}
