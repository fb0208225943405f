//go:build traefik

package migration

import (
	"fmt"
	"os/exec"
	"strings"
	"testing"

	"github.com/rogpeppe/go-internal/txtar"

	"headgate/test/cluster/harness"
	"headgate/test/product"
)

// TestBesideTheRealTraefik gives testdata/traefik/routing.txtar to Traefik through an API server, and its conversion to headgate.
func TestBesideTheRealTraefik(t *testing.T) {
	binary, err := exec.LookPath("traefik")
	if err != nil {
		t.Fatal("there is no traefik on the PATH; run make test-traefik")
	}
	files := txtar.Parse([]byte(product.Read(t, "testdata/traefik/routing.txtar"))).Files
	cluster := harness.Start(t)
	for kind := range strings.FieldsSeq("IngressRoute IngressRouteTCP IngressRouteUDP Middleware MiddlewareTCP TraefikService ServersTransport ServersTransportTCP TLSOption TLSStore") {
		plural := strings.ToLower(kind) + "s"
		cluster.Apply(t, fmt.Sprintf(`{apiVersion: apiextensions.k8s.io/v1, kind: CustomResourceDefinition, metadata: {name: %[1]s.traefik.io},
 spec: {group: traefik.io, scope: Namespaced, names: {plural: %[1]s, kind: %[2]s},
  versions: [{name: v1alpha1, served: true, storage: true, schema: {openAPIV3Schema: {type: object, x-kubernetes-preserve-unknown-fields: true}}}]}}`, plural, kind))
		cluster.AwaitResource(t, "traefik.io/v1alpha1", plural)
	}
	// An API server refuses endpoints on loopback.
	const pods, before, after = "192.0.2.77", "127.1.1.1:80", "127.1.1.2:80"
	product.Must(t, exec.Command("ip", "address", "replace", pods+"/32", "dev", "lo").Run())
	var services []string
	for _, name := range []string{"web", "api"} {
		services = append(services, product.Service{Name: name, Namespace: "default", Port: 80}.At(startEcho(t, pods+":0", name)))
	}
	for _, text := range append(services, string(files[0].Data)) {
		cluster.Apply(t, text)
	}
	traefik := exec.Command(binary, "--global.checkNewVersion=false", "--global.sendAnonymousUsage=false", "--entryPoints.web.address="+before, "--providers.kubernetesCRD")
	traefik.Env = []string{"KUBECONFIG=" + cluster.KubeconfigPath}
	product.Run(t, traefik, t.TempDir())
	product.Until(t, "Traefik serves", func() bool { return askConverted(t, before, "GET http://shop.traefik.test/ => 200") == "" })

	g := product.NewGateway(t, fmt.Sprintf("listeners: {http: [%s], https: [%s]}", after, product.FreeAddress(t)))
	objects := string(converted(t, "default", files[0].Data))
	g.Write("all.yaml", objects, backendsOf(t, objects))
	g.Start()
	g.Settle(t)
	var log strings.Builder
	for line := range strings.Lines(string(files[1].Data)) {
		if strings.HasSuffix(line, "=> 500\n") { // headgate closes it, and Traefik lacks the plugin
			continue
		}
		if wrong := askConverted(t, before, strings.TrimSpace(line)); wrong != "" {
			t.Errorf("Traefik: %s%s", line, wrong)
		}
		words := strings.Fields(line)
		host, path, _ := strings.Cut(strings.TrimPrefix(words[1], "http://"), "/")
		fmt.Fprintf(&log, "{\"method\":%q,\"host\":%q,\"path\":%q}\n", words[0], host, "/"+path)
	}
	product.Replace(t, g.Path("access.log"), log.String())
	ignored := "body"
	for name := range strings.FieldsSeq("X-Forwarded-Server X-Forwarded-Scheme X-Scheme X-Request-Id Cdn-Loop Accept-Encoding") {
		ignored += ",header:Echo-Request-" + name
	}
	compare := g.Command("compare", "--old", "http://"+before, "--new", "http://"+after, "--access-log", g.Path("access.log"), "--methods", "GET,POST", "--rate", "500", "--ignore", ignored)
	if out, err := compare.CombinedOutput(); err != nil {
		t.Errorf("%v\n%s", err, out)
	}
}
