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
const aroundIngressNginx = `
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
func migrateInto(out string, args ...string) (report ingressnginx.Report, _ error) {
	cmd := exec.Command(product.Binary(), append([]string{"migrate", "ingress-nginx", "-o", "json", "--out", out}, args...)...)
	text, err := cmd.CombinedOutput()
	if json.Unmarshal(text, &report) != nil || (err == nil) != report.Ready() || strings.Contains(string(text), "hunter2") {
		return report, fmt.Errorf("exit code %d:\n%s", cmd.ProcessState.ExitCode(), text)
	}
	return report, nil
}

// The configuration that migrate writes must serve the cluster's Ingresses. The cluster must also accept the kubectl commands that the
// report suggests for the cutover (Plan) and for the rollback (WayBack).
func TestMigrateFromACluster(t *testing.T) {
	t.Parallel()
	cluster := apiserver.Start(t)
	cluster.Apply(t, ingressNginxDeployment+"---"+aroundIngressNginx+ingress("web", "web.test", ""))
	limited, out := cluster.ServiceAccountKubeconfig(t, "headgate-system", "headgate"), t.TempDir()
	report, err := migrateInto(out, "--kubeconfig", cluster.KubeconfigPath, "--set", "kubeconfig="+limited)
	product.Must(t, err)
	// Expect no findings. "alike" means that headgate serves the Ingress in the same way as ingress-nginx.
	if got := fmt.Sprint(report.Findings, report.Ingresses); got != "[] [{ shop admin  [admin.test] alike []} { shop web  [web.test] alike []}]" {
		t.Errorf("got %s", got)
	}

	cluster.Apply(t, product.Read(t, filepath.Join(out, "rbac.yaml")))
	g := &gateway{product.NewGateway(t, "manifests: []\n"+product.Read(t, filepath.Join(out, "headgate.yaml"))), t}
	g.Start()
	t.Cleanup(g.stop)
	g.answers("http://web.test/", http.StatusForbidden)
	g.answers("http://admin.test/", http.StatusUnauthorized)

	// runSteps runs the kubectl patch and scale commands of the steps, and compares the result of stateOfIngressNginx with want.
	follow := func(steps []ingressnginx.Step, want string) {
		t.Helper()
		for _, step := range steps {
			for _, line := range step.Lines {
				if !strings.Contains(line, " patch ") && !strings.Contains(line, " scale ") {
					continue
				}
				cmd := exec.Command("sh", "-c", line)
				cmd.Env = append(os.Environ(), "KUBECONFIG="+cluster.KubeconfigPath, "HOME="+out)
				if text, err := cmd.CombinedOutput(); err != nil {
					t.Fatalf("%s: %v\n%s", line, err, text)
				}
			}
		}
		if got := stateOfIngressNginx(t, cluster); got != want {
			t.Errorf("got %s, want %s", got, want)
		}
	}
	follow(report.Plan, "0 --update-status=false ClusterIP")
	follow(report.WayBack, "2 --update-status=true LoadBalancer 192.0.2.50 example.com/metal Local [0.0.0.0/0]")

	// With a restricted account, the report names the resources that migrate could not read.
	cluster.Apply(t, product.Read(t, "../../../../packaging/rbac.yaml"))
	file := filepath.Join(out, "controller.yaml")
	product.Replace(t, file, ingressNginxDeployment)
	product.Eventually(t, func() (err error) { // the API server takes a moment to apply new roles
		report, err = migrateInto(out, "--force", "--kubeconfig", limited, file)
		return err
	})
	if report.Summary.Alike != 2 || !slices.ContainsFunc(report.Findings, func(f ingressnginx.Finding) bool { return f.Subject == "networkpolicies" }) {
		t.Errorf("got %v and %v", report.Summary, report.Findings)
	}
}

// stateOfIngressNginx returns the controller's replica count, its last argument, and the type and load balancer settings of its Service.
func stateOfIngressNginx(t *testing.T, cluster *apiserver.Cluster) string {
	t.Helper()
	d, err := cluster.Client.AppsV1().Deployments("default").Get(t.Context(), "nginx", metav1.GetOptions{})
	product.Must(t, err)
	s, err := cluster.Client.CoreV1().Services("default").Get(t.Context(), "nginx", metav1.GetOptions{})
	product.Must(t, err)
	args := d.Spec.Template.Spec.Containers[0].Args
	state := fmt.Sprintf("%d %s %s", *d.Spec.Replicas, args[len(args)-1], s.Spec.Type)
	if s.Spec.Type == corev1.ServiceTypeLoadBalancer && s.Spec.LoadBalancerClass != nil {
		state += fmt.Sprintf(" %s %s %s %v", s.Spec.LoadBalancerIP, *s.Spec.LoadBalancerClass, s.Spec.ExternalTrafficPolicy, s.Spec.LoadBalancerSourceRanges)
	}
	return state
}
