package netpol_test

import (
	"fmt"
	"strings"
	"testing"

	"sigs.k8s.io/yaml"

	"headgate/gateway/snapshot"
	"headgate/migrate/netpol"
)

const (
	service  = `{apiVersion: v1, kind: Service, metadata: {name: web}, spec: {selector: {app: web}, ports: [{port: 80, targetPort: 8080}]}}`
	workload = `{apiVersion: apps/v1, kind: StatefulSet, metadata: {name: web}, spec: {template: {
		metadata: {labels: {app: web, tier: front}}, spec: {containers: [{name: web, ports: [{name: http, containerPort: 8080}]}]}}}}`
	fromOldGateway = `{from: [{namespaceSelector: {matchLabels: {name: ingress}}}]}`
	bothEdges      = `from: [{ipBlock: {cidr: 192.0.2.0/24}}]`
)

// networkPolicy returns the YAML of a standard NetworkPolicy with the given pod selector and ingress rules.
func policy(selector string, rules ...string) string {
	const format = `{apiVersion: networking.k8s.io/v1, kind: NetworkPolicy, metadata: {name: p}, spec: {podSelector: {%s}, ingress: [%s]}}`
	return fmt.Sprintf(format, selector, strings.Join(rules, ", "))
}

func foreign(apiVersion, kind, spec string) string {
	return fmt.Sprintf(`{apiVersion: %s, kind: %s, metadata: {name: p}, spec: {%s}}`, apiVersion, kind, spec)
}

// review loads the YAML objects, and checks whether the edge hosts (headgate's machines, whose addresses are in members) can reach
// port 80 of the Service shop/web. It returns the levels of the findings, separated by spaces.
func review(t *testing.T, members []string, objects ...string) string {
	t.Helper()
	policies := netpol.New()
	policies.SetEdgeHosts(members)
	for _, object := range objects {
		manifest, err := yaml.YAMLToJSON([]byte(object))
		if err != nil {
			t.Fatal(err)
		}
		policies.Add("shop", manifest)
	}
	var levels []string
	for _, f := range policies.Review(snapshot.Key{Namespace: "shop", Name: "web"}, netpol.Port{Number: 80}) {
		levels = append(levels, string(f.Level))
	}
	return strings.Join(levels, " ")
}

// Each policy is reviewed twice: with and without the StatefulSet in the input. Without it, the pods' label "tier" and the name of
// their port are unknown, so a policy that depends on them must be left to the user for review.
func TestPoliciesThatLockTheEdgeHostsOut(t *testing.T) {
	const admitted, lockedOut, notJudged = "", "notServed", "different"
	const cilium, calico = "cilium.io/v2", "crd.projectcalico.org/v1"
	const front = "matchLabels: {tier: front}"
	for name, c := range map[string]struct{ policy, withWorkload, withoutWorkload string }{
		"only the old gateway":    {policy("", fromOldGateway), lockedOut, lockedOut},
		"no rule":                 {policy(""), lockedOut, lockedOut},
		"all clients":             {policy("", "{}"), admitted, admitted},
		"another port is open":    {policy("", fromOldGateway, "{ports: [{port: 9090}]}"), lockedOut, lockedOut},
		"the Service's own port":  {policy("", "{ports: [{port: 80}]}"), lockedOut, lockedOut},
		"the port over UDP":       {policy("", "{ports: [{port: 8080, protocol: UDP}]}"), lockedOut, lockedOut},
		"a range of ports":        {policy("", "{"+bothEdges+", ports: [{port: 8000, endPort: 9000}]}"), admitted, admitted},
		"a named port":            {policy("", "{"+bothEdges+", ports: [{port: http}]}"), admitted, notJudged},
		"one of two edge hosts":   {policy("", "{from: [{ipBlock: {cidr: 192.0.2.0/24, except: [192.0.2.2/32]}}]}"), lockedOut, lockedOut},
		"a label of the pods":     {policy(front, fromOldGateway), lockedOut, notJudged},
		"all clients, by a label": {policy(front, "{}"), admitted, admitted},
		"other pods":              {policy("matchLabels: {app: db}"), admitted, admitted},
		"only egress":             {foreign("networking.k8s.io/v1", "NetworkPolicy", "policyTypes: [Egress]"), admitted, admitted},
		"an invalid policy":       {foreign("networking.k8s.io/v1", "NetworkPolicy", "ingress: all"), notJudged, notJudged},
		"Cilium":                  {foreign(cilium, "CiliumNetworkPolicy", "ingress: [{}]"), notJudged, notJudged},
		"Cilium, for egress":      {foreign(cilium, "CiliumNetworkPolicy", "egress: [{}]"), admitted, admitted},
		"Cilium, for other pods": {
			foreign(cilium, "CiliumNetworkPolicy", "endpointSelector: {matchLabels: {app: db}}, ingress: [{}]"), admitted, admitted,
		},
		"Calico": {foreign(calico, "GlobalNetworkPolicy", "types: [Ingress]"), notJudged, notJudged},
	} {
		members := []string{"192.0.2.1", "192.0.2.2:7946"}
		if got := review(t, members, service, workload, c.policy); got != c.withWorkload {
			t.Errorf("%s: got %q, want %q", name, got, c.withWorkload)
		}
		if got := review(t, members, service, c.policy); got != c.withoutWorkload {
			t.Errorf("%s, without the workload: got %q, want %q", name, got, c.withoutWorkload)
		}
	}
}

func TestAnAddressRuleIsNotJudgedWhileTheEdgeHostsAreUnknown(t *testing.T) {
	for rule, want := range map[string]string{
		"{" + bothEdges + "}":                    "different",
		"{from: [{ipBlock: {cidr: 0.0.0.0/0}}]}": "",
		fromOldGateway:                           "notServed",
	} {
		if got := review(t, nil, service, policy("", rule)); got != want {
			t.Errorf("%s: got %q, want %q", rule, got, want)
		}
	}
}
