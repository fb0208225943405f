# In an annotation.
#= acme.wildcards: *.example.com
#= Ingress shop/app: is alike
{apiVersion: helm.toolkit.fluxcd.io/v2, kind: HelmRelease, metadata: {name: traefik},
 spec: {chart: {spec: {chart: traefik}}, values: {certificatesResolvers: {le: {acme: {email: ops@example.com, dnsChallenge: {provider: cloudflare}}}}}}}
---
{apiVersion: networking.k8s.io/v1, kind: Ingress, metadata: {name: app, annotations: {traefik.ingress.kubernetes.io/router.tls.certresolver: le, traefik.ingress.kubernetes.io/router.tls.domains.0.sans: "example.com,*.example.com"}},
 spec: {ingressClassName: traefik, rules: [{host: pay.example.com, http: {paths: [{path: /, pathType: Prefix, backend: {service: {name: app, port: {number: 80}}}}]}}]}}
...
# In an entry point.
#= acme.wildcards: *.example.com
#= IngressRoute shop/app: is alike
{apiVersion: helm.toolkit.fluxcd.io/v2, kind: HelmRelease, metadata: {name: traefik},
 spec: {chart: {spec: {chart: traefik}}, values: {certificatesResolvers: {le: {acme: {email: ops@example.com, dnsChallenge: {provider: cloudflare}}}}, ports: {websecure: {tls: {certResolver: le, domains: [{main: example.com, sans: ["*.example.com"]}]}}}}}}
---
{apiVersion: traefik.io/v1alpha1, kind: IngressRoute, metadata: {name: app},
 spec: {entryPoints: [websecure], routes: [{match: 'Host("pay.example.com")', services: [{name: app, port: 80}]}]}}
...
#= acme.wildcards: *.example.com
#= IngressRoute shop/app: is alike
{apiVersion: helm.toolkit.fluxcd.io/v2, kind: HelmRelease, metadata: {name: traefik},
 spec: {chart: {spec: {chart: traefik}}, values: {certificatesResolvers: {le: {acme: {email: ops@example.com, dnsChallenge: {provider: cloudflare}}}}, additionalArguments: [--entrypoints.websecure.http.tls.certresolver=le, "--entrypoints.websecure.http.tls.domains[0].main=*.example.com"]}}}
---
{apiVersion: traefik.io/v1alpha1, kind: IngressRoute, metadata: {name: app},
 spec: {entryPoints: [websecure], tls: {}, routes: [{match: 'Host("pay.example.com")', services: [{name: app, port: 80}]}]}}
...
# In the default store.
#= acme.wildcards: *.example.com
#= IngressRoute shop/app: is alike
{apiVersion: helm.toolkit.fluxcd.io/v2, kind: HelmRelease, metadata: {name: traefik},
 spec: {chart: {spec: {chart: traefik}}, values: {certificatesResolvers: {le: {acme: {email: ops@example.com, dnsChallenge: {provider: cloudflare}}}}, tlsStore: {default: {defaultGeneratedCert: {resolver: le, domain: {main: "*.example.com"}}}}}}}
---
{apiVersion: traefik.io/v1alpha1, kind: IngressRoute, metadata: {name: app},
 spec: {entryPoints: [websecure], routes: [{match: 'Host("pay.example.com")', services: [{name: app, port: 80}]}]}}
...
# In another route, which is itself left out.
#= acme.wildcards: *.example.com
#= IngressRoute shop/app: is alike
{apiVersion: helm.toolkit.fluxcd.io/v2, kind: HelmRelease, metadata: {name: traefik},
 spec: {chart: {spec: {chart: traefik}}, values: {certificatesResolvers: {le: {acme: {email: ops@example.com, dnsChallenge: {provider: cloudflare}}}}}}}
---
{apiVersion: traefik.io/v1alpha1, kind: IngressRoute, metadata: {name: app},
 spec: {entryPoints: [websecure], tls: {certResolver: le}, routes: [{match: 'Host("pay.example.com")', services: [{name: app, port: 80}]}]}}
---
{apiVersion: traefik.io/v1alpha1, kind: IngressRoute, metadata: {name: dashboard},
 spec: {entryPoints: [websecure], tls: {certResolver: le, domains: [{main: "*.example.com"}]},
  routes: [{match: 'Host("traefik.example.com")', services: [{name: api@internal, kind: TraefikService}]}]}}
...
# A wildcard covers only one label.
#= IngressRoute shop/app: Traefik orders no certificate for a.b.example.com
{apiVersion: helm.toolkit.fluxcd.io/v2, kind: HelmRelease, metadata: {name: traefik},
 spec: {chart: {spec: {chart: traefik}}, values: {certificatesResolvers: {le: {acme: {email: ops@example.com, dnsChallenge: {provider: cloudflare}}}}}}}
---
{apiVersion: traefik.io/v1alpha1, kind: IngressRoute, metadata: {name: app},
 spec: {entryPoints: [websecure], tls: {certResolver: le, domains: [{main: "*.example.com"}]}, routes: [{match: 'Host("a.b.example.com")', services: [{name: app, port: 80}]}]}}
...
# A Secret wins.
#= IngressRoute shop/app: is alike
#= Gateway edge/traefik: "name":"site"
{apiVersion: helm.toolkit.fluxcd.io/v2, kind: HelmRelease, metadata: {name: traefik},
 spec: {chart: {spec: {chart: traefik}}, values: {certificatesResolvers: {le: {acme: {email: ops@example.com, dnsChallenge: {provider: cloudflare}}}}}}}
---
{apiVersion: traefik.io/v1alpha1, kind: IngressRoute, metadata: {name: app},
 spec: {entryPoints: [websecure], tls: {secretName: site, certResolver: le, domains: [{main: "*.example.com"}]}, routes: [{match: 'Host("pay.example.com")', services: [{name: app, port: 80}]}]}}
