package ingressnginx

import (
	"strings"
	"testing"
)

const (
	webIngress = `---
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata: {namespace: shop, name: web}
spec: {ingressClassName: nginx, defaultBackend: {service: {name: web, port: {number: 80}}}}
`
	webService = `---
apiVersion: v1
kind: Service
metadata: {namespace: shop, name: web}
spec: {selector: {app: web}, ports: [{name: tcp, port: 80}, {name: udp, port: 80, protocol: UDP}]}
`
	webPortConfigMap = `---
{apiVersion: v1, kind: ConfigMap, metadata: {name: ports}, data: {"5000": "shop/web:80"}}
`
	denyAll = `---
{apiVersion: networking.k8s.io/v1, kind: NetworkPolicy, metadata: {namespace: shop, name: deny}, spec: {podSelector: {}}}
`
	allowTCP = `---
{apiVersion: networking.k8s.io/v1, kind: NetworkPolicy, metadata: {namespace: shop, name: tcp}, spec: {ingress: [{ports: [{port: 80}]}]}}
`
	twoCiliumPolicies = `---
{apiVersion: cilium.io/v2, kind: CiliumNetworkPolicy, metadata: {namespace: shop, name: first}, spec: {ingress: [{}]}}
---
{apiVersion: cilium.io/v2, kind: CiliumNetworkPolicy, metadata: {namespace: shop, name: second}, spec: {ingress: [{}]}}
`
)

// headgate runs on edge hosts outside the cluster, so a network policy may block its connections to the backend pods. The migration
// report must warn about such policies, and name each policy that it cannot evaluate.
func TestNetworkPoliciesAreReported(t *testing.T) {
	const blocked = "the pods of Service shop/web reject connections from the edge hosts"
	for _, c := range []struct{ name, extraFlag, objects, wantInReport string }{
		{name: "the second of two policies", objects: webIngress + webService + twoCiliumPolicies, wantInReport: "shop/second: its effect"},
		{name: "the files lack the Service", objects: webIngress + denyAll, wantInReport: blocked},
		{
			name: "TCP port", extraFlag: ", --tcp-services-configmap=edge/ports", objects: webPortConfigMap + webService + denyAll,
			wantInReport: blocked,
		},
		{
			// The policy allows port 80 only for TCP, so UDP is blocked.
			name: "UDP port", extraFlag: ", --udp-services-configmap=edge/ports", objects: webPortConfigMap + webService + allowTCP,
			wantInReport: blocked,
		},
	} {
		t.Run(c.name, func(t *testing.T) {
			fill := strings.NewReplacer("SERVICE", "type: LoadBalancer", " HOSTPORT", "", controllerBinary, controllerBinary+c.extraFlag)
			in := NewInput()
			const defaultNamespace = "edge"
			addFile(in, "all.yaml", []byte(fill.Replace(controllerBehindService)+c.objects), defaultNamespace)
			r, err := Migrate(in, testOptions())
			if err != nil {
				t.Fatal(err)
			}
			text := string(r.Page().Text())
			// Collapse white space, because the report wraps its lines.
			if !strings.Contains(strings.Join(strings.Fields(text), " "), c.wantInReport) {
				t.Errorf("the report lacks %q:\n%s", c.wantInReport, text)
			}
		})
	}
}
