package manifests

import (
	"strings"
	"testing"

	"headgate/gateway/snapshot"
)

func kindNames() string {
	var names []string
	for _, k := range snapshot.Kinds() {
		names = append(names, k.Name)
	}
	return strings.Join(names, ", ")
}

func TestNodesAndBlocksThatAreLeftOut(t *testing.T) {
	for text, want := range map[string]string{
		`apiVersion: v1, kind: Node, spec: {podCIDRs: [10.244.1.0]}`:                                                     `spec.podCIDRs[0]: "10.244.1.0" is not a network`,
		`apiVersion: v1, kind: Node, status: {addresses: [{type: InternalIP, address: n1}]}`:                             `status.addresses[0].address: "n1" is not an IP address`,
		`apiVersion: cilium.io/v1, kind: CiliumNode`:                                                                     "write apiVersion: cilium.io/v2",
		`apiVersion: cilium.io/v2, kind: CiliumNode, spec: {ipam: {podCIDRs: 10.0.0.0/24}}`:                              "spec.ipam.podCIDRs: is of type string: write a list",
		`apiVersion: crd.projectcalico.org/v1, kind: BlockAffinity, spec: {node: n1, cidr: 10.0.0.0/26, state: pending}`: "",
	} {
		r := parse("a.yaml", []byte("---\n{metadata: {name: n1}, "+text+"}"))
		got := ""
		for _, f := range r.faults {
			got += f.Message
		}
		if len(r.objects) > 0 || !strings.Contains(got, want) || (want == "" && got != "") {
			t.Errorf("%s: %d objects and %q, want none and %q", text, len(r.objects), got, want)
		}
	}
}

func TestGatewayAPI(t *testing.T) {
	for text, want := range map[string]string{
		`v1beta1, kind: HTTPRoute, spec: {parentRefs: [{name: web}]}`: "",
		`v1alpha2, kind: TCPRoute, spec: {parentRefs: [{name: web}]}`: "",
		`v1alpha2, kind: BackendTLSPolicy`:                            "write apiVersion: gateway.networking.k8s.io/v1",
		`v1, kind: HttpRoute`:                                         "kind: HTTPRoute",
		`v1, kind: HTTPRoute, spec: {rules: [{filter: []}]}`:          "spec.rules[0].filter",
		`v1, kind: Gateway, spec: {listeners: [{port: http}]}`:        "port: is of type string",
		`v1, kind: Gateway`:                                           "spec.gatewayClassName: is missing",
		`v1, kind: BackendTLSPolicy, spec: {targetRefs: [{name: a}]}`: "spec.targetRefs[0].kind: is missing",
	} {
		r := parse("a.yaml", []byte("---\n{metadata: {name: a}, apiVersion: gateway.networking.k8s.io/"+text+"}"))
		got := ""
		for _, f := range r.faults {
			got += f.Message
		}
		if (len(r.objects) == 1) != (want == "") || !strings.Contains(got, want) {
			t.Errorf("%s: %d objects and %q, want %q", text, len(r.objects), got, want)
		}
	}
}
