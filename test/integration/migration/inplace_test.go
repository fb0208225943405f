package migration

import (
	"crypto/tls"
	"fmt"
	"maps"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"text/template"

	networkingv1 "k8s.io/api/networking/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"sigs.k8s.io/yaml"

	"headgate/test/kit/apiserver"
	"headgate/test/kit/httpclient"
	"headgate/test/kit/product"
	"headgate/test/kit/testcert"
)

// TestTheMoveInPlace migrates the Helm charts in testdata/charts from Traefik to headgate under load. "In place" means that headgate
// serves the charts' existing Ingresses instead of converted copies, so later chart upgrades still take effect.
// A plain nginx stands in for Traefik, and Go's templates for Helm. `make test-traefik` runs the same steps with the real programs.
func TestTheMoveInPlace(t *testing.T) {
	m := prepareInPlaceMigration(t)
	m.upgrade = func(chart string, values map[string]string) { m.cluster.Apply(t, renderChart(t, chart, values)) }
	m.installCharts()
	m.old = startOldGateway(t, m.fakeTraefikSite())
	m.runMigration()
}

// inPlaceMigration is the test's environment: a cluster with Traefik's objects and the test charts, and a headgate host.
// Traefik (old) listens on oldAddress, and headgate (edge) on newAddress.
type inPlaceMigration struct {
	*operator
	certificate *tls.Certificate
	// pods has the address of each chart's backend.
	pods map[string]string
	// upgrade installs or upgrades a chart, like `helm upgrade --install`.
	upgrade func(chart string, values map[string]string)
}

func prepareInPlaceMigration(t *testing.T) *inPlaceMigration {
	addLoopbackAddresses(t, oldAddress, newAddress)
	m := &inPlaceMigration{operator: &operator{t: t, cluster: apiserver.Start(t), edge: product.NewGateway(t, "")}, pods: map[string]string{}}
	m.certificate = testcert.Issue(testcert.Issue(nil, "authority"), "wildcard", "*.example.test")
	installTraefikCRDs(t, m.cluster)
	m.cluster.InstallGatewayAPI(t, apiserver.Standard)
	crd, err := exec.Command(product.Binary(), "crd").Output()
	product.Must(t, err)
	m.cluster.Apply(t, string(crd))
	m.cluster.AwaitResource(t, "headgate.io/v1alpha1", "edgepolicies")
	m.cluster.Apply(t, product.Read(t, "testdata/traefik.yaml")+product.TLSSecret("wildcard, namespace: shop", m.certificate))
	return m
}

// installTraefikCRDs installs Traefik's kinds without their schemas.
func installTraefikCRDs(t *testing.T, cluster *apiserver.Cluster) {
	const kinds = "IngressRoute IngressRouteTCP IngressRouteUDP Middleware MiddlewareTCP TraefikService ServersTransport " +
		"ServersTransportTCP TLSOption TLSStore"
	for kind := range strings.FieldsSeq(kinds) {
		plural := strings.ToLower(kind) + "s"
		cluster.Apply(t, `
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata: {name: `+plural+`.traefik.io}
spec:
  group: traefik.io
  scope: Namespaced
  names: {plural: `+plural+`, kind: `+kind+`}
  versions:
  - {name: v1alpha1, served: true, storage: true, schema: {openAPIV3Schema: {type: object, x-kubernetes-preserve-unknown-fields: true}}}
`)
	}
	for kind := range strings.FieldsSeq(kinds) {
		cluster.AwaitResource(t, "traefik.io/v1alpha1", strings.ToLower(kind)+"s")
	}
}

func (m *inPlaceMigration) installCharts() {
	for i, name := range []string{"shop", "wiki", "api"} {
		m.upgrade(name, nil)
		m.pods[name] = startPod(m.t, fmt.Sprintf("10.244.2.%d:8080", i+1), name)
		m.cluster.Apply(m.t, product.Service{Name: name, Namespace: "shop"}.Slice(name+"-1", m.pods[name]))
	}
}

// renderChart imitates `helm template`, for charts that use nothing but .Values.
func renderChart(t *testing.T, chart string, overrides map[string]string) string {
	dir := filepath.Join("testdata/charts", chart)
	var values map[string]string
	product.Must(t, yaml.Unmarshal([]byte(product.Read(t, filepath.Join(dir, "values.yaml"))), &values))
	maps.Copy(values, overrides)
	templates, err := template.ParseGlob(filepath.Join(dir, "templates/*.yaml"))
	product.Must(t, err)
	var manifests strings.Builder
	for _, file := range templates.Templates() {
		manifests.WriteString("---\n")
		product.Must(t, file.Execute(&manifests, map[string]any{"Values": values}))
	}
	return manifests.String()
}

// fakeTraefikSite returns an nginx configuration that responds to the charts' hosts as Traefik would.
func (m *inPlaceMigration) fakeTraefikSite() site {
	s := site{class: traefikClass, certificate: m.certificate}
	for host, location := range map[string]string{
		"shop":  "proxy_pass http://" + m.pods["shop"] + ";",
		"wiki":  "deny all;",
		"api":   "proxy_pass http://" + m.pods["api"] + "/v1/;",
		"hooks": "proxy_pass http://" + m.pods["api"] + ";",
	} {
		// startOldGateway puts these server blocks into an nginx.conf that was written to imitate ingress-nginx. Two directives adapt to that:
		// "set" defines a variable that the log format uses, and proxy_pass_header passes a header that only ingress-nginx would hide.
		s.servers += fmt.Sprintf(`server {
			listen %s:80; listen %[1]s:443 ssl; server_name %s.example.test; ssl_certificate wildcard.pem; ssl_certificate_key wildcard.pem;
			set $upstream ""; proxy_pass_header X-Powered-By; location / { %s } }`, oldAddress, host, location)
	}
	return s
}

