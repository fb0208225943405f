package howto

import (
	"fmt"
	"net/http"

	"headgate/test/kit/apiserver"
	"headgate/test/kit/product"
)

// startSecondCluster gives the reader the cluster green. It has no node, because its pods would share this network namespace and their
// addresses with the first cluster's. A server outside stands in for the application's pod; see testdata/before/replace-a-cluster.sh.
// test/system/cni follows the same steps with nodes, companions and two edge hosts.
func (h *host) startSecondCluster() {
	green := apiserver.Start(h.t)
	h.save("green-admin.kubeconfig", product.Read(h.t, green.KubeconfigPath))
	h.serve(":8081", func(w http.ResponseWriter, r *http.Request) {
		fmt.Fprint(w, "Name: web\nHostname: web-in-green\n")
		_ = r.Write(w)
	})
}
