package products

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"headgate/migrate/framework"
	"headgate/migrate/gitops"
	"headgate/migrate/ingressnginx"
	"headgate/migrate/report"
)

// outcome is what becomes of the single route behind a load balancer.
type outcome string

const (
	open     outcome = "open"
	listed   outcome = "limited to 10.0.0.0/8"
	reported outcome = "open, with a finding"
	closed   outcome = "closed"
)

const (
	beta      = "service.beta.kubernetes.io/"
	office    = "loadBalancerSourceRanges: [10.0.0.0/8]"
	firewall  = beta + "do-loadbalancer-allow-rules: 'cidr:10.0.0.0/8'"
	separator = "\n---\n"
)

type gateway struct {
	route, container string
	// chart is the name of its Helm chart, and values has a %s for the settings of the chart's Service.
	chart, values string
}

func gateways() map[string]gateway {
	return map[string]gateway{
		"traefik": {ingressRoute, `{image: "traefik:v3", args: ["--entrypoints.web.address=:80", --providers.kubernetescrd]}`,
			"traefik", "service: {%s}"},
		"contour": {httpProxy, `{image: "envoyproxy/envoy:v1"}, {image: "projectcontour/contour:v1"}`, "contour", "envoy: {service: {%s}}"},
		"kong":    {kongIngress, `{image: "kong:3", env: [{name: KONG_DATABASE, value: "off"}]}`, "kong", "proxy: {%s}"},
		"nginx-inc": {`{apiVersion: k8s.nginx.org/v1, kind: VirtualServer, metadata: {name: app},
  spec: {host: a.test, upstreams: [{name: web, service: web, port: 80}], routes: [{path: /, action: {pass: web}}]}}`,
			`{image: "nginx/nginx-ingress:5"}`, "nginx-ingress", "controller: {service: {%s}}"},
		"ingress-nginx": {strings.Replace(kongIngress, "kong", "nginx", 1), `{name: c, args: [/nginx-ingress-controller]}`,
			"ingress-nginx", "controller: {service: {%s}}"},
		"envoy-gateway": {withoutOwnProxy(), "",
			"gateway-helm", "config: {envoyGateway: {envoyProxy: {provider: {kubernetes: {envoyService: {%s}}}}}}"},
	}
}

func workload(containers string) string {
	return separator + `{apiVersion: apps/v1, kind: Deployment, metadata: {name: proxy},
  spec: {template: {metadata: {labels: {app: proxy}}, spec: {containers: [` + containers + `]}}}}`
}

func balancer(name, annotations, spec string) string {
	return separator + `{apiVersion: v1, kind: Service, metadata: {name: ` + name + `, annotations: {` + annotations + `}},
  spec: {type: LoadBalancer, selector: {app: proxy}, ports: [{name: a, port: 80}, {name: b, port: 443}], ` + spec + `}}`
}

func release(chart, spec string) string {
	return separator + `{apiVersion: helm.toolkit.fluxcd.io/v2, kind: HelmRelease, metadata: {name: main},
  spec: {chart: {spec: {chart: ` + chart + `}}, ` + spec + `}}`
}

// migrateSite also returns the IDs of the causes that close the route.
func migrateSite(t *testing.T, product, manifests string, accepted ...string) (_ outcome, causes []string) {
	t.Helper()
	files := &gitops.Files{Namespace: "shop"}
	files.Add("in.yaml", []byte(manifests+separator+"{apiVersion: v1, kind: Service, metadata: {name: web}, spec: {ports: [{port: 80}]}}"))
	var findings []report.Finding
	var isClosed, isListed bool
	if product == "ingress-nginx" {
		in := ingressnginx.NewInput()
		in.AddReleases(in.AddFiles(files))
		result, err := ingressnginx.Migrate(in, ingressnginx.Options{Now: time.Now(), Accepted: report.Accept(accepted)})
		if err != nil {
			t.Fatalf("%v\n%s", err, manifests)
		}
		findings = result.Findings
		isClosed, isListed = strings.Contains(string(result.Config), "0.0.0.0/0"), strings.Contains(string(result.Config), "11.0.0.0/8")
	} else {
		products := slices.DeleteFunc(All(), func(p framework.Product) bool { return p.Command != product })
		in := framework.NewInput(products)
		files.Read(in)
		result := framework.Convert(in, products, framework.Options{
			Accepted: report.Accept(accepted), Set: func(string, string, ...string) bool { return true },
		})
		for source, route := range result.Verdicts {
			if source.Name == "app" {
				findings, isClosed = route.Findings, route.Verdict == report.Closed
			}
		}
		written := func(text string) bool {
			return slices.ContainsFunc(result.Manifests, func(m *framework.Manifest) bool {
				return strings.Contains(report.CompactJSON(m.Map()), text)
			})
		}
		if !written(`"kind":"HTTPRoute"`) {
			t.Fatalf("the input gives no route:\n%s", manifests)
		}
		isListed = written(`"allow":["10.0.0.0/8"]`)
	}
	for _, f := range findings {
		if f.Level == report.Closed || f.Level == report.NotServed {
			causes = append(causes, f.Cause)
		}
	}
	switch {
	case isClosed:
		return closed, causes
	case isListed:
		return listed, nil
	case strings.Contains(fmt.Sprint(findings), "may be an internal one"):
		return reported, nil
	}
	return open, nil
}

