package ingressnginx

import (
	"fmt"
	"slices"
	"strings"
	"testing"
)

// controllerBehindService is the template of an ingress-nginx installation. Tests replace SERVICE with fields of the Service's spec. They
// replace " HOSTPORT" with a field such as ", hostPort: 80", or with nothing.
const controllerBehindService = `
apiVersion: apps/v1
kind: Deployment
metadata: {name: controller}
spec:
  template:
    metadata: {labels: {app: controller}}
    spec: {containers: [{name: controller, args: [/nginx-ingress-controller], ports: [{containerPort: 80 HOSTPORT}]}]}
---
apiVersion: v1
kind: Service
metadata: {name: controller}
spec: {selector: {app: controller}, ports: [{port: 80}], SERVICE}
`

// Migrating a controller that is reachable only inside the cluster or a Tailscale network (tailnet) must not make it public. The
// generated configuration blocks all clients, and the report says so, unless the user clears block.cidrs with --set.
func TestPrivateControllerBlocksAllClients(t *testing.T) {
	for _, c := range []struct {
		name, service, hostPort string
		overrides               []string
		wantBlocked             bool
	}{
		{name: "ClusterIP", service: "type: ClusterIP", wantBlocked: true},
		{name: "tailnet", service: "type: LoadBalancer, loadBalancerClass: tailscale", wantBlocked: true},
		{name: "load balancer", service: "type: LoadBalancer"},
		{name: "port of the node", service: "type: ClusterIP", hostPort: ", hostPort: 80"},
		{name: "opened by a person", service: "type: ClusterIP", overrides: []string{"block.cidrs="}},
	} {
		t.Run(c.name, func(t *testing.T) {
			in := NewInput()
			opts := testOptions()
			opts.Overrides = c.overrides
			manifests := strings.NewReplacer("SERVICE", c.service, " HOSTPORT", c.hostPort).Replace(controllerBehindService)
			addFile(in, "controller.yaml", []byte(manifests), "edge")
			result, err := Migrate(in, opts)
			if err != nil {
				t.Fatal(err)
			}
			blocksAllClients := strings.Contains(string(result.Config), "::/0")
			if blocksAllClients != c.wantBlocked {
				t.Errorf("blocks all clients: %t, want %t:\n%s", blocksAllClients, c.wantBlocked, result.Config)
			}
			page := string(result.Page().Text())
			unwrapped := strings.Join(strings.Fields(page), " ")
			reportsPrivate := strings.Contains(unwrapped, "only inside the cluster or a tailnet")
			if reportsPrivate != c.wantBlocked {
				t.Errorf("reports a private controller: %t, want %t:\n%s", reportsPrivate, c.wantBlocked, page)
			}
			if c.wantBlocked && result.Ready() {
				t.Error("all clients are blocked, but the report asks for no manual change")
			}
		})
	}
}

// When a private and a public controller are migrated together, each becomes an ingress class. The private class must be blocked by
// its own policy, "<class>-private". Blocking all networks (::/0) would also affect the public class.
func TestOnlyThePrivateOfTwoClassesIsBlocked(t *testing.T) {
	in := NewInput()
	for class, service := range map[string]string{"internal": "type: ClusterIP", "external": "type: LoadBalancer"} {
		// Each controller gets flags that name its class, and is placed in a namespace that is named after the class.
		args := "/nginx-ingress-controller, --ingress-class=" + class + ", --controller-class=example.test/" + class
		fill := strings.NewReplacer("SERVICE", service, " HOSTPORT", "", "/nginx-ingress-controller", args)
		addFile(in, class+".yaml", []byte(fill.Replace(controllerBehindService)), class)
	}
	result, err := Migrate(in, testOptions())
	if err != nil {
		t.Fatal(err)
	}
	generatedConfig := string(result.Config)
	if !strings.Contains(generatedConfig, "headgate-system/internal-private") {
		t.Errorf("the class internal must name its policy:\n%s", generatedConfig)
	}
	if strings.Contains(generatedConfig, "external-private") || strings.Contains(generatedConfig, "::/0") {
		t.Errorf("the class external must not be blocked:\n%s", generatedConfig)
	}
}

const (
	officeOnly = "type: LoadBalancer, loadBalancerSourceRanges: [10.0.0.0/8]"
	tcpPorts   = "/nginx-ingress-controller, --tcp-services-configmap=edge/tcp, --udp-services-configmap=edge/udp"
)

func TestRestrictedPortsStayClosedUntilAccepted(t *testing.T) {
	for service, isRestricted := range map[string]bool{"type: LoadBalancer": false, "type: ClusterIP": true, officeOnly: true} {
		fill := strings.NewReplacer("SERVICE", service, " HOSTPORT", "", "/nginx-ingress-controller", tcpPorts)
		site := "-- controller.yaml --\n" + fill.Replace(controllerBehindService)
		hasPorts := func(r *Report) bool {
			ports := loadGeneratedConfig(t, r).Compat.IngressNginx
			return ports.TCPServices != "" || ports.UDPServices != ""
		}
		result := migrateRepository(t, site)
		at := slices.IndexFunc(result.Findings, func(f Finding) bool { return strings.Contains(f.Message, "TCP and UDP ports") })
		if hasPorts(result) == isRestricted || at >= 0 != isRestricted {
			t.Fatalf("with %s, the findings are %v, and the configuration is:\n%s", service, result.Findings, result.Config)
		}
		for i, f := range result.Findings {
			if isRestricted && i != at && f.Cause != "" && hasPorts(migrateRepository(t, site, f.Cause)) {
				t.Errorf("with %s, accepting %q opens the ports", service, f.Message)
			}
		}
		if isRestricted && !hasPorts(migrateRepository(t, site, result.Findings[at].Cause)) {
			t.Errorf("with %s, --accept does not open the ports", service)
		}
	}
}

func TestLiftingABlockReportsTheSourceRanges(t *testing.T) {
	const cdn = `---
{apiVersion: v1, kind: ConfigMap, metadata: {name: settings}, data: {use-forwarded-headers: "true"}}`
	controller := strings.NewReplacer("SERVICE", officeOnly, " HOSTPORT", "", "/nginx-ingress-controller",
		"/nginx-ingress-controller, --configmap=edge/settings").Replace(controllerBehindService)
	annotated := strings.Replace(controller, "Service\nmetadata: {", "Service\nmetadata: {annotations: {kubernetes.io/elb.acl-id: a}, ", 1)
	for _, manifests := range []string{controller + cdn, annotated} {
		for _, overrides := range [][]string{nil, {"block.cidrs="}} {
			in, options := NewInput(), testOptions()
			options.Overrides = overrides
			addFile(in, "site.yaml", []byte(manifests+"\n---\n"+shopIngress), "edge")
			result, err := Migrate(in, options)
			if err != nil {
				t.Fatal(err)
			}
			namesRanges := slices.ContainsFunc(result.Findings, func(f Finding) bool {
				return f.Level == Different && strings.Contains(f.Message, "(10.0.0.0/8) are not carried over")
			})
			isBlocked := strings.Contains(string(result.Config), "0.0.0.0/0")
			if !namesRanges || isBlocked != (overrides == nil) || isBlocked != strings.Contains(fmt.Sprint(result.Ingresses), "rejects all") {
				t.Errorf("with --set %v, the report is:\n%s\n%s", overrides, result.Page().Text(), result.Config)
			}
		}
	}
}
