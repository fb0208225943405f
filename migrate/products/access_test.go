package products

import (
	"strings"
	"testing"
	"time"

	"headgate/migrate/convert"
	"headgate/migrate/framework"
	"headgate/migrate/gitops"
	"headgate/migrate/report"
)

const ingressRoute = `{apiVersion: traefik.io/v1alpha1, kind: IngressRoute, metadata: {name: app},
  spec: {routes: [{match: 'Host("a.test")', services: [{name: web, port: 80}]}]}}`

const httpProxy = `{apiVersion: projectcontour.io/v1, kind: HTTPProxy, metadata: {name: app},
  spec: {virtualhost: {fqdn: a.test}, routes: [{services: [{name: web, port: 80}]}]}}`

const kongIngress = `{apiVersion: networking.k8s.io/v1, kind: Ingress, metadata: {name: app},
  spec: {ingressClassName: kong, tls: [{hosts: [a.test], secretName: a}],
    rules: [{host: a.test, http: {paths: [{path: /, pathType: Prefix, backend: {service: {name: web, port: {number: 80}}}}]}}]}}`

// behindEnvoyGateway returns an HTTPRoute whose Gateway has these infrastructure annotations, and these settings for its Service.
func behindEnvoyGateway(annotations, envoyService string) string {
	return `{apiVersion: gateway.networking.k8s.io/v1, kind: HTTPRoute, metadata: {name: app, namespace: shop},
  spec: {parentRefs: [{name: main}], rules: [{backendRefs: [{name: web, port: 80}]}]}}
---
{apiVersion: gateway.networking.k8s.io/v1, kind: Gateway, metadata: {name: main, namespace: shop},
  spec: {gatewayClassName: eg, listeners: [{name: http, protocol: HTTP, port: 80}],
    infrastructure: {annotations: {` + annotations + `}, parametersRef: {group: gateway.envoyproxy.io, kind: EnvoyProxy, name: main}}}}
---
{apiVersion: gateway.envoyproxy.io/v1alpha1, kind: EnvoyProxy, metadata: {name: main, namespace: shop},
  spec: {provider: {kubernetes: {envoyService: {` + envoyService + `}}}}}`
}

// classProxy returns the GatewayClass of behindEnvoyGateway, whose EnvoyProxy has these settings for its Service.
func classProxy(envoyService string) string {
	return `
---
{apiVersion: gateway.networking.k8s.io/v1, kind: GatewayClass, metadata: {name: eg},
  spec: {controllerName: gateway.envoyproxy.io/gatewayclass-controller,
    parametersRef: {group: gateway.envoyproxy.io, kind: EnvoyProxy, name: class, namespace: shop}}}
---
{apiVersion: gateway.envoyproxy.io/v1alpha1, kind: EnvoyProxy, metadata: {name: class, namespace: shop},
  spec: {provider: {kubernetes: {envoyService: {` + envoyService + `}}}}}`
}

// defaultProxy returns Envoy Gateway's own ConfigMap, whose default EnvoyProxy has these settings for its Service.
func defaultProxy(envoyService string) string {
	return `
---
{apiVersion: v1, kind: ConfigMap, metadata: {name: envoy-gateway-config, namespace: system},
  data: {envoy-gateway.yaml: "envoyProxy: {provider: {kubernetes: {envoyService: {` + envoyService + `}}}}"}}`
}

func merging(manifests string) string {
	return strings.Replace(manifests, "spec: {provider:", "spec: {mergeType: StrategicMerge, provider:", 1)
}

func withoutOwnProxy() string {
	manifests, _, _ := strings.Cut(behindEnvoyGateway("", ""), ", parametersRef:")
	return manifests + "}}}"
}

func firstVerdict(t *testing.T, manifests string) report.Level {
	t.Helper()
	files, input := &gitops.Files{}, framework.NewInput(All())
	files.Add("in.yaml", []byte(manifests))
	result, err := convert.Run(t.Context(), input, convert.Options{Products: All(), Restore: files.Read(input), Now: time.Now()})
	if err != nil {
		t.Fatal(err)
	}
	return result.Routes[0].Verdict
}

