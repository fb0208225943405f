# One object named "sample" of each kind in snapshot.Kinds.
apiVersion: networking.k8s.io/v1
kind: IngressClass
metadata: {name: sample}
spec: {controller: headgate.io/ingress}
---
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata: {name: sample}
spec: {defaultBackend: {service: {name: sample, port: {number: 80}}}}
---
apiVersion: v1
kind: Service
metadata: {name: sample}
spec: {clusterIP: 10.96.0.80, ipFamilies: [IPv4], ports: [{port: 80, targetPort: 8080}]}
---
apiVersion: discovery.k8s.io/v1
kind: EndpointSlice
metadata: {name: sample, labels: {kubernetes.io/service-name: sample}}
addressType: IPv4
ports: [{port: 8080}]
endpoints: [{addresses: [10.244.1.2], nodeName: sample, targetRef: {kind: Pod, name: web}}]
---
apiVersion: v1
kind: Secret
metadata: {name: sample}
type: kubernetes.io/tls
stringData: {tls.crt: a, tls.key: b}
---
apiVersion: v1
kind: Node
metadata: {name: sample}
spec: {podCIDR: 10.244.1.0/24}
---
apiVersion: crd.projectcalico.org/v1
kind: BlockAffinity
metadata: {name: sample}
spec: {node: sample, cidr: 10.244.1.0/26, state: confirmed, deleted: "false"}
---
apiVersion: projectcalico.org/v3
kind: BlockAffinity
metadata: {name: sample}
spec: {node: sample, cidr: 10.244.1.64/26, state: confirmed, deleted: false, type: host}
---
apiVersion: cilium.io/v2
kind: CiliumNode
metadata: {name: sample}
spec: {ipam: {podCIDRs: [10.244.1.0/24]}, health: {ipv4: 10.244.1.9}}
---
apiVersion: v1
kind: ConfigMap
metadata: {namespace: default, name: sample}
data: {a: b}
---
apiVersion: v1
kind: Namespace
metadata: {name: sample, labels: {team: a}}
---
apiVersion: metallb.io/v1beta1
kind: IPAddressPool
metadata: {namespace: default, name: sample}
spec: {addresses: [192.0.2.16/28], serviceAllocation: {namespaceSelectors: [{matchLabels: {team: a}}]}}
---
apiVersion: metallb.io/v1beta1
kind: L2Advertisement
metadata: {namespace: default, name: sample}
spec: {ipAddressPools: [sample]}
---
apiVersion: metallb.io/v1beta2
kind: BGPPeer
metadata: {namespace: default, name: sample}
spec: {myASN: 4200000000, peerASN: 64500, peerAddress: 192.0.2.1, holdTime: 30s, password: sesame, bfdProfile: sample}
---
apiVersion: metallb.io/v1beta1
kind: BGPAdvertisement
metadata: {namespace: default, name: sample}
spec: {aggregationLength: 28, communities: [sample]}
---
apiVersion: metallb.io/v1beta1
kind: BFDProfile
metadata: {namespace: default, name: sample}
spec: {receiveInterval: 50}
---
apiVersion: metallb.io/v1beta1
kind: Community
metadata: {namespace: default, name: sample}
spec: {communities: [{name: sample, value: "64512:1"}]}
---
apiVersion: gateway.networking.k8s.io/v1
kind: GatewayClass
metadata: {name: sample}
spec: {controllerName: headgate.io/ingress}
---
apiVersion: gateway.networking.k8s.io/v1
kind: Gateway
metadata: {namespace: default, name: sample}
spec: {gatewayClassName: sample, listeners: [{name: http, port: 80, protocol: HTTP}]}
---
apiVersion: gateway.networking.k8s.io/v1
kind: ListenerSet
metadata: {namespace: default, name: sample}
spec: {parentRef: {name: sample}, listeners: [{name: more, port: 81, protocol: HTTP}]}
---
apiVersion: gateway.networking.k8s.io/v1
kind: HTTPRoute
metadata: {namespace: default, name: sample}
spec: {parentRefs: [{name: sample}], rules: [{backendRefs: [{name: sample, port: 80}]}]}
---
apiVersion: gateway.networking.k8s.io/v1
kind: GRPCRoute
metadata: {namespace: default, name: sample}
spec: {parentRefs: [{name: sample}], rules: [{backendRefs: [{name: sample, port: 80}]}]}
---
apiVersion: gateway.networking.k8s.io/v1
kind: TLSRoute
metadata: {namespace: default, name: sample}
spec: {parentRefs: [{name: sample}], rules: [{backendRefs: [{name: sample, port: 80}]}]}
---
apiVersion: gateway.networking.k8s.io/v1
kind: TCPRoute
metadata: {namespace: default, name: sample}
spec: {parentRefs: [{name: sample}], rules: [{backendRefs: [{name: sample, port: 80}]}]}
---
apiVersion: gateway.networking.k8s.io/v1
kind: UDPRoute
metadata: {namespace: default, name: sample}
spec: {parentRefs: [{name: sample}], rules: [{backendRefs: [{name: sample, port: 80}]}]}
---
apiVersion: gateway.networking.k8s.io/v1
kind: ReferenceGrant
metadata: {namespace: default, name: sample}
spec: {from: [{group: gateway.networking.k8s.io, kind: HTTPRoute, namespace: shop}], to: [{group: "", kind: Service}]}
---
apiVersion: gateway.networking.k8s.io/v1
kind: BackendTLSPolicy
metadata: {namespace: default, name: sample}
spec: {targetRefs: [{group: "", kind: Service, name: sample}], validation: {hostname: sample.test, wellKnownCACertificates: System}}
---
{apiVersion: gateway.envoyproxy.io/v1alpha1, kind: SecurityPolicy, metadata: {namespace: default, name: sample}, spec: {targetRef: {kind: Gateway, name: sample}}}
---
{apiVersion: gateway.envoyproxy.io/v1alpha1, kind: EnvoyExtensionPolicy, metadata: {namespace: default, name: sample}, spec: {targetRef: {kind: Gateway, name: sample}}}
---
{apiVersion: gateway.envoyproxy.io/v1alpha1, kind: EnvoyPatchPolicy, metadata: {namespace: default, name: sample}, spec: {targetRef: {kind: Gateway, name: sample}}}
---
{apiVersion: gateway.envoyproxy.io/v1alpha1, kind: ClientTrafficPolicy, metadata: {namespace: default, name: sample}, spec: {targetRef: {kind: Gateway, name: sample}}}
---
{apiVersion: gateway.envoyproxy.io/v1alpha1, kind: BackendTrafficPolicy, metadata: {namespace: default, name: sample}, spec: {targetRef: {kind: Gateway, name: sample}}}
---
{apiVersion: security.istio.io/v1, kind: AuthorizationPolicy, metadata: {namespace: default, name: sample}, spec: {targetRef: {kind: Gateway, name: sample}}}
---
{apiVersion: security.istio.io/v1, kind: RequestAuthentication, metadata: {namespace: default, name: sample}, spec: {targetRef: {kind: Gateway, name: sample}}}
---
{apiVersion: extensions.istio.io/v1alpha1, kind: WasmPlugin, metadata: {namespace: default, name: sample}, spec: {targetRef: {kind: Gateway, name: sample}}}
---
{apiVersion: networking.istio.io/v1alpha3, kind: EnvoyFilter, metadata: {namespace: default, name: sample}, spec: {targetRef: {kind: Gateway, name: sample}}}
---
{apiVersion: gateway.kgateway.dev/v1alpha1, kind: TrafficPolicy, metadata: {namespace: default, name: sample}, spec: {targetRef: {kind: Gateway, name: sample}}}
---
{apiVersion: gateway.kgateway.dev/v1alpha1, kind: ListenerPolicy, metadata: {namespace: default, name: sample}, spec: {targetRef: {kind: Gateway, name: sample}}}
---
{apiVersion: agentgateway.dev/v1alpha1, kind: AgentgatewayPolicy, metadata: {namespace: default, name: sample}, spec: {targetRef: {kind: Gateway, name: sample}}}
---
{apiVersion: gateway.solo.io/v1, kind: RouteOption, metadata: {namespace: default, name: sample}, spec: {targetRef: {kind: Gateway, name: sample}}}
---
{apiVersion: gateway.solo.io/v1, kind: VirtualHostOption, metadata: {namespace: default, name: sample}, spec: {targetRef: {kind: Gateway, name: sample}}}
---
{apiVersion: gateway.nginx.org/v1alpha1, kind: AccessPolicy, metadata: {namespace: default, name: sample}, spec: {targetRef: {kind: Gateway, name: sample}}}
---
{apiVersion: gateway.nginx.org/v1alpha1, kind: SnippetsPolicy, metadata: {namespace: default, name: sample}, spec: {targetRef: {kind: Gateway, name: sample}}}
---
{apiVersion: gateway.nginx.org/v1alpha1, kind: WAFPolicy, metadata: {namespace: default, name: sample}, spec: {targetRef: {kind: Gateway, name: sample}}}
---
{apiVersion: gateway.nginx.org/v1alpha1, kind: ClientSettingsPolicy, metadata: {namespace: default, name: sample}, spec: {targetRef: {kind: Gateway, name: sample}}}
---
{apiVersion: gateway.nginx.org/v1alpha1, kind: ProxySettingsPolicy, metadata: {namespace: default, name: sample}, spec: {targetRef: {kind: Gateway, name: sample}}}
---
{apiVersion: gateway.nginx.org/v1alpha1, kind: RateLimitPolicy, metadata: {namespace: default, name: sample}, spec: {targetRef: {kind: Gateway, name: sample}}}
---
{apiVersion: kuadrant.io/v1, kind: AuthPolicy, metadata: {namespace: default, name: sample}, spec: {targetRef: {kind: Gateway, name: sample}}}
---
{apiVersion: extensions.kuadrant.io/v1alpha1, kind: OIDCPolicy, metadata: {namespace: default, name: sample}, spec: {targetRef: {kind: Gateway, name: sample}}}
---
{apiVersion: kuadrant.io/v1, kind: RateLimitPolicy, metadata: {namespace: default, name: sample}, spec: {targetRef: {kind: Gateway, name: sample}}}
---
{apiVersion: networking.gke.io/v1, kind: GCPBackendPolicy, metadata: {namespace: default, name: sample}, spec: {targetRef: {kind: Gateway, name: sample}}}
---
{apiVersion: networking.gke.io/v1, kind: GCPAuthzPolicy, metadata: {namespace: default, name: sample}, spec: {targetRef: {kind: Gateway, name: sample}}}
---
{apiVersion: networking.gke.io/v1, kind: GCPTrafficExtension, metadata: {namespace: default, name: sample}, spec: {targetRef: {kind: Gateway, name: sample}}}
---
{apiVersion: application-networking.k8s.aws/v1alpha1, kind: IAMAuthPolicy, metadata: {namespace: default, name: sample}, spec: {targetRef: {kind: Gateway, name: sample}}}
---
{apiVersion: headgate.io/v1alpha1, kind: EdgePolicy, metadata: {namespace: default, name: sample}, spec: {compress: true}}
---
{apiVersion: traefik.io/v1alpha1, kind: Middleware, metadata: {namespace: default, name: sample},
  spec: {chain: {middlewares: [{name: auth}]}}}
