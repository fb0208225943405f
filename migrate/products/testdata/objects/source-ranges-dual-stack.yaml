# A dual-stack load balancer can be open for IPv4, and restrict IPv6.
#= EdgePolicy edge/traefik-clients: "allow":["0.0.0.0/0","2001:db8::/32"]
{apiVersion: helm.cattle.io/v1, kind: HelmChart, metadata: {name: traefik}, spec: {chart: traefik, values: {service: {loadBalancerSourceRanges: [0.0.0.0/0, "2001:db8::/32"]}}}}
---
{apiVersion: traefik.io/v1alpha1, kind: IngressRoute, metadata: {name: web}, spec: {entryPoints: [web], routes: [{match: "Host(`a.test`)", services: [{name: web, port: 80}]}]}}