func expectOutcome(t *testing.T, product, manifests string, want outcome) {
	t.Helper()
	if got, _ := migrateSite(t, product, manifests); got != want {
		t.Errorf("%s: the route is %s, want %s:\n%s", product, got, want, manifests)
	}
}

// places returns, by product, an input for each place where the settings of its load balancer can be written.
func places(annotations, spec string) map[string][]string {
	section := "annotations: {" + annotations + "}, " + spec
	all := map[string][]string{}
	for product, g := range gateways() {
		all[product] = []string{g.route + release(g.chart, "values: {"+fmt.Sprintf(g.values, section)+"}")}
		if g.container != "" {
			all[product] = append(all[product], g.route+workload(g.container)+balancer("proxy", annotations, spec))
		}
	}
	patch := "patch: {value: {metadata: {annotations: {" + annotations + "}}, spec: {" + spec + "}}}"
	merged := merging(behindEnvoyGateway("", "annotations: {a: b}, patch: {value: {metadata: {labels: {a: b}}}}"))
	all["envoy-gateway"] = append(all["envoy-gateway"], behindEnvoyGateway("", section), behindEnvoyGateway("", patch),
		merged+classProxy(section), merged+classProxy(patch), merged+defaultProxy(section), withoutOwnProxy()+defaultProxy(section))
	if spec != "" || strings.Contains(annotations, "-ranges:") { // The remaining places convert no ranges.
		return all
	}
	all["envoy-gateway"] = append(all["envoy-gateway"], behindEnvoyGateway(annotations, ""))
	all["traefik"] = append(all["traefik"], ingressRoute+release("traefik", "values: {service: {annotationsTCP: {"+annotations+"}}}"),
		ingressRoute+release("traefik", "values: {service: {additionalServices: {lan: {type: LoadBalancer, "+section+"}}}}"))
	all["contour"] = append(all["contour"], httpProxy+release("contour", "values: {commonAnnotations: {"+annotations+"}}"),
		httpProxy+separator+`{apiVersion: projectcontour.io/v1alpha1, kind: ContourDeployment, metadata: {name: main},
  spec: {envoy: {networkPublishing: {serviceAnnotations: {`+annotations+`}}}}}`)
	return all
}

const ordinaryAnnotations = `metallb.io/allow-shared-ip: k, metallb.universe.tf/address-pool: lan, lbipam.cilium.io/sharing-key: k,
  io.cilium/lb-ipam-sharing-key: k, service.cilium.io/global: 'true', service.cilium.io/forwarding-mode: dsr,
  service.cilium.io/lb-algorithm: maglev, service.cilium.io/type: LoadBalancer, kube-vip.io/vipHost: a, purelb.io/allocated-by: PureLB,
  external-dns.alpha.kubernetes.io/internal-hostname: a.test, meta.helm.sh/release-name: a, argocd.argoproj.io/sync-wave: '1',
  prometheus.io/scrape: 'true', service.beta.openshift.io/serving-cert-secret-name: a, service.kubernetes.io/topology-mode: Auto,
  kubernetes.digitalocean.com/load-balancer-id: a, loadbalancer.openstack.org/load-balancer-id: a, cloud.google.com/l4-rbs: enabled,
  load-balancer.hetzner.cloud/network-zone: a, load-balancer.hetzner.cloud/use-private-ip: 'true', example.test/team: shop,
  load-balancer.hetzner.cloud/disable-public-network: 'false', loxilb.io/mtls-frontend-mode: disabled, ` +
	beta + "aws-load-balancer-backend-protocol: tcp, " + beta + "aws-load-balancer-ssl-cert: a, " + beta + "aws-load-balancer-type: nlb, " +
	beta + "aws-load-balancer-scheme: internet-facing, " + beta + "do-loadbalancer-enable-proxy-protocol: 'true', " +
	beta + "aws-load-balancer-alpn-policy: HTTP2Only, " + beta + "linode-loadbalancer-throttle: '4', " +
	beta + "azure-load-balancer-health-probe-request-path: /healthz, " + beta + "oci-load-balancer-shape-flex-min: '10'"