---
{apiVersion: traefik.containo.us/v1alpha1, kind: Middleware, metadata: {namespace: default, name: sample},
  spec: {ipWhiteList: {sourceRange: [10.0.0.0/8], ipStrategy: {depth: 2}}}}
---
{apiVersion: traefik.io/v1alpha1, kind: TLSOption, metadata: {namespace: default, name: sample},
  spec: {clientAuth: {secretNames: [ca]}}}
---
{apiVersion: traefik.containo.us/v1alpha1, kind: TLSOption, metadata: {namespace: default, name: sample},
  spec: {minVersion: VersionTLS13}}
---
{apiVersion: traefik.io/v1alpha1, kind: IngressRoute, metadata: {namespace: default, name: sample},
  spec: {routes: [{match: "Host(`shop.test`)", middlewares: [{name: sample}]}]}}
---
{apiVersion: traefik.containo.us/v1alpha1, kind: IngressRoute, metadata: {namespace: default, name: sample},
  spec: {routes: [{match: "Host(`blog.test`)"}], tls: {options: {name: sample}}}}
---
{apiVersion: configuration.konghq.com/v1, kind: KongPlugin, metadata: {namespace: default, name: sample},
  plugin: key-auth}
---
{apiVersion: configuration.konghq.com/v1, kind: KongClusterPlugin, metadata: {name: sample},
  plugin: cors}
---
{apiVersion: k8s.nginx.org/v1, kind: Policy, metadata: {namespace: default, name: sample},
  spec: {accessControl: {allow: [10.0.0.0/8]}}}
---
{apiVersion: gateway.envoyproxy.io/v1alpha1, kind: HTTPRouteFilter, metadata: {namespace: default, name: sample},
  spec: {directResponse: {statusCode: 403}}}
---
{apiVersion: gateway.nginx.org/v1alpha1, kind: AuthenticationFilter, metadata: {namespace: default, name: sample},
  spec: {type: Basic}}
---
{apiVersion: gateway.nginx.org/v1alpha1, kind: SnippetsFilter, metadata: {namespace: default, name: sample},
  spec: {snippets: []}}
---
{apiVersion: gateway.networking.x-k8s.io/v1alpha1, kind: XTelemetryPolicy, metadata: {namespace: default, name: sample},
  spec: {targetRefs: [{group: gateway.networking.k8s.io, kind: Gateway, name: sample}], tracing: {mode: Disabled}}}
