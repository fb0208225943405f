package ingressnginx

import (
	"fmt"
	"strings"
	"testing"

	"headgate/gateway/snapshot"
	"headgate/migrate/report"
)

const oldIP = "metallb.io/loadBalancerIPs: 192.0.2.50"

func loadBalancer(name, annotations, selector string) string {
	return fmt.Sprintf(`---
{apiVersion: v1, kind: Service, metadata: {name: %s, annotations: {%s}},
  spec: {type: LoadBalancer, externalTrafficPolicy: Local, selector: {app: %s}, ports: [{name: a, port: 80}, {name: b, port: 443}]}}
`, name, annotations, selector)
}

func exposedController(class, annotations string, args ...string) string {
	return fmt.Sprintf(`---
{apiVersion: apps/v1, kind: Deployment, metadata: {name: %[1]s}, spec: {template: {metadata: {labels: {app: %[1]s}},
  spec: {containers: [{name: c, args: [/nginx-ingress-controller, --ingress-class=%[1]s, --controller-class=a.test/%[1]s, %[2]s]}]}}}}
`, class, strings.Join(args, ",")) + loadBalancer(class, annotations, class)
}

func annotatedIngress(name, annotations string) string {
	return fmt.Sprintf(`---
{apiVersion: networking.k8s.io/v1, kind: Ingress, metadata: {name: %[1]s, annotations: {%[2]s}}, spec: {ingressClassName: nginx,
  rules: [{host: %[1]s.test, http: {paths: [{path: /, pathType: Prefix, backend: {service: {name: web, port: {number: 80}}}}]}}]}}
`, name, annotations)
}

func migrateToVIP(t *testing.T, manifests, vip string, accepted ...string) *Report {
	t.Helper()
	options := testOptions()
	options.Accepted = report.Accept(accepted)
	if vip != "" {
		options.Overrides = []string{"vip.interface=eth0", "vip.addresses=" + vip}
	}
	r, err := Migrate(inputOf(manifests), options)
	if err != nil {
		t.Fatal(err)
	}
	return r
}

// expectInOrder takes a leading "!" for a text that must appear nowhere in the report.
func expectInOrder(t *testing.T, r *Report, texts ...string) {
	t.Helper()
	whole := string(r.Page().Text())
	rest := whole
	for _, text := range texts {
		var ok bool
		if forbidden, isForbidden := strings.CutPrefix(text, "!"); isForbidden {
			ok = !strings.Contains(whole, forbidden)
		} else {
			_, rest, ok = strings.Cut(rest, text)
		}
		if !ok {
			t.Fatalf("want %q next in:\n%s", text, whole)
		}
	}
}

func TestEveryAddressAnnotationRevealsTheAddress(t *testing.T) {
	for _, name := range snapshot.AddressAnnotations("loadBalancerIPs") {
		expectInOrder(t, migrateToVIP(t, exposedController("nginx", name+": 192.0.2.50"), ""), "--old 192.0.2.50")
	}
	expectInOrder(t, migrateToVIP(t, exposedController("nginx", "kube-vip.io/loadbalancerIPs: 0.0.0.0"), ""), "--old OLD-ADDRESS")
}

func TestServicesOnTheAddressMoveWithIt(t *testing.T) {
	const key = "metallb.io/allow-shared-ip: k"
	site := exposedController("nginx", oldIP+", "+key) + loadBalancer("by-key", key, "mail") +
		loadBalancer("git", "lbipam.cilium.io/ips: 192.0.2.50, external-dns.kubernetes.io/hostname: git.test", "git") +
		loadBalancer("elsewhere", key+", metallb.io/loadBalancerIPs: 192.0.2.51", "dns") + loadBalancer("udp", oldIP, "nginx")
	secondClass := exposedController("inner", "metallb.io/loadBalancerIPs: 192.0.2.60")
	for _, r := range []*Report{migrateToVIP(t, site, "192.0.2.50"), migrateToVIP(t, site+secondClass, "")} {
		expectInOrder(t, r, "Service default/by-key: it shares", "Service default/git: it shares", "!elsewhere",
			"service git external-dns.kubernetes.io/target=192.0.2.50", "Take 192.0.2.50",
			"patch service git", `"type":"ClusterIP"`, "patch service git", `"loadBalancerClass":"headgate.io/load-balancer"`,
			"patch service udp", `!service udp --type merge -p '{"metadata"`, "patch service nginx", "How to roll back")
		pools := loadGeneratedConfig(t, r).LoadBalancer.Pools
		if len(pools) != 1 || fmt.Sprint(pools[0].Addresses, pools[0].Namespaces, *pools[0].AutoAssign) != "[192.0.2.50] [default] false" {
			t.Errorf("got the pools %+v", pools)
		}
	}
	expectInOrder(t, migrateToVIP(t, site, "192.0.2.10"), "give --set vip.addresses=192.0.2.50",
		"Check the clients of Service default/by-key, Service default/git. If they use a DNS name", "Let headgate write the status",
		"!patch service", "!loadBalancer.pools")
	withoutStatus := exposedController("nginx", oldIP, "--update-status=false") + loadBalancer("git", oldIP, "git")
	expectInOrder(t, migrateToVIP(t, withoutStatus, "192.0.2.50"), "Set status.enabled to true", "Take 192.0.2.50")
	unwatched := exposedController("nginx", oldIP, "--watch-namespace=shop") + loadBalancer("git", oldIP, "git")
	expectInOrder(t, migrateToVIP(t, unwatched, "192.0.2.50"), "not served  Service default/git", "--set namespaces=shop,default")
}