func TestEveryRestrictionWithEveryProduct(t *testing.T) {
	for _, c := range []struct {
		annotations, spec string
		want              outcome
	}{
		{"", "", open},
		{strings.ReplaceAll(ordinaryAnnotations, "\n", ""), "", open},
		{"", "loadBalancerSourceRanges: [0.0.0.0/0]", open},
		{beta + "azure-allowed-ip-ranges: 0.0.0.0/0", "", open},

		{"", office, listed},
		{beta + "load-balancer-source-ranges: 10.0.0.0/8", "", listed},
		{beta + "azure-allowed-ip-ranges: 10.0.0.0/8", "", listed},
		{beta + "azure-deny-all-except-load-balancer-source-ranges: 'true'", office, listed},
		{"service.cilium.io/src-ranges-policy: allow", office, listed},

		{beta + "azure-load-balancer-internal: 'true'", "", reported},
		{beta + "aws-load-balancer-scheme: internal", "", reported},
		{beta + "alibaba-cloud-loadbalancer-address-type: intranet", "", reported},
		{beta + "scw-loadbalancer-private: 'true'", "", reported},
		{"networking.gke.io/load-balancer-type: Internal", "", reported},
		{"load-balancer.hetzner.cloud/disable-public-network: 'true'", "", reported},
		{"service.cilium.io/type: ClusterIP", "", reported},
		{"kube-vip.io/serviceInterface: eth1", "", reported},
		{"metallb.io/address-pool: internal", "", reported},
		{"loadbalancer.openstack.org/class: internal", "", reported},
		{"", "loadBalancerClass: example.test/internal-vip", reported},

		{firewall, "", closed},
		{firewall, office, closed},
		{beta + "linode-loadbalancer-firewall-acl: '{allowList: {ipv4: [10.0.0.0/8]}}'", "", closed},
		{beta + "aws-load-balancer-security-groups: sg-1", "", closed},
		{beta + "azure-allowed-service-tags: AzureFrontDoor.Backend", "", closed},
		{beta + "alibaba-cloud-loadbalancer-acl-id: acl-1", "", closed},
		{"service.kubernetes.io/ibm-load-balancer-cloud-provider-ip-type: private", "", closed},
		{"kubernetes.io/elb.acl-id: a", "", closed},
		{"kubernetes.civo.com/firewall-id: a", "", closed},
		{"loxilb.io/mtls-frontend-mode: required", "", closed},
		{"ako.vmware.com/l4rule: a", "", closed},
		{"cis.f5.com/policyName: a", "", closed},
		{"example.test/denied-source-ranges: 10.0.0.0/8", "", closed},
		{beta + "future-load-balancer-public: 'false'", "", closed},
		{"service.cilium.io/src-ranges-policy: unknown", office, closed},
		{"service.cilium.io/src-ranges-policy: deny", "loadBalancerSourceRanges: [0.0.0.0/0]", closed},
		{beta + "azure-allowed-ip-ranges: 192.0.2.0/24", office, closed},
	} {
		for product, inputs := range places(c.annotations, c.spec) {
			for _, manifests := range inputs {
				expectOutcome(t, product, manifests, c.want)
			}
		}
	}
}

