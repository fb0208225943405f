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

// HomeWatch returns the settings for watching the home cluster, which is the cluster that provides the routes.
// They contain no state paths, so a watcher with these settings writes no files.
func HomeWatch(c config.Config, kubeconfig, version string) kubewatch.Config {
	watchConfig := kubewatch.Config{
		Kubeconfig: kubeconfig, Version: version,
		Namespaces: c.Namespaces, Features: c.Features(), Secrets: Secrets(c), ConfigMaps: c.ConfigMaps(),
		MetalLBNamespace: c.LoadBalancer.MetalLBNamespace, Controllers: c.ControllerNames,
		Adoption: Adoption(c), // the objects of other controllers that headgate serves during a migration
	}
	if c.Status.Enabled {
		// The edge hosts use this Lease to elect the host that writes the status of objects.
		watchConfig.Lease = snapshot.Key{Namespace: c.Status.LeaseNamespace, Name: c.Status.LeaseName}
	}
	return watchConfig
}

// ClusterHealth converts the health of a cluster connection for the status. An unusable kubeconfig or a forbidden read counts as
// unhealthy, because the served state may be outdated.
func ClusterHealth(kubeconfig string, h kubewatch.Health) admin.Source {
	kubeconfigError := h.KubeconfigError // a message, or ""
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
		// The kubeconfig on disk is unusable, but the connection that was made with the previous one still works fully.
		PreviousKubeconfig: !kubeconfigUsable && connectionWorks,
		CARotated:          h.CARotated,
	}
	for _, server := range h.OtherServers {
		source.OtherAPIServers = append(source.OtherAPIServers, withoutPassword(server))
	}
	// Notice is how long before the credential's expiry the administrator is warned.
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

// Adoption returns which objects of other controllers the daemon must read from the cluster. During a migration, headgate can "adopt"
// the Gateways and Ingresses of another product, such as Traefik, and serve them unchanged.
func Adoption(c config.Config) kubewatch.Adoption {
	// Filters are the other product's middlewares and plugins.
	return kubewatch.Adoption{Gateways: len(c.Gateways) > 0, Filters: c.ReadsForeignFilters()}
}
