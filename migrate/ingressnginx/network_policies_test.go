package ingressnginx

import (
	"strings"
	"testing"
)

const (
	ingressOfWeb = `---
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata: {namespace: shop, name: web}
spec: {ingressClassName: nginx, defaultBackend: {service: {name: web, port: {number: 80}}}}
`
	serviceOfWeb = `---
apiVersion: v1
kind: Service
metadata: {namespace: shop, name: web}
spec: {selector: {app: web}, ports: [{name: tcp, port: 80}, {name: udp, port: 80, protocol: UDP}]}
`
	// webPortConfigMap exposes the Service on port 5000, in the format of ingress-nginx's tcp-services and udp-services.
	portMapOfWeb = `---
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
// report must warn about such policies, and name each policy that it cannot evaluate ("not judged").
func TestNetworkPoliciesAreReported(t *testing.T) {
	const blocked = "the pods of Service shop/web admit no edge host"
	for _, c := range []struct{ name, flag, objects, want string }{
		{name: "the second of two policies", objects: ingressOfWeb + serviceOfWeb + twoCiliumPolicies, want: "shop/second: not judged"},
		{name: "the files lack the Service", objects: ingressOfWeb + denyAll, want: blocked},
		{name: "TCP port", flag: ", --tcp-services-configmap=edge/ports", objects: portMapOfWeb + serviceOfWeb + denyAll, want: blocked},
		{name: "UDP port", flag: ", --udp-services-configmap=edge/ports", objects: portMapOfWeb + serviceOfWeb + allowTCP, want: blocked},
	} {
		t.Run(c.name, func(t *testing.T) {
			// Fill in the manifest template of the controller: a LoadBalancer Service, no host port, and the extra flag.
			fill := strings.NewReplacer("SERVICE", "type: LoadBalancer", " HOSTPORT", "", program, program+c.flag)
			in := NewInput()
			in.AddFile("all.yaml", []byte(fill.Replace(controllerBehindService)+c.objects), "edge")
			r, err := Migrate(in, options())
			if err != nil {
				t.Fatal(err)
			}
			text := string(r.Page().Text())
			// Collapse white space, because the report wraps its lines.
			if !strings.Contains(strings.Join(strings.Fields(text), " "), c.want) {
				t.Errorf("the report lacks %q:\n%s", c.want, text)
			}
		})
	}
}
