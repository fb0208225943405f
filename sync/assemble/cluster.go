package assemble

import (
	"strings"

	"headgate/sync/api/admin"
	"headgate/sync/source/kubewatch"
)

// ClusterHealth translates the health of a cluster for the status. An unusable kubeconfig or a forbidden read counts as unhealthy, because
// what is served may be outdated.
func ClusterHealth(kubeconfig string, h kubewatch.Health) admin.Source {
	var errs []string
	for _, e := range append([]string{h.LastError, h.Kubeconfig}, h.Forbidden...) {
		if e != "" {
			errs = append(errs, e)
		}
	}
	return admin.Source{
		Kind: "cluster", Detail: kubeconfig, Healthy: h.Healthy && len(h.Forbidden) == 0 && h.Kubeconfig == "",
		Since: h.Since, Error: strings.Join(errs, "; "),
	}
}
