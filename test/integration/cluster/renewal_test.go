package cluster

import (
	"fmt"
	"path/filepath"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"
	rbacv1 "k8s.io/api/rbac/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/client-go/dynamic"

	"headgate/sync/source/rbac"
	"headgate/test/kit/apiserver"
	"headgate/test/kit/product"
)

func TestRenewingATokenChangesNoRole(t *testing.T) {
	t.Parallel()
	cluster := apiserver.Start(t)
	shop := cluster.Namespace(t, "shop")
	serviceStatus := rbac.Rule{Namespace: shop, Resource: "services/status"}
	// Each case has its own account. The first one runs while the cluster has no class.
	for i, c := range []struct{ setUp, wantLeftOut, wantFlags string }{
		{setUp: "--endpoints-only"},
		{setUp: "--secrets granted"},
		{setUp: "--minimal", wantLeftOut: "patch services/status"},
		{setUp: "--minimal --namespaces " + shop, wantLeftOut: "patch services/status", wantFlags: " --namespaces " + shop},
	} {
		t.Run(c.setUp, func(t *testing.T) {
			name := fmt.Sprint("edge", i)
			account, out := "--service-account headgate-system/"+name, filepath.Join(t.TempDir(), "kubeconfig")
			runBootstrapAsTyped(t, cluster.KubeconfigPath, c.setUp+" "+account+" --out "+out, 0)
			before, oldKubeconfig := versionsOfRoles(t, cluster), product.Read(t, out)
			cluster.Delete(t, "apiVersion: v1\nkind: ServiceAccount\nmetadata: {namespace: headgate-system, name: "+name+"}")

			output := runBootstrapAsTyped(t, cluster.KubeconfigPath, account+" --out "+out, 0, "created ServiceAccount", c.wantLeftOut)
			if diff := cmp.Diff(before, versionsOfRoles(t, cluster)); diff != "" {
				t.Errorf("the renewal has changed roles (-before +after):\n%s", diff)
			}
			if product.Read(t, out) == oldKubeconfig {
				t.Error("the kubeconfig has no new token")
			}
			if c.setUp == "--endpoints-only" && strings.Contains(output, "IngressClass") {
				t.Errorf("a cluster that only supplies endpoints got a class: %s", output)
			}
			if c.wantLeftOut == "" {
				if strings.Contains(output, "left out") {
					t.Errorf("nothing is missing, but bootstrap says: %s", output)
				}
				return
			}
			if want := "run: headgate bootstrap " + account + c.wantFlags + " "; !strings.Contains(output, want) {
				t.Fatalf("bootstrap does not say %q: %s", want, output)
			}
			runBootstrapAsTyped(t, cluster.KubeconfigPath, account+c.wantFlags, 0, "added")
			awaitAllowed(t, clientOf(t, out), serviceStatus, []string{"patch"})
		})
	}
	t.Run("roles that an administrator has written", func(t *testing.T) {
		cluster.Apply(t, `{apiVersion: rbac.authorization.k8s.io/v1, kind: ClusterRoleBinding, metadata: {name: edge-by-hand},
 roleRef: {apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: view},
 subjects: [{kind: ServiceAccount, namespace: headgate-system, name: edge9}]}`)
		before, out := versionsOfRoles(t, cluster), filepath.Join(t.TempDir(), "kubeconfig")
		runBootstrapAsTyped(t, cluster.KubeconfigPath, "--service-account headgate-system/edge9 --out "+out, 0, "left out")
		if diff := cmp.Diff(before, versionsOfRoles(t, cluster)); diff != "" {
			t.Errorf("the renewal has changed roles (-before +after):\n%s", diff)
		}
	})
}

// versionsOfRoles returns the resourceVersions of the roles and bindings that bootstrap has written.
func versionsOfRoles(t *testing.T, cluster *apiserver.Cluster) map[string]string {
	t.Helper()
	client, err := dynamic.NewForConfig(cluster.Config())
	product.Must(t, err)
	versions := map[string]string{}
	for _, resource := range []string{"roles", "clusterroles", "rolebindings", "clusterrolebindings"} {
		list, err := client.Resource(rbacv1.SchemeGroupVersion.WithResource(resource)).List(t.Context(), metav1.ListOptions{})
		product.Must(t, err)
		for _, o := range list.Items {
			if strings.HasPrefix(o.GetName(), "edge") {
				versions[resource+" "+o.GetNamespace()+"/"+o.GetName()] = o.GetResourceVersion()
			}
		}
	}
	if len(versions) == 0 {
		t.Fatal("the cluster has no roles of the test's accounts")
	}
	return versions
}
