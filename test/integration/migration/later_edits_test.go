package migration

import (
	"fmt"
	"slices"
	"strings"
	"testing"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"headgate/test/kit/httpclient"
	"headgate/test/kit/product"
)

// laterEdit is a change to Traefik's objects after `headgate migrate --in-place`. That command serves ("adopts") an existing Ingress
// if it can, and otherwise converts it into a copy. If a later edit restricts access in a way that headgate cannot follow, the route
// must fail closed with a 500 or 503. Each edit uses its own hostname.
type laterEdit struct {
	// These manifests exist during the migration, are applied after it, and are deleted after it, respectively.
	before, applied, deleted string
	// request is "NAME/PATH", short for https://NAME.example.test/PATH.
	request string
	// traefik and headgate are the statuses that the two gateways return after the edit. 0 means a failed TLS handshake.
	traefik, headgate int
}

func traefikObject(kind, name, spec string) string {
	return fmt.Sprintf("---\n{apiVersion: traefik.io/v1alpha1, kind: %s, metadata: {name: %s, namespace: shop}, spec: {%s}}\n",
		kind, name, spec)
}

func allowList(name, network string) string {
	return traefikObject("Middleware", name, "ipAllowList: {sourceRange: ["+network+"]}")
}

// traefikIngress returns an Ingress with Traefik middlewares. For example, the hostAndPath "wiki/admin" is the prefix /admin of
// wiki.example.test.
func traefikIngress(name, hostAndPath string, middlewares ...string) string {
	host, path, _ := strings.Cut(hostAndPath, "/")
	annotation := ""
	if len(middlewares) > 0 {
		annotation = "traefik.ingress.kubernetes.io/router.middlewares: 'shop-" + strings.Join(middlewares, "@kubernetescrd,shop-") +
			"@kubernetescrd'"
	}
	return fmt.Sprintf(`---
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata: {name: %s, namespace: shop, annotations: {%s}}
spec:
  ingressClassName: traefik
  rules: [{host: %s.example.test, http: {paths: [{path: /%s, pathType: Prefix, backend: {service: {name: app, port: {number: 80}}}}]}}]
`, name, annotation, host, path)
}

func ingressRoute(name, hostAndPath, middleware string) string {
	host, path, _ := strings.Cut(hostAndPath, "/")
	return traefikObject("IngressRoute", name, fmt.Sprintf("routes: [{kind: Rule, match: 'Host(`%s.example.test`) && PathPrefix(`/%s`)', "+
		"middlewares: [{name: %s}], services: [{name: app, port: 80}]}]", host, path, middleware))
}

// editsOfRoutes returns the edits that involve no gateway-wide access control. The Middleware "staff" requires a password, and "hsts"
// forces the migration to copy an Ingress.
func editsOfRoutes() []laterEdit {
	adopted := func(name string) string { return traefikIngress(name, name) }
	copied := func(name string, more ...string) string { return traefikIngress(name, name, append(more, "hsts")...) }
	inOtherNamespace := strings.Replace(ingressRoute("stranger", "other/admin", "missing"), "namespace: shop", "namespace: default", 1)
	return []laterEdit{
		{allowList("office", "0.0.0.0/0") + copied("narrowed", "office"), allowList("office", "10.9.0.0/16"), "", "narrowed/", 403, 500},
		{copied("password"), copied("password", "staff"), "", "password/", 401, 500},
		{copied("deleted"), "", copied("deleted"), "deleted/", 404, 500},
		{copied("moved"), traefikIngress("moved", "moved/public", "hsts"), "", "moved/", 404, 500},
		{ingressRoute("route", "route", "hsts"), ingressRoute("route", "route", "staff"), "", "route/", 401, 500},
		{adopted("admin"), ingressRoute("admin", "admin/admin", "staff"), "", "admin/admin", 401, 503},
		{copied("panel"), ingressRoute("panel", "panel/admin", "staff"), "", "panel/admin", 401, 500},
		{adopted("blog"), traefikIngress("login", "blog/wp-login", "staff"), "", "blog/wp-login.php", 401, 503},
		{copied("news"), traefikIngress("editor", "news/wp-login", "staff"), "", "news/wp-login.php", 401, 503},

		// These edits must not make the requested path fail closed.
		{"", "", "", "blog/about", 200, 200},
		{traefikIngress("mapped", "mapped", "staff"), "", "", "mapped/", 401, 401},
		{adopted("docs"), traefikIngress("drafts", "docs/drafts/", "staff"), "", "docs/drafts.html", 200, 200},
		{copied("tuned"), traefikObject("Middleware", "gzip", "compress: {}") + copied("tuned", "gzip"), "", "tuned/", 200, 200},
		{copied("longer"), traefikObject("Middleware", "hsts", "headers: {stsSeconds: 200}"), "", "longer/", 200, 200},
		{adopted("extra"), ingressRoute("extra", "extra/more", "hsts"), "", "extra/", 200, 200},
		{adopted("other"), inOtherNamespace, "", "other/", 200, 200},
	}
}