func TestSeveralOrIncompleteInstallationsOfEveryProduct(t *testing.T) {
	patched := func(kind, patch string) string {
		return "postRenderers: [{kustomize: {patches: [{target: {kind: " + kind + `}, patch: "` + patch + `"}]}}]`
	}
	for product, g := range gateways() {
		for spec, want := range map[string]outcome{
			"valuesFrom: [{kind: Secret, name: values}]":                                                       closed,
			patched("ConfigMap", "{data: {a: b}}"):                                                             closed,
			patched("Service", "{metadata: {name: a, annotations: {"+firewall+"}}}"):                           closed,
			patched("Service", "[{op: add, path: /metadata/annotations/kubernetes.io~1elb.acl-id, value: a}]"): closed,
			patched("Deployment", "[{op: add, path: /spec/template/spec/containers/0/args/-, value: a}]"):      closed,
			patched("Deployment", "{unclosed"):                                                                 closed,
			patched("Deployment", "{kind: Deployment, metadata: {name: a}, spec: {replicas: 3}}"):              open,
			patched("Service", "[{op: add, path: /metadata/annotations/prometheus.io~1scrape, value: a}]"):     open,
			patched("ServiceMonitor", "{spec: {endpoints: [{interval: 1m}]}}"):                                 open,
			"postRenderers: [{kustomize: {images: [{name: a, newTag: b}]}}]":                                   open,
		} {
			expectOutcome(t, product, g.route+release(g.chart, spec), want)
		}
		if g.container != "" {
			installed := g.route + workload(g.container) + balancer("proxy", "", office)
			expectOutcome(t, product, installed+balancer("second", "", office), listed)
			expectOutcome(t, product, installed+balancer("another", "", ""), closed)
			expectOutcome(t, product, installed+strings.Replace(balancer("metrics", "", ""), "LoadBalancer", "NodePort", 1), listed)
		}
		if product == "ingress-nginx" { // That command needs its controller.
			continue
		}
		restricted := balancer("proxy", "", office)
		expectOutcome(t, product, g.route+restricted, closed)
		expectOutcome(t, product, g.route+balancer("proxy", firewall, ""), closed)
		expectOutcome(t, product, g.route+balancer("proxy", ordinaryAnnotations, ""), open)
		expectOutcome(t, product, g.route+strings.NewReplacer("port: 80", "port: 5432", "443", "5433").Replace(restricted), open)
		expectOutcome(t, product, g.route+restricted+workload("{image: grafana}"), open)
		expectOutcome(t, product, g.route+restricted+release(g.chart, ""), open)
		expectOutcome(t, product, g.route+balancer(product+"-internal", "", office)+release(g.chart, ""), closed)
		expectOutcome(t, product, g.route+balancer("proxy", "", "loadBalancerClass: tailscale"), closed)
		expectOutcome(t, product, g.route+release(g.chart, "values: {"+fmt.Sprintf(g.values, "annotations: '${LATER}'")+"}"), closed)
		expectOutcome(t, product, g.route+strings.Replace(restricted, "app: proxy", "app: "+product, 1)+release(g.chart, ""), closed)
	}
}

func TestSingleValuesCloseTheRoutesUnlessHarmless(t *testing.T) {
	for product, g := range gateways() {
		service := strings.NewReplacer(": {", ".", "%s", "", "}", "").Replace(g.values)
		for name, want := range map[string]outcome{
			service + `annotations.kubernetes\.civo\.com/firewall-id`: closed,
			service + "futureSetting":                                 closed,
			service + `annotations.prometheus\.io/scrape`:             open,
			"image.tag": open,
		} {
			expectOutcome(t, product, g.route+separator+`{apiVersion: argoproj.io/v1alpha1, kind: Application, metadata: {name: main},
  spec: {destination: {namespace: shop}, source: {chart: `+g.chart+`, helm: {parameters: [{name: '`+name+`', value: a}]}}}}`, want)
		}
	}
}

func TestValuesWhoseNamesMislead(t *testing.T) {
	expectOutcome(t, "traefik", ingressRoute+release("./charts/edge", "values: {traefik: {service: {"+office+"}}}"), closed)
	expectOutcome(t, "kong", kongIngress+release("ingress", "values: {gateway: {proxy: {"+office+"}}}"), closed)
	expectOutcome(t, "traefik", ingressRoute+separator+`{apiVersion: argoproj.io/v1alpha1, kind: Application, metadata: {name: main},
  spec: {destination: {namespace: shop},
    source: {chart: traefik, helm: {parameters: [{name: 'ports.metrics.middlewares[0]', value: a}]}}}}`, closed)
}

func TestAcceptingAnAnnotationKeepsTheSourceRanges(t *testing.T) {
	for product, inputs := range places(firewall, office) {
		for _, manifests := range inputs {
			_, causes := migrateSite(t, product, manifests)
			if got, _ := migrateSite(t, product, manifests, causes...); len(causes) != 1 || got != listed {
				t.Errorf("%s: with --accept %v, the route is %s:\n%s", product, causes, got, manifests)
			}
		}
	}
}

func TestKongsAdminServiceSaysNothingAboutTheRoutes(t *testing.T) {
	kong := gateways()["kong"]
	admin := strings.NewReplacer("port: 80", "port: 8001", "443", "8444").Replace(balancer("api", firewall, office))
	installed := kong.route + workload(kong.container) + balancer("proxy", "", "")
	expectOutcome(t, "kong", installed+admin, open)
	expectOutcome(t, "kong", installed+strings.Replace(admin, "8444", "8444, targetPort: 8443", 1), closed)
	expectOutcome(t, "kong", kong.route+release("kong", "values: {admin: {annotations: {"+firewall+"}, "+office+"}}"), open)
	onAdminPorts := strings.NewReplacer("port: 80", "port: 80, targetPort: 8001", "443", "443, targetPort: 8444")
	expectOutcome(t, "kong", kong.route+workload(kong.container)+onAdminPorts.Replace(balancer("proxy", "", office)), listed)
}
