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

// HomeWatch says what the daemon reads of the cluster that provides its routes. A source with these settings writes no files.
func HomeWatch(c config.Config, kubeconfig, version string) kubewatch.Config {
	read := kubewatch.Config{
		Kubeconfig: kubeconfig, Version: version,
		Namespaces: c.Namespaces, Features: c.Features(), Secrets: Secrets(c), ConfigMaps: c.ConfigMaps(),
		MetalLBNamespace: c.LoadBalancer.MetalLBNamespace, Controllers: c.ControllerNames, Adoption: Adoption(c),
	}
	if c.Status.Enabled {
		read.Lease = snapshot.Key{Namespace: c.Status.LeaseNamespace, Name: c.Status.LeaseName}
	}
	return read
}

// ClusterHealth translates the health of a cluster for the status. An unusable kubeconfig or a forbidden read counts as unhealthy, because
// what is served may be outdated.
func ClusterHealth(kubeconfig string, h kubewatch.Health) admin.Source {
	var errs []string
	for _, e := range append([]string{h.LastError, h.Kubeconfig}, h.Forbidden...) {
		if e != "" && !slices.Contains(errs, e) {
			errs = append(errs, e)
		}
	}
	source := admin.Source{
		Kind: "cluster", Detail: kubeconfig, Healthy: h.Healthy && len(h.Forbidden) == 0 && h.Kubeconfig == "",
		Since: h.Since, Error: strings.Join(errs, "; "), APIServer: withoutPassword(h.Server), MissingPermissions: h.MissingPermissions,
		PreviousKubeconfig: h.Kubeconfig != "" && h.Synced && h.Healthy && h.LastError == "" && len(h.Forbidden) == 0,
		CARotated:          h.CARotated,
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