var traefikClass = class{name: "traefik", oldAddress: oldAddress, newAddress: newAddress}

func visitExpecting(url string, status int, bodyPrefix string) visit {
	return visit{url, kind{name: bodyPrefix, status: status}}
}

func (v visit) withCertificateCheck() visit {
	v.tls = true
	return v
}

var chartVisits = []visit{
	visitExpecting("http://shop.example.test/cart", 200, "shop shop.example.test /cart"),
	visitExpecting("https://shop.example.test/cart", 200, "shop shop.example.test /cart").withCertificateCheck(),
	visitExpecting("https://api.example.test/users", 200, "api api.example.test /v1/users").withCertificateCheck(),
	visitExpecting("http://hooks.example.test/push", 200, "api hooks.example.test /push"),
}

// refusedWiki is denied, because the chart "wiki" admits only the network in its value "office", which does not contain the client.
var refusedWiki = visitExpecting("https://wiki.example.test/", 403, "").withCertificateCheck()

// runMigration follows docs/migration/from-other-gateways.md, and then upgrades two charts.
func (m *inPlaceMigration) runMigration() {
	t := m.t
	m.setStatusAddress("shop", oldAddress)
	versionsBefore := m.ingressVersions()
	load := startVisits(t, traefikClass, append(slices.Clone(chartVisits), refusedWiki))
	load.switchDNSTo(t, oldAddress)

	// The chart "api" cannot be served in place, so migrate copies its Ingress and its IngressRoute, and exits with 1. Chart upgrades will not
	// update those copies. The report counts these two objects as "different", and the Ingresses of the other two charts as "alike".
	m.assertContains(m.migrate(1), "2 different, 2 alike", "is copied instead of served in place, because it needs the filter URLRewrite")
	m.cluster.Apply(t, product.Read(t, m.edge.Path("headgate-migration/rbac.yaml"))) // creates the namespace of the new Gateway
	m.cluster.Apply(t, product.Read(t, m.edge.Path("headgate-migration/objects.yaml")))
	m.install(newAddress)
	m.assertContains(m.runCLI(0, "compare", "--old", oldAddress, "--new", newAddress, "--class", "traefik"), " alike, 0 different")
	if now := m.ingressVersions(); !maps.Equal(now, versionsBefore) {
		t.Errorf("an Ingress or its status changed while headgate ran beside Traefik: the versions were %v, and are %v", versionsBefore, now)
	}

	m.takeOver()
	product.Until(t, "the status names headgate", func() bool { return slices.Equal(m.statusAddresses("shop"), []string{newAddress}) })
	load.switchDNSTo(t, newAddress)
	m.old.stop()
	// A chart upgrade adds a host, which headgate must serve without another migration.
	m.upgrade("shop", map[string]string{"secondHost": "outlet.example.test"})
	m.awaitResponse(visitExpecting("http://outlet.example.test/", 200, "shop"))
	load.switchDNSTo(t, newAddress) // the address is unchanged; this only waits for more visits after the upgrade
	load.finish(t)

	// If a chart upgrade changes Traefik's access rules, the route fails closed until the migration is run again. The new network contains the
	// client.
	m.upgrade("wiki", map[string]string{"office": "192.0.2.0/24"})
	m.awaitResponse(visitExpecting(refusedWiki.url, 503, ""))
	m.takeOver()
	m.awaitResponse(visitExpecting(refusedWiki.url, 200, "wiki"))
}

func (m *inPlaceMigration) migrate(exitCode int, flags ...string) string {
	args := []string{"migrate", "--in-place", "--kubeconfig", m.cluster.KubeconfigPath, "--set", "publish.addresses=" + newAddress}
	return m.runCLI(exitCode, append(args, flags...)...)
}

// takeOver reruns the migration with --take-over, so that headgate also writes the status of the Ingresses, and applies the result.
func (m *inPlaceMigration) takeOver() {
	m.migrate(1, "--take-over", "--force") // the exit code is still 1, because the chart "api" is still copied
	m.cluster.Apply(m.t, product.Read(m.t, m.edge.Path("headgate-migration/objects.yaml")))
	product.Replace(m.t, m.edge.Config, product.Read(m.t, m.edge.Path("headgate-migration/headgate.yaml")))
	m.restart()
}

func (m *inPlaceMigration) awaitResponse(v visit) {
	m.t.Helper()
	transport := httpclient.To(newAddress).Transport()
	defer transport.CloseIdleConnections()
	product.Eventually(m.t, func() error { return checkResponse(transport, v.url, v.kind) })
}

func (m *inPlaceMigration) setStatusAddress(name, address string) {
	ingresses := m.cluster.Client.NetworkingV1().Ingresses("shop")
	ingress, err := ingresses.Get(m.t.Context(), name, metav1.GetOptions{})
	product.Must(m.t, err)
	ingress.Status.LoadBalancer.Ingress = []networkingv1.IngressLoadBalancerIngress{{IP: address}}
	_, err = ingresses.UpdateStatus(m.t.Context(), ingress, metav1.UpdateOptions{})
	product.Must(m.t, err)
}

// Any write to an Ingress, even to its status, changes its resourceVersion.
func (m *inPlaceMigration) ingressVersions() map[string]string {
	list, err := m.cluster.Client.NetworkingV1().Ingresses("").List(m.t.Context(), metav1.ListOptions{})
	product.Must(m.t, err)
	versions := map[string]string{}
	for _, ingress := range list.Items {
		versions[ingress.Namespace+"/"+ingress.Name] = ingress.ResourceVersion
	}
	return versions
}
