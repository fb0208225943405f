package endtoend

import (
	"encoding/json"
	"fmt"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"headgate/gateway/snapshot"
	"headgate/migrate/netpol"
	"headgate/migrate/report"
	"headgate/test/kit/apiserver"
	"headgate/test/kit/product"
)

// statefulBackend is a Service whose pods are blocked by a NetworkPolicy. The policy selects a label that appears only in the
// StatefulSet's pod template, not in the Service's selector. A Traefik Ingress routes to the Service.
const statefulBackend = `
{apiVersion: v1, kind: Service, metadata: {namespace: shop, name: web}, spec: {selector: {app: web}, ports: [{name: http, port: 80}]}}
---
apiVersion: apps/v1
kind: StatefulSet
metadata: {namespace: shop, name: web}
spec:
  selector: {matchLabels: {app: web}}
  template:
    metadata: {labels: {app: web, tier: front}}
    spec: {containers: [{name: web, image: web}]}
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata: {namespace: shop, name: deny}
spec: {podSelector: {matchLabels: {tier: front}}}
---
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata: {namespace: shop, name: behind-traefik}
spec:
  ingressClassName: traefik
  rules: [{host: traefik.test, http: {paths: [{path: /, pathType: Prefix, backend: {service: {name: web, port: {number: 80}}}}]}}]
`

// roleWithoutPolicies gives the ServiceAccount "headgate" a role that may read neither StatefulSets nor the network policies of a CNI.
const roleWithoutPolicies = `
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata: {name: migration}
rules:
- {apiGroups: ["", networking.k8s.io, discovery.k8s.io, admissionregistration.k8s.io], resources: ["*"], verbs: [get, list]}
- {apiGroups: [apps], resources: [deployments, daemonsets], verbs: [list]}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata: {name: migration}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: migration}
subjects: [{kind: ServiceAccount, namespace: headgate-system, name: headgate}]
`

// stoppedCalicoServer registers Calico's own API server with a Service that does not exist, so the discovery of its group fails.
const stoppedCalicoServer = `
apiVersion: apiregistration.k8s.io/v1
kind: APIService
metadata: {name: v3.projectcalico.org}
spec: {group: projectcalico.org, version: v3, groupPriorityMinimum: 100, versionPriority: 100, service: {namespace: shop, name: missing}}
`

// ciliumEgressPolicy has the same name as a policy that installCNIPolicies creates in the cluster. Unlike that policy, it restricts only
// outgoing traffic, so it causes no finding.
const ciliumEgressPolicy = `
{apiVersion: cilium.io/v2, kind: CiliumNetworkPolicy, metadata: {namespace: shop, name: deny}, spec: {egress: [{}]}}
`

// headgate runs outside the cluster, so network policies may keep it from reaching pods. `headgate migrate` must warn about them. It
// evaluates Kubernetes NetworkPolicies, and reports CNI-specific policies and resources that it cannot read.
func TestMigrateReadsTheNetworkPoliciesOfACluster(t *testing.T) {
	t.Parallel()
	cluster := apiserver.Start(t)
	cluster.Apply(t, ingressNginxDeployment+"---"+ingressNginxEnvironment+statefulBackend+"---"+roleWithoutPolicies)
	// Each expectation is the beginning of a finding in the form "SUBJECT: MESSAGE". The finding about shop/web has an empty subject. The
	// administrator can read every policy. The limited user has roleWithoutPolicies, and gets a finding for each unreadable kind.
	wantAsAdmin := []string{": the pods of Service shop/web reject connections from the edge hosts because of NetworkPolicy deny"}
	wantAsLimitedUser := []string{"statefulsets: these objects were not examined"}
	for _, kind := range installCNIPolicies(t, cluster) {
		name := "deny"
		if kind.Namespaced {
			name = "shop/deny"
		}
		wantAsAdmin = append(wantAsAdmin, kind.Name+" "+name+": its effect is unknown")
		wantAsLimitedUser = append(wantAsLimitedUser, kind.Resource+"."+kind.Group+": these objects were not examined")
	}
	limitedKubeconfig := cluster.ServiceAccountKubeconfig(t, "headgate-system", "headgate")
	file := filepath.Join(t.TempDir(), "policy.yaml")
	product.Replace(t, file, ciliumEgressPolicy)

	forBothCommands(t, "every kind is read", func(t *testing.T, command string) {
		findings, err := migrationFindings(t, wantAsAdmin, command, "--kubeconfig", cluster.KubeconfigPath)
		product.Must(t, err)
		if strings.Contains(findings, "projectcalico.org") {
			t.Errorf("a kind that is not installed is reported:\n%s", findings)
		}
	})
	forBothCommands(t, "a file wins over the cluster", func(t *testing.T, command string) {
		findings, err := migrationFindings(t, nil, command, "--kubeconfig", cluster.KubeconfigPath, file)
		product.Must(t, err)
		if strings.Contains(findings, "CiliumNetworkPolicy") {
			t.Errorf("the policy of the cluster is reported, although a file replaces it:\n%s", findings)
		}
	})
	forBothCommands(t, "forbidden kinds", func(t *testing.T, command string) {
		_, err := migrationFindings(t, wantAsLimitedUser, command, "--kubeconfig", limitedKubeconfig)
		product.Must(t, err)
	})

	cluster.Apply(t, stoppedCalicoServer)
	wantAsAdmin = append(wantAsAdmin, "globalnetworkpolicies.projectcalico.org: these objects were not examined")
	forBothCommands(t, "an API group is unavailable", func(t *testing.T, command string) {
		product.Eventually(t, func() error { // the API server takes a moment to add the group to its discovery
			_, err := migrationFindings(t, wantAsAdmin, command, "--kubeconfig", cluster.KubeconfigPath)
			return err
		})
	})
}