func TestDNSRecordsAreKeptBeforeTheServiceChanges(t *testing.T) {
	for _, prefix := range []string{"external-dns.alpha.kubernetes.io/", "external-dns.kubernetes.io/"} {
		target := prefix + "target"
		site := exposedController("nginx", oldIP+", "+prefix+"hostname: edge.test.") + annotatedIngress("alias", target+": edge.test") +
			annotatedIngress("fixed", target+": '192.0.2.50,203.0.113.1'") + annotatedIngress("tunnel", target+": tunnel.test")
		r := migrateToVIP(t, site, "192.0.2.10")
		expectInOrder(t, r, "external-dns publishes edge.test.", "target 192.0.2.50:", "target edge.test:", "target tunnel.test:",
			"trusted proxies", "headgate compare", "service nginx "+target+"=192.0.2.10", "ingress fixed "+target+"=203.0.113.1,192.0.2.10",
			"!ingress alias", "for 203.0.113.1, tunnel.test at 192.0.2.10", "ClusterIP", "Before you delete Service default/nginx",
			"How to roll back", `"type":"LoadBalancer"`, "service nginx "+target+"-", "ingress fixed "+target+"=192.0.2.50,203.0.113.1")
		expectInOrder(t, migrateToVIP(t, site, "192.0.2.50"), "service nginx "+target+"=192.0.2.50", "ClusterIP", "!ingress fixed")

		var ids []string
		for _, f := range r.Findings {
			ids = append(ids, f.Cause)
		}
		accepted := migrateToVIP(t, site+annotatedIngress("later", target+": edge.test"), "192.0.2.10", ids...)
		expectInOrder(t, accepted, "!Make the manual changes")
		if r.Ready() || !accepted.Ready() {
			t.Errorf("ready: %t without --accept, and %t with it", r.Ready(), accepted.Ready())
		}
	}
}

func TestAVIPFreesAReservedPort(t *testing.T) {
	site := deployment("a", "args: [/nginx-ingress-controller, --tcp-services-configmap=default/tcp]") +
		"---\n{apiVersion: v1, kind: ConfigMap, metadata: {name: tcp}, data: {'22': 'git/ssh:22'}}"
	expectInOrder(t, migrateToVIP(t, site, ""), "need port 22", "clients keep their port", "--set vip.addresses=")
	expectInOrder(t, migrateToVIP(t, site, "192.0.2.10"), "!need port 22")
}

func TestServicesInHelmValuesShareTheAddress(t *testing.T) {
	const service = "service: {annotations: {" + oldIP + ", metallb.io/allow-shared-ip: k}}"
	site := helmRelease("edge", "ingress-nginx", "values: {controller: {"+service+"}}")
	for _, sharer := range []string{
		helmRelease("git", "git", "values: {service: {ssh: {loadBalancerIP: 192.0.2.50}}}"),
		helmRelease("git", "git", "values: {service: {annotations: {metallb.io/allow-shared-ip: k}}}"),
		argoApplication("{chart: git, helm: {values: 'service: {externalIPs: [192.0.2.50]}'}}"),
		argoApplication("{chart: git, helm: {parameters: [{name: service.loadBalancerIP, value: 192.0.2.50}]}}"),
		"-- git/values.yaml --\n" + service,
	} {
		expectInOrder(t, migrateRepository(t, site+sharer), "its values request", "First make sure", "Take 192.0.2.50", "!other clients")
	}
	unrelated := helmRelease("a", "a", "values: {loadBalancerIP: 192.0.2.5, pools: [192.0.2.50/32, 192.0.2.50-192.0.2.60]}")
	expectInOrder(t, migrateRepository(t, site+unrelated), "!its values request", "!other clients")
}

func TestConfiguredClientsMoveBeforeTheControllerStops(t *testing.T) {
	site := exposedController("nginx", oldIP) + `---
{apiVersion: v1, kind: ConfigMap, metadata: {name: tunnel}, data: {config.yaml: 'service: https://nginx.default.svc.cluster.local:443'}}
---
{apiVersion: v1, kind: ConfigMap, metadata: {name: variables}, data: {EDGE: 192.0.2.50}}
---
{apiVersion: externaldns.k8s.io/v1alpha1, kind: DNSEndpoint, metadata: {name: a}, spec: {endpoints: [{targets: [192.0.2.50]}]}}
`
	expectInOrder(t, migrateToVIP(t, site, "192.0.2.10"), "ConfigMap default/tunnel: it has", "!default/variables",
		"ConfigMap default/tunnel, DNSEndpoint default/a at 192.0.2.10", "--replicas 0", "back at ingress-nginx")
	expectInOrder(t, migrateToVIP(t, site, "192.0.2.50"), "ConfigMap default/tunnel at 192.0.2.50", "!DNSEndpoint")
}
