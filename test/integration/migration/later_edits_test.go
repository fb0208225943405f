package migration

import (
	"encoding/json"
	"fmt"
	"slices"
	"strings"
	"testing"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/types"

	"headgate/test/kit/httpclient"
	"headgate/test/kit/product"
)

// laterEdit is a change to Traefik's objects after `headgate migrate --in-place`. That command handles each Ingress in one of two ways:
//   - The Ingress is "adopted" if headgate can serve it as it is.
//   - Otherwise it is "copied": the command converts it to an HTTPRoute, which headgate serves instead of the original.
//
// If a later edit restricts access in a way that headgate cannot follow, the route must fail closed. An adopted Ingress then returns 503,
// and a copy returns 500. Each edit uses its own hostname.
type laterEdit struct {
	// The manifests in before exist during the migration. Afterwards, the test applies those in applied, and deletes those in deleted.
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

// The hostAndPath "wiki/admin" is the prefix /admin of wiki.example.test.
func traefikIngress(name, hostAndPath string, middlewares ...string) string {
	host, path, _ := strings.Cut(hostAndPath, "/")
	var references []string
	for _, middleware := range middlewares {
		references = append(references, "shop-"+middleware+"@kubernetescrd") // Traefik's name for a Middleware of the namespace shop
	}
	annotation := ""
	if len(references) > 0 {
		annotation = "traefik.ingress.kubernetes.io/router.middlewares: '" + strings.Join(references, ",") + "'"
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

// editsOfRoutes returns the edits that involve no gateway-wide access control. They use two shared Middlewares. "staff" requires a
// password. "hsts" only adds a response header, but an Ingress that uses it cannot be adopted, and so is copied.
func editsOfRoutes() []laterEdit {
	adopted := func(name string) string { return traefikIngress(name, name) }
	copied := func(name string, more ...string) string { return traefikIngress(name, name, append(more, "hsts")...) }
	inOtherNamespace := strings.Replace(ingressRoute("stranger", "other/admin", "missing"), "namespace: shop", "namespace: default", 1)
	return []laterEdit{
		// The original of a copy is restricted, deleted or moved to another path.
		{
			before: allowList("office", "0.0.0.0/0") + copied("narrowed", "office"), applied: allowList("office", "10.9.0.0/16"),
			request: "narrowed/", traefik: 403, headgate: 500,
		},
		{before: copied("password"), applied: copied("password", "staff"), request: "password/", traefik: 401, headgate: 500},
		{before: copied("deleted"), deleted: copied("deleted"), request: "deleted/", traefik: 404, headgate: 500},
		{before: copied("moved"), applied: traefikIngress("moved", "moved/public", "hsts"), request: "moved/", traefik: 404, headgate: 500},
		{
			before: ingressRoute("route", "route", "hsts"), applied: ingressRoute("route", "route", "staff"),
			request: "route/", traefik: 401, headgate: 500,
		},

		// A new object puts a password on one path of a migrated hostname.
		{
			before: adopted("admin"), applied: ingressRoute("admin", "admin/admin", "staff"),
			request: "admin/admin", traefik: 401, headgate: 503,
		},
		{
			before: copied("panel"), applied: ingressRoute("panel", "panel/admin", "staff"),
			request: "panel/admin", traefik: 401, headgate: 500,
		},
		// In Traefik, the prefix /wp-login also matches /wp-login.php. headgate matches whole segments, so it must reject that path with 503.
		{
			before: adopted("blog"), applied: traefikIngress("login", "blog/wp-login", "staff"),
			request: "blog/wp-login.php", traefik: 401, headgate: 503,
		},
		{
			before: copied("news"), applied: traefikIngress("editor", "news/wp-login", "staff"),
			request: "news/wp-login.php", traefik: 401, headgate: 503,
		},

		// These edits must not make the requested path fail closed.
		{request: "blog/about", traefik: 200, headgate: 200},
		// This Ingress has had its password from the start, and is not edited.
		{before: traefikIngress("mapped", "mapped", "staff"), request: "mapped/", traefik: 401, headgate: 401},
		// This prefix ends with a slash, so Traefik does not apply it to /drafts.html either.
		{
			before: adopted("docs"), applied: traefikIngress("drafts", "docs/drafts/", "staff"),
			request: "docs/drafts.html", traefik: 200, headgate: 200,
		},
		// The next three edits add or change only Middlewares that do not restrict access.
		{
			before: copied("tuned"), applied: traefikObject("Middleware", "gzip", "compress: {}") + copied("tuned", "gzip"),
			request: "tuned/", traefik: 200, headgate: 200,
		},
		{
			before: copied("longer"), applied: traefikObject("Middleware", "hsts", "headers: {stsSeconds: 200}"),
			request: "longer/", traefik: 200, headgate: 200,
		},
		{before: adopted("extra"), applied: ingressRoute("extra", "extra/more", "hsts"), request: "extra/", traefik: 200, headgate: 200},
		// An object of another namespace must not be able to close this hostname's "/".
		{before: adopted("other"), applied: inOtherNamespace, request: "other/", traefik: 200, headgate: 200},
	}
}

// TestLaterEdits checks the field headgate of each edit. The field traefik is checked by `make test-traefik`.
func TestLaterEdits(t *testing.T) {
	edits := editsOfRoutes()
	m := prepareInPlaceMigration(t)
	const exitSuccess = 0
	m.createObjectsAndMigrate(edits, exitSuccess)
	m.applyAndCheckEdits(edits)

	// The setting followOldGateway is what makes the edits close routes. The migration guide turns it off before Traefik is removed. A copy
	// is then served even if its original is deleted.
	product.Replace(t, m.edge.Config, strings.Replace(product.Read(t, m.edge.Config), "followOldGateway: true", "", 1))
	m.runCLI(exitSuccess, "reload")
	m.awaitStatus(newAddress, "deleted/", 200)
}

func (m *inPlaceMigration) createObjectsAndMigrate(edits []laterEdit, exitCode int, traefikArguments ...string) {
	t := m.t
	deployments := m.cluster.Client.AppsV1().Deployments("shop")
	deployment, err := deployments.Get(t.Context(), "traefik", metav1.GetOptions{})
	product.Must(t, err)
	// An update would conflict with the controller, which writes the Deployment too.
	args := slices.Concat(deployment.Spec.Template.Spec.Containers[0].Args, traefikArguments)
	patch, err := json.Marshal([]map[string]any{{"op": "add", "path": "/spec/template/spec/containers/0/args", "value": args}})
	product.Must(t, err)
	_, err = deployments.Patch(t.Context(), "traefik", types.JSONPatchType, patch, metav1.PatchOptions{})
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

func (m *inPlaceMigration) applyAndCheckEdits(edits []laterEdit) {
	// The harmless edits, which must change no response, are at the end of the list. Make them first and check them last. Once the other edits
	// show their effect, headgate has certainly seen the harmless ones too.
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
