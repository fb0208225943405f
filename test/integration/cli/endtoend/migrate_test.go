package endtoend

import (
	"encoding/json"
	"fmt"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"headgate/migrate/ingressnginx"
	"headgate/test/kit/apiserver"
	"headgate/test/kit/product"
)

const ingressNginxDeployment = `
apiVersion: apps/v1
kind: Deployment
metadata: {namespace: default, name: nginx}
spec:
  replicas: 2
  selector: {matchLabels: {app: nginx}}
  template:
    metadata: {labels: {app: nginx}}
    spec:
      containers:
      - name: controller
        image: controller
        args: [/nginx-ingress-controller, --configmap=$(POD_NAMESPACE)/nginx, --ingress-class=edge,
            --controller-class=example.com/edge, --watch-namespace=shop]
        env: [{name: POD_NAMESPACE, valueFrom: {fieldRef: {fieldPath: metadata.namespace}}}]
`

// ingressNginxEnvironment is the rest of the cluster to migrate: the controller's settings and Service, and a password-protected
// Ingress. "hunter2" is a secret that no report may contain.
const ingressNginxEnvironment = `
{apiVersion: v1, kind: Namespace, metadata: {name: shop}}
---
{apiVersion: v1, kind: Namespace, metadata: {name: headgate-system}}
---
{apiVersion: v1, kind: ServiceAccount, metadata: {namespace: headgate-system, name: headgate}}
---
{apiVersion: networking.k8s.io/v1, kind: IngressClass, metadata: {name: edge}, spec: {controller: example.com/edge}}
---
{apiVersion: v1, kind: ConfigMap, metadata: {namespace: default, name: nginx},
    data: {whitelist-source-range: 192.0.2.0/24, add-headers: default/headers}}
---
{apiVersion: v1, kind: ConfigMap, metadata: {namespace: default, name: headers}, data: {X-Token: hunter2}}
---
{apiVersion: v1, kind: Secret, metadata: {namespace: shop, name: users}, stringData: {auth: "admin:{PLAIN}hunter2"}}
---
{apiVersion: v1, kind: Service, metadata: {namespace: shop, name: web}, spec: {ports: [{name: http, port: 80}]}}
---
apiVersion: v1
kind: Service
metadata: {namespace: default, name: nginx}
spec:
  type: LoadBalancer
  loadBalancerIP: 192.0.2.50
  loadBalancerClass: example.com/metal
  loadBalancerSourceRanges: [0.0.0.0/0]
  externalTrafficPolicy: Local
  selector: {app: nginx}
  ports: [{name: http, port: 80}, {name: https, port: 443}]
---
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata:
  namespace: shop
  name: admin
  annotations:
    nginx.ingress.kubernetes.io/auth-type: basic
    nginx.ingress.kubernetes.io/auth-secret: users
    nginx.ingress.kubernetes.io/whitelist-source-range: 127.0.0.0/8
spec:
  ingressClassName: edge
  rules: [{host: admin.test, http: {paths: [{path: /, pathType: Prefix, backend: {service: {name: web, port: {name: http}}}}]}}]
---`

// runMigrate runs `headgate migrate ingress-nginx` and returns its report. It returns an error if the output is not JSON or contains
// the secret, or if the exit code contradicts the report.
func runMigrate(outDir string, args ...string) (report ingressnginx.Report, _ error) {
	cmd := exec.Command(product.Binary(), append([]string{"migrate", "ingress-nginx", "-o", "json", "--out", outDir}, args...)...)
	text, err := cmd.CombinedOutput()
	exitedWithZero := err == nil
	leaksSecret := strings.Contains(string(text), "hunter2")
	if json.Unmarshal(text, &report) != nil || exitedWithZero != report.Ready() || leaksSecret {
		return report, fmt.Errorf("exit code %d:\n%s", cmd.ProcessState.ExitCode(), text)
	}
	return report, nil
}

