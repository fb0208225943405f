package ingressnginx

import (
	"strings"
	"testing"
)

// controllerBehindService is the template of an ingress-nginx installation. Tests replace SERVICE with fields of the Service's spec,
// and HOSTPORT with an optional hostPort field.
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
func TestAPrivateControllerStaysClosed(t *testing.T) {
	for _, c := range []struct {
		name, service, hostPort string
		set                     []string
		closed                  bool
	}{
		{name: "ClusterIP", service: "type: ClusterIP", closed: true},
		{name: "tailnet", service: "type: LoadBalancer, loadBalancerClass: tailscale", closed: true},
		{name: "load balancer", service: "type: LoadBalancer"},
		{name: "port of the node", service: "type: ClusterIP", hostPort: ", hostPort: 80"},
		{name: "opened by a person", service: "type: ClusterIP", set: []string{"block.cidrs="}},
	} {
		t.Run(c.name, func(t *testing.T) {
			in, o := NewInput(), options()
			o.Set = c.set
			manifests := strings.NewReplacer("SERVICE", c.service, " HOSTPORT", c.hostPort).Replace(controllerBehindService)
			in.AddFile("controller.yaml", []byte(manifests), "edge")
			r, err := Migrate(in, o)
			if err != nil {
				t.Fatal(err)
			}
			blocks := strings.Contains(string(r.Config), "::/0")
			reports := strings.Contains(strings.Join(strings.Fields(string(r.Page().Text())), " "), "only inside the cluster or a tailnet")
			if blocks != c.closed || reports != c.closed || c.closed && r.Ready() {
				t.Errorf("blocks all clients: %t, reports it: %t, want %t:\n%s\n%s", blocks, reports, c.closed, r.Config, r.Page().Text())
			}
		})
	}
}

// When a private and a public controller are migrated together, each becomes an ingress class. The private class must be blocked by
// its own policy, "<class>-private". Blocking all networks (::/0) would also affect the public class.
func TestOnlyThePrivateOneOfTwoClassesIsClosed(t *testing.T) {
	in := NewInput()
	for class, service := range map[string]string{"internal": "type: ClusterIP", "external": "type: LoadBalancer"} {
		args := "/nginx-ingress-controller, --ingress-class=" + class + ", --controller-class=example.test/" + class
		fill := strings.NewReplacer("SERVICE", service, " HOSTPORT", "", "/nginx-ingress-controller", args)
		in.AddFile(class+".yaml", []byte(fill.Replace(controllerBehindService)), class)
	}
	r, err := Migrate(in, options())
	if err != nil {
		t.Fatal(err)
	}
	written := string(r.Config)
	if !strings.Contains(written, "headgate-system/internal-private") || strings.Contains(written, "external-private") ||
		strings.Contains(written, "::/0") {
		t.Errorf("only the class internal must name a policy:\n%s", written)
	}
}