// TestLaterEdits checks headgate's statuses. `make test-traefik` also checks Traefik's.
func TestLaterEdits(t *testing.T) {
	edits := editsOfRoutes()
	m := prepareInPlaceMigration(t)
	m.migrateBefore(edits, 0)
	m.applyAndCheckEdits(edits)

	// Before Traefik is removed, the migration guide turns off followOldGateway. A copy is then served even if its original is deleted.
	product.Replace(t, m.edge.Config, strings.Replace(product.Read(t, m.edge.Config), "followOldGateway: true", "", 1))
	m.runCLI(0, "reload")
	m.awaitStatus(newAddress, "deleted/", 200)
}

// migrateBefore creates the initial objects of the edits, and adds arguments to Traefik's Deployment. It then runs the migration,
// which must exit with exitCode, and starts headgate.
func (m *inPlaceMigration) migrateBefore(edits []laterEdit, exitCode int, arguments ...string) {
	t := m.t
	deployments := m.cluster.Client.AppsV1().Deployments("shop")
	deployment, err := deployments.Get(t.Context(), "traefik", metav1.GetOptions{})
	product.Must(t, err)
	container := &deployment.Spec.Template.Spec.Containers[0]
	container.Args = append(container.Args, arguments...)
	_, err = deployments.Update(t.Context(), deployment, metav1.UpdateOptions{})
	product.Must(t, err)

	objects := product.Service{Name: "app", Namespace: "shop"}.At(startPod(t, "10.244.2.9:8080", "app")) +
		traefikObject("Middleware", "hsts", "headers: {stsSeconds: 100}") + traefikObject("Middleware", "staff", "basicAuth: {secret: users}") +
		"---\n{apiVersion: v1, kind: Secret, metadata: {name: users, namespace: shop}, " +
		"stringData: {auth: 'ann:{SHA}GpHWL3ymc5liWkNopqtdSjuqYHM='}}\n"
	for _, e := range edits {
		objects += e.before
	}
	m.cluster.Apply(t, objects)
	m.migrate(exitCode)
	m.cluster.Apply(t, product.Read(t, m.edge.Path("headgate-migration/rbac.yaml")))
	m.cluster.Apply(t, product.Read(t, m.edge.Path("headgate-migration/objects.yaml")))
	m.install(newAddress)
	for _, p := range m.edge.Status(t).Problems {
		if strings.Contains(p.Message, "headgate migrate") {
			t.Errorf("there is a problem before any edit: %+v", p)
		}
	}
}

// applyAndCheckEdits makes the edits, and checks headgate's responses.
func (m *inPlaceMigration) applyAndCheckEdits(edits []laterEdit) {
	// The harmless edits are at the end of the list. They are made first and checked last, so headgate has seen them by then.
	for _, e := range slices.Backward(edits) {
		m.cluster.Apply(m.t, e.applied)
		m.cluster.Delete(m.t, e.deleted)
	}
	for _, e := range edits {
		m.awaitStatus(newAddress, e.request, e.headgate)
	}
}

func (m *inPlaceMigration) awaitStatus(address, request string, status int) {
	m.t.Helper()
	url := "https://" + strings.Replace(request, "/", ".example.test/", 1)
	product.Eventually(m.t, func() error {
		if response := httpclient.To(address).Get(m.t.Context(), url); response.Status != status {
			return fmt.Errorf("%s at %s: %+v, want status %d", url, address, response, status)
		}
		return nil
	})
}