func TestAnEnvoyProxyCountsOnlyWhereItApplies(t *testing.T) {
	const private, internal = "type: ClusterIP", "annotations: {networking.gke.io/load-balancer-type: Internal}"
	const external = "annotations: {networking.gke.io/load-balancer-type: External}"
	otherController := strings.Replace(defaultProxy(private), `"envoyProxy:`, `"gateway: {controllerName: example.test/other}\nenvoyProxy:`, 1)
	unknownController := strings.Replace(otherController, "example.test/other", "${CONTROLLER}", 1)
	const service = "config.envoyGateway.envoyProxy.provider.kubernetes.envoyService."
	withParameter := func(name string) string {
		return withoutOwnProxy() + `
---
{apiVersion: argoproj.io/v1alpha1, kind: Application, metadata: {name: eg},
  spec: {source: {chart: gateway-helm, helm: {parameters: [{name: ` + name + `, value: ClusterIP}]}}}}`
	}
	for manifests, want := range map[string]report.Level{
		withParameter(service + "type"):                                                                            report.Closed,
		withParameter(service + "patch.value.0.value"):                                                             report.Closed,
		withParameter(service + "annotations.allowed-source-ranges"):                                               report.Closed,
		withParameter(service + "name"):                                                                            report.Different,
		strings.Replace(withParameter(service+"type"), "ClusterIP", "'${TYPE}'", 1):                                report.Closed,
		strings.Replace(withParameter(service+"type"), "ClusterIP", "LoadBalancer", 1):                             report.Different,
		withParameter("service.type"):                                                                              report.Alike,
		merging(behindEnvoyGateway("", "")) + classProxy("") + unknownController:                                   report.Closed,
		merging(behindEnvoyGateway("", "")):                                                                        report.Closed,
		withoutOwnProxy() + defaultProxy("") + strings.Replace(defaultProxy(external), "system", "other", 1):       report.Closed,
		withoutOwnProxy() + defaultProxy(external) + strings.Replace(defaultProxy(external), "system", "other", 1): report.Alike,
		withoutOwnProxy() + defaultProxy(private):                                                                  report.Closed,
		behindEnvoyGateway("", "") + defaultProxy(private):                                                         report.Alike,
		behindEnvoyGateway("", "annotations: {a: b}") + classProxy(internal):                                       report.Alike,
		behindEnvoyGateway("", "annotations: {a: b}") + merging(classProxy(internal)):                              report.Alike,
		merging(behindEnvoyGateway("", external)) + classProxy(internal):                                           report.Alike,
		merging(behindEnvoyGateway("", "")) + classProxy("") + otherController:                                     report.Alike,
	} {
		if got := firstVerdict(t, manifests); got != want {
			t.Errorf("the route is %s, want %s:\n%s", got, want, manifests)
		}
	}
	outputs := convertToText(t, withoutOwnProxy()+defaultProxy("loadBalancerSourceRanges: [192.0.2.0/24]"))
	if policy := outputs["EdgePolicy shop/envoy-gateway-config"]; !strings.Contains(policy, `"allow":["192.0.2.0/24"]`) {
		t.Errorf("the default's source ranges are not converted: %v", outputs)
	}
}

func TestTheRangesOfADefaultEnvoyProxyBesideATrustedHop(t *testing.T) {
	const oneHop = `
---
{apiVersion: gateway.envoyproxy.io/v1alpha1, kind: ClientTrafficPolicy, metadata: {name: hop, namespace: shop},
  spec: {targetRefs: [{group: gateway.networking.k8s.io, kind: Gateway, name: main}],
    clientIPDetection: {xForwardedFor: {numTrustedHops: 1}}}}`
	// Ranges that restrict are kept, and the hop is not trusted. Open ones leave the hop alone.
	for ranges, want := range map[string]report.Level{"192.0.2.0/24": report.Different, "0.0.0.0/0": report.Alike} {
		if got := firstVerdict(t, withoutOwnProxy()+oneHop+defaultProxy("loadBalancerSourceRanges: ["+ranges+"]")); got != want {
			t.Errorf("with %s, the route is %s, want %s", ranges, got, want)
		}
	}
}

func TestARestrictionCountsForItsOwnLoadBalancer(t *testing.T) {
	const traefik = `{apiVersion: apps/v1, kind: Deployment, metadata: {name: traefik}, spec: {template: {metadata: {labels: {app: traefik}},
  spec: {containers: [{image: "traefik:v3", args: ["--entrypoints.web.address=:80"]}]}}}}
---
{apiVersion: v1, kind: Service, metadata: {name: traefik}, spec: {type: LoadBalancer, selector: {app: traefik}, ports: [{port: 80}]}}`
	for _, c := range []struct {
		name, manifests string
		wantClosed      bool
	}{
		{"no load balancer reads the annotations of a ClusterIP Service", traefik + `
---
{apiVersion: v1, kind: Service, metadata: {name: metrics, annotations: {loxilb.io/mtls-frontend-mode: required}},
  spec: {selector: {app: traefik}, ports: [{port: 9100}]}}`, false},
		{"k3s merges the values of two objects", `{apiVersion: helm.cattle.io/v1, kind: HelmChart, metadata: {name: traefik},
  spec: {chart: traefik, valuesContent: "service: {loadBalancerSourceRanges: [192.0.2.0/24]}"}}
---
{apiVersion: helm.cattle.io/v1, kind: HelmChartConfig, metadata: {name: traefik},
  spec: {valuesContent: "service: {annotations: {service.cilium.io/src-ranges-policy: deny}}"}}`, true},
		{"the ranges are in the values, and the policy is on the Service", strings.Replace(traefik, "{name: traefik}, spec: {type",
			"{name: traefik, annotations: {service.cilium.io/src-ranges-policy: deny}}, spec: {type", 1) + `
---
{apiVersion: helm.cattle.io/v1, kind: HelmChart, metadata: {name: traefik},
  spec: {chart: traefik, valuesContent: "service: {loadBalancerSourceRanges: [192.0.2.0/24]}"}}`, true},
		{"the policy is in the values, and the ranges are on the Service",
			strings.Replace(traefik, "type: LoadBalancer", "type: LoadBalancer, loadBalancerSourceRanges: [192.0.2.0/24]", 1) + `
---
{apiVersion: helm.cattle.io/v1, kind: HelmChart, metadata: {name: traefik},
  spec: {chart: traefik, valuesContent: "service: {annotations: {service.cilium.io/src-ranges-policy: deny}}"}}`, true},
		{"Helm's overrides are not read", `{apiVersion: helm.cattle.io/v1, kind: HelmChart, metadata: {name: traefik},
  spec: {chart: traefik, set: {'service.annotations.loxilb\.io/mtls-frontend-mode': required}}}`, true},
	} {
		verdict := convertToText(t, ingressRoute+"\n---\n"+c.manifests)["IngressRoute shop/app"]
		if closed := strings.HasPrefix(verdict, "is closed"); verdict == "" || closed != c.wantClosed {
			t.Errorf("%s, but the route %s", c.name, verdict)
		}
	}
}

