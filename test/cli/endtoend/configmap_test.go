package endtoend

import (
	"fmt"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"headgate/test/cluster/harness"
	"headgate/test/product"
)

// The ConfigMap lies outside of the served namespaces, so only the rule with its name lets headgate read it.
func TestTheConfigMapInACluster(t *testing.T) {
	product.LookAt(t)
	cluster := harness.Start(t)
	settings := func(data string) string {
		return "apiVersion: v1\nkind: ConfigMap\nmetadata: {namespace: default, name: nginx}\ndata: {" + data + "}\n"
	}
	cluster.Apply(t, "apiVersion: v1\nkind: Namespace\nmetadata: {name: shop}\n---\napiVersion: v1\nkind: ServiceAccount\nmetadata: {namespace: shop, name: edge}\n")
	cluster.Apply(t, settings(""))
	g := start(t, cluster.ServiceAccountKubeconfig(t, "shop", "edge"),
		"namespaces: [shop]", "status: {enabled: false}", "compat: {ingressNginx: {configMap: default/nginx}}")
	output := func(args ...string) string {
		cmd := exec.CommandContext(t.Context(), g.cmd.Path, append(args, "--config", g.config())...)
		cmd.Env = product.Environment()
		out, _ := cmd.CombinedOutput()
		return string(out)
	}
	says := func(text string, args ...string) {
		t.Helper()
		harness.Eventually(t, soon, func() error {
			if out := output(args...); !strings.Contains(out, text) {
				return fmt.Errorf("%q is missing in:\n%s", text, out)
			}
			return nil
		})
	}
	cluster.Apply(t, output("rbac", "--service-account", "shop/edge", "--set", "compat.ingressNginx.configMap="))
	says("nothing is applied until ConfigMap default/nginx has been read", "status")
	cluster.Apply(t, output("rbac", "--service-account", "shop/edge"))
	g.answers("http://any.test/", http.StatusNotFound)
	cluster.Apply(t, settings("block-cidrs: 127.0.0.0/8"))
	g.answers("http://any.test/", http.StatusForbidden)
	cluster.Apply(t, settings("block-cidrs: 127.0.0.0/88"))
	says("its last good value applies", "status")
	says("its last good value applies", "check")

	// A boot without the API server.
	g.stop()
	cluster.Kill(t)
	if err := os.RemoveAll(filepath.Join(g.dir, "run")); err != nil {
		t.Fatal(err)
	}
	g.run(g.cmd.Path)
	var first answer
	harness.Eventually(t, soon, func() (err error) {
		first, err = g.get("http://any.test/")
		return err
	})
	if first.status != http.StatusForbidden {
		t.Errorf("the first answer is %d", first.status)
	}
	// nginx answers before the daemon has seen it start, and the clean-up expects an orderly stop.
	says("serving the last known good state", "status")
}