// forBothCommands runs a subtest for `migrate ingress-nginx` and one for `migrate traefik`. Traefik represents all the other gateways
// that migrate converts from.
func forBothCommands(t *testing.T, name string, test func(t *testing.T, command string)) {
	for _, command := range []string{"ingress-nginx", "traefik"} {
		t.Run(name+"/"+command, func(t *testing.T) { test(t, command) })
	}
}

// installCNIPolicies installs a CRD for each CNI-specific kind of network policy, and creates one policy of each kind. All are named
// "deny", like the Kubernetes NetworkPolicy, so that code which ignores the API group would mix them up.
func installCNIPolicies(t *testing.T, cluster *apiserver.Cluster) (kinds []snapshot.Kind) {
	for _, k := range netpol.PolicyKinds() {
		// The Kubernetes kind is built in. projectcalico.org belongs to Calico's own API server, which the test registers later.
		if k.Group != "networking.k8s.io" && k.Group != "projectcalico.org" {
			kinds = append(kinds, snapshot.Kind{
				Name: k.Kind, Group: k.Group, Version: "v2", Resource: k.Resource, Namespaced: !k.ClusterScoped, IsCustomResource: true,
			})
		}
	}
	cluster.Install(t, kinds...)
	for _, kind := range kinds {
		metadata := "{name: deny}"
		if kind.Namespaced {
			metadata = "{namespace: shop, name: deny}"
		}
		cluster.Apply(t, fmt.Sprintf("apiVersion: %s\nkind: %s\nmetadata: %s\nspec: {}\n", kind.APIVersion(), kind.Name, metadata))
	}
	return kinds
}

// migrationFindings runs headgate migrate, and returns its findings as lines of the form "SUBJECT: MESSAGE". It returns an error unless the
// command exits with 1 and each wanted text is the beginning of a line.
func migrationFindings(t *testing.T, wanted []string, args ...string) (string, error) {
	cmd := exec.Command(product.Binary(), slices.Concat([]string{"migrate"}, args, []string{"-o", "json", "--out", t.TempDir()})...)
	output, _ := cmd.CombinedOutput() // the exit code is checked below
	var result struct {
		Findings          []report.Finding
		Ingresses, Routes []report.Route
	}
	if cmd.ProcessState.ExitCode() != 1 || json.Unmarshal(output, &result) != nil {
		return "", fmt.Errorf("exit code %d:\n%s", cmd.ProcessState.ExitCode(), output)
	}
	for _, route := range slices.Concat(result.Ingresses, result.Routes) {
		result.Findings = append(result.Findings, route.Findings...)
	}
	var lines []string
	for _, f := range result.Findings {
		lines = append(lines, f.Subject+": "+f.Message)
	}
	findings := strings.Join(lines, "\n")
	for _, text := range wanted {
		if !strings.Contains("\n"+findings, "\n"+text) {
			return "", fmt.Errorf("no finding begins with %q:\n%s", text, findings)
		}
	}
	return findings, nil
}