// The proxy refuses /a/ beside a stricter rule for exactly /a, unless a rule names /a/ exactly.
func TestAFolderIsNamedExactlyOrReported(t *testing.T) {
	const (
		open      = `services: [{name: web, port: 80}]`
		notFound  = `directResponsePolicy: {statusCode: 404}`
		protected = `ipAllowPolicy: [{cidr: 192.0.2.0/24, source: Peer}], ` + open
		ifHeader  = `{header: {name: x-a, present: true}}`
	)
	for _, c := range []struct {
		root, rival             string
		wantExact, wantReported bool
	}{
		{root: notFound, rival: `conditions: [{regex: "/b.*"}], ` + open, wantExact: true},
		{root: notFound, rival: `conditions: [{regex: "/.*"}, ` + ifHeader + `], ` + open, wantReported: true},
		{root: protected, rival: `conditions: [{exact: /a/}, ` + ifHeader + `], ` + open, wantExact: true, wantReported: true},
		{root: protected, rival: `conditions: [{exact: /a/}], ` + open, wantExact: true},
		{root: `conditions: [{regex: "/(a|admin)"}], ` + protected, rival: `conditions: [{regex: "/b.*"}], ` + open, wantExact: true},
		{root: open, rival: `conditions: [{regex: "/.*"}, ` + ifHeader + `], ` + open},
	} {
		outputs := convertToText(t, `{apiVersion: projectcontour.io/v1, kind: HTTPProxy, metadata: {name: app},
  spec: {virtualhost: {fqdn: a.test}, routes: [{conditions: [{prefix: /a/}], `+open+`}, {`+c.root+`}, {`+c.rival+`}]}}`)
		verdict := outputs["HTTPProxy shop/app"]
		reported := strings.HasPrefix(verdict, "is different") && strings.Contains(verdict, "requests for /a/ can get 400")
		if hasExact := strings.Contains(outputs["HTTPRoute shop/app"], exactFolder); hasExact != c.wantExact || reported != c.wantReported {
			t.Errorf("%+v: the route %s, and becomes %s", c, verdict, outputs["HTTPRoute shop/app"])
		}
	}
}

const exactFolder = `{"type":"Exact","value":"/a/"}`

func TestALookaheadElsewhereIsNoRivalOfAFolder(t *testing.T) {
	for regex, wantExact := range map[string]bool{"^/docs/(?!old)": true, "^/(?!docs)": false} {
		outputs := convertToText(t, `{apiVersion: k8s.nginx.org/v1, kind: VirtualServer, metadata: {name: app},
  spec: {host: a.test, upstreams: [{name: web, service: web, port: 80}], routes: [{path: /a/, action: {pass: web}},
    {path: =/a, action: {return: {code: 404, body: none}}}, {path: "~ `+regex+`", action: {pass: web}}]}}`)
		if route := outputs["HTTPRoute shop/app"]; route == "" || strings.Contains(route, exactFolder) != wantExact {
			t.Errorf("beside %s, the route becomes %s", regex, route)
		}
	}
}

func TestAProtectedRegexThatMayExcludeAFolderDoesNotHideItsFinding(t *testing.T) {
	for regex, wantReported := range map[string]bool{"^/(?!a/)": true, "^/a.": false} {
		verdict := convertToText(t, `{apiVersion: k8s.nginx.org/v1, kind: Policy, metadata: {name: staff},
  spec: {accessControl: {allow: [192.0.2.0/24]}}}
---
{apiVersion: k8s.nginx.org/v1, kind: VirtualServer, metadata: {name: app},
  spec: {host: a.test, upstreams: [{name: web, service: web, port: 80}], routes: [{path: /a/, action: {pass: web}},
    {path: =/a, action: {return: {code: 404, body: none}}},
    {path: "~ `+regex+`", policies: [{name: staff}], action: {pass: web}}]}}`)["VirtualServer shop/app"]
		if verdict == "" || strings.Contains(verdict, "requests for /a/ can get 400") != wantReported {
			t.Errorf("beside %s, the route %s", regex, verdict)
		}
	}
}
