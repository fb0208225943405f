package assemble

import (
	"net/url"
	"slices"
	"strings"

	"headgate/api/admin"
	"headgate/config"
	"headgate/gateway/snapshot"
	"headgate/sync/source/kubewatch"
)

// HomeWatch returns the settings for watching the home cluster, which is the cluster that provides the routes. The settings name no state
// files, so a watcher that uses them writes nothing to disk.
func HomeWatch(c config.Config, kubeconfig, version string) kubewatch.Config {
	watchConfig := kubewatch.Config{
		Kubeconfig: kubeconfig, Version: version,
		Namespaces: c.Namespaces, Features: c.Features(), Secrets: Secrets(c), ConfigMaps: c.ConfigMaps(),
		MetalLBNamespace: c.LoadBalancer.MetalLBNamespace, Controllers: c.ControllerNames,
		Adoption: Adoption(c),
	}
	if c.Status.Enabled {
		watchConfig.Lease = snapshot.Key{Namespace: c.Status.LeaseNamespace, Name: c.Status.LeaseName}
	}
	return watchConfig
}

// ClusterHealth converts the health of a cluster connection into the form that `headgate status` shows. The source counts as unhealthy if
// its kubeconfig is unusable or if RBAC forbids a read, because the served state may then be outdated.
func ClusterHealth(kubeconfig string, h kubewatch.Health) admin.Source {
	kubeconfigError := h.KubeconfigError
	var errs []string
	for _, e := range append([]string{h.LastError, kubeconfigError}, h.Forbidden...) {
		if e != "" && !slices.Contains(errs, e) {
			errs = append(errs, e)
		}
	}
	kubeconfigUsable := kubeconfigError == ""
	canReadAll := h.Healthy && len(h.Forbidden) == 0
	connectionWorks := canReadAll && h.Synced && h.LastError == ""
	source := admin.Source{
		Kind: "cluster", Detail: kubeconfig, Healthy: canReadAll && kubeconfigUsable,
		Since: h.Since, Error: strings.Join(errs, "; "), APIServer: withoutPassword(h.Server), MissingPermissions: h.MissingPermissions,
		PreviousKubeconfig: !kubeconfigUsable && connectionWorks,
		CARotated:          h.CARotated,
		FailingWatches:     h.FailingWatches,
		FailedAPIServer:    withoutPassword(h.FailedServer),
	}
	for _, server := range h.OtherServers {
		source.OtherAPIServers = append(source.OtherAPIServers, withoutPassword(server))
	}
	if c := h.Credential; c.Kind != "" {
		source.Credential = &admin.Credential{Kind: c.Kind, Expires: c.Expires, WarnFrom: c.Expires.Add(-c.Notice)}
	}
	return source
}

func withoutPassword(server string) string {
	if parsed, err := url.Parse(server); err == nil {
		return parsed.Redacted()
	}
	return ""
}

// Adoption returns which objects of other controllers the daemon must read from the cluster.
func Adoption(c config.Config) kubewatch.Adoption {
	return kubewatch.Adoption{Gateways: len(c.Gateways) > 0, Filters: c.ReadsForeignFilters()}
}