// The configuration that migrate writes must serve the cluster's Ingresses. The cluster must also accept the kubectl commands that the
// report suggests for the cutover (Plan) and for the rollback (Rollback).
func TestMigrateFromACluster(t *testing.T) {
	t.Parallel()
	cluster := apiserver.Start(t)
	openIngress := ingress("web", "web.test", "")
	cluster.Apply(t, ingressNginxDeployment+"---"+ingressNginxEnvironment+openIngress)
	// migrate itself runs as the administrator. The configuration that it writes uses the ServiceAccount's kubeconfig, limitedKubeconfig.
	limitedKubeconfig, outDir := cluster.ServiceAccountKubeconfig(t, "headgate-system", "headgate"), t.TempDir()
	report, err := runMigrate(outDir, "--kubeconfig", cluster.KubeconfigPath, "--set", "kubeconfig="+limitedKubeconfig)
	product.Must(t, err)
	if f := report.Findings; len(f) != 1 || f[0].Subject != "load balancing" || f[0].Level != ingressnginx.Alike {
		t.Errorf("got the findings %v, want only the note on the default balancer", f)
	}
	wantIngresses := []ingressnginx.Ingress{
		{Namespace: "shop", Name: "admin", Hosts: []string{"admin.test"}, Verdict: ingressnginx.Alike},
		{Namespace: "shop", Name: "web", Hosts: []string{"web.test"}, Verdict: ingressnginx.Alike},
	}
	if fmt.Sprint(report.Ingresses) != fmt.Sprint(wantIngresses) {
		t.Errorf("got the Ingresses %+v, want %+v", report.Ingresses, wantIngresses)
	}

	cluster.Apply(t, product.Read(t, filepath.Join(outDir, "rbac.yaml")))
	g := &gateway{product.NewGateway(t, "manifests: []\n"+product.Read(t, filepath.Join(outDir, "headgate.yaml"))), t}
	g.Start()
	t.Cleanup(g.stop)
	// The client is on loopback, so the ConfigMap's source range rejects it. The Ingress "admin" has its own range, which admits the client,
	// but it asks for a password.
	g.awaitStatusCode("http://web.test/", http.StatusForbidden)
	g.awaitStatusCode("http://admin.test/", http.StatusUnauthorized)

	runSteps := func(steps []ingressnginx.Step, want string) {
		t.Helper()
		for _, step := range steps {
			for _, line := range step.Lines {
				if !strings.Contains(line, " patch ") && !strings.Contains(line, " scale ") {
					continue
				}
				cmd := exec.Command("sh", "-c", line)
				cmd.Env = append(os.Environ(), "KUBECONFIG="+cluster.KubeconfigPath, "HOME="+outDir)
				if text, err := cmd.CombinedOutput(); err != nil {
					t.Fatalf("%s: %v\n%s", line, err, text)
				}
			}
		}
		if got := stateOfIngressNginx(t, cluster); got != want {
			t.Errorf("got %s, want %s", got, want)
		}
	}
	runSteps(report.Plan, "0 --update-status=false ClusterIP")
	runSteps(report.Rollback, "2 --update-status=true LoadBalancer 192.0.2.50 example.com/metal Local [0.0.0.0/0]")

	// Run migrate again, this time with headgate's standard roles instead of as the administrator, and with the controller's Deployment in
	// a file.
	cluster.Apply(t, product.Read(t, "../../../../packaging/rbac.yaml"))
	file := filepath.Join(outDir, "controller.yaml")
	product.Replace(t, file, ingressNginxDeployment)
	product.Eventually(t, func() (err error) { // the API server takes a moment to apply new roles
		report, err = runMigrate(outDir, "--force", "--kubeconfig", limitedKubeconfig, file)
		return err
	})
	isAboutNetworkPolicies := func(f ingressnginx.Finding) bool { return f.Subject == "networkpolicies" }
	if report.Summary.Alike != 2 || !slices.ContainsFunc(report.Findings, isAboutNetworkPolicies) {
		t.Errorf("got %v and %v", report.Summary, report.Findings)
	}
}

func stateOfIngressNginx(t *testing.T, cluster *apiserver.Cluster) string {
	t.Helper()
	deployment, err := cluster.Client.AppsV1().Deployments("default").Get(t.Context(), "nginx", metav1.GetOptions{})
	product.Must(t, err)
	service, err := cluster.Client.CoreV1().Services("default").Get(t.Context(), "nginx", metav1.GetOptions{})
	product.Must(t, err)
	args := deployment.Spec.Template.Spec.Containers[0].Args
	state := fmt.Sprintf("%d %s %s", *deployment.Spec.Replicas, args[len(args)-1], service.Spec.Type)
	if service.Spec.Type == corev1.ServiceTypeLoadBalancer && service.Spec.LoadBalancerClass != nil {
		state += fmt.Sprintf(" %s %s %s %v", service.Spec.LoadBalancerIP, *service.Spec.LoadBalancerClass, service.Spec.ExternalTrafficPolicy,
			service.Spec.LoadBalancerSourceRanges)
	}
	return state
}
