//go:build traefik

package migration

import (
	"fmt"
	"os/exec"
	"path/filepath"
	"strings"
	"sync"
	"syscall"
	"testing"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"headgate/test/kit/httpclient"
	"headgate/test/kit/product"
	"headgate/test/kit/testcert"
	"headgate/test/kit/testlog"
)

// This test migrates Helm charts from Traefik to headgate under load, like TestTheMoveInPlace, but with the real Traefik and Helm.
func TestTheMoveInPlaceFromTheRealTraefik(t *testing.T) {
	m := prepareInPlaceMigration(t)
	m.upgrade = func(chart string, values map[string]string) {
		args := []string{"upgrade", "--install", chart, filepath.Join("testdata/charts", chart)}
		for key, value := range values {
			args = append(args, "--set-string", key+"="+value)
		}
		m.helm(args...)
	}
	m.installCharts()
	m.startRealTraefik(append(chartVisits, refusedWiki))
	m.runMigration()
}

func (m *inPlaceMigration) helm(args ...string) {
	m.t.Helper()
	cmd := exec.Command("helm", append(args, "--namespace", "shop")...)
	cmd.Env = []string{"KUBECONFIG=" + m.cluster.KubeconfigPath, "HOME=" + m.t.TempDir()}
	if out, err := cmd.CombinedOutput(); err != nil {
		m.t.Fatalf("helm %s: %v\n%s", args, err, out)
	}
}

func (m *inPlaceMigration) startRealTraefik(visits []visit) {
	t := m.t
	deployment, err := m.cluster.Client.AppsV1().Deployments("shop").Get(t.Context(), "traefik", metav1.GetOptions{})
	product.Must(t, err)
	args := []string{"--global.checkNewVersion=false", "--global.sendAnonymousUsage=false"}
	for _, arg := range deployment.Spec.Template.Spec.Containers[0].Args {
		args = append(args, strings.Replace(arg, ".address=:", ".address="+oldAddress+":", 1))
	}
	log := &testlog.Buffer{}
	cmd := exec.Command("traefik", args...)
	cmd.Env = []string{"KUBECONFIG=" + m.cluster.KubeconfigPath}
	cmd.Stdout = log
	cmd.Stderr = log
	product.Must(t, cmd.Start())
	m.old.stop = sync.OnceFunc(func() {
		_ = cmd.Process.Signal(syscall.SIGTERM)
		if err := cmd.Wait(); err != nil || t.Failed() {
			t.Errorf("Traefik has ended with %v:\n%s", err, log)
		}
	})
	t.Cleanup(m.old.stop)
	transport := httpclient.To(oldAddress).Transport()
	defer transport.CloseIdleConnections()
	for _, v := range visits {
		product.Eventually(t, func() error { return checkResponse(transport, v.url, v.kind) })
	}
}

// Traefik's objects are edited after the migration, while both gateways run. headgate must not serve a request that Traefik rejects.
func TestLaterEditsBesideTheRealTraefik(t *testing.T) {
	run := func(name string, exitCode int, edits []laterEdit, arguments ...string) {
		t.Run(name, func(t *testing.T) {
			m := prepareInPlaceMigration(t)
			m.createObjectsAndMigrate(edits, exitCode, arguments...)
			m.startRealTraefik(nil)
			m.applyAndCheckEdits(edits)
			for _, e := range edits {
				m.awaitStatus(oldAddress, e.request, e.traefik)
			}
		})
	}
	run("routes", 0, editsOfRoutes())

	wiki := traefikIngress("wiki", "wiki")
	// Traefik's flags put the Middleware "staff", which requires a password, on the whole HTTPS entry point.
	run("login on the entry point", 0, []laterEdit{
		{applied: traefikIngress("new", "new"), request: "new/", traefik: 401, headgate: 401},
		{before: wiki, applied: traefikIngress("renamed", "wiki"), deleted: wiki, request: "wiki/", traefik: 401, headgate: 401},
	}, "--entryPoints.web.http.redirections.entryPoint.to=websecure", "--entryPoints.websecure.http.middlewares=shop-staff@kubernetescrd")

	// The default TLSOption requires client certificates. The Ingress www opts out by naming the TLSOption "open".
	options := fmt.Sprintf("---\n{apiVersion: v1, kind: Secret, metadata: {name: ca, namespace: shop}, stringData: {ca.crt: %q}}\n",
		testcert.CertificatePEM(testcert.Issue(nil, "clients"))) +
		traefikObject("TLSOption", "default", "clientAuth: {secretNames: [ca], clientAuthType: RequireAndVerifyClientCert}") +
		traefikObject("TLSOption", "open", "minVersion: VersionTLS12")
	optsOut := strings.Replace(traefikIngress("www", "www"), "annotations: {",
		"annotations: {traefik.ingress.kubernetes.io/router.tls.options: shop-open@kubernetescrd", 1)
	run("client certificates by default", 1, []laterEdit{
		{before: options + optsOut, request: "www/", traefik: 200, headgate: 200},
		{applied: traefikIngress("new", "new"), request: "new/", traefik: 0, headgate: 404},
	})
}
