package home

import (
	"fmt"
	"path/filepath"
	"slices"

	"headgate/component/clusters"
	"headgate/config"
	"headgate/sync/source/kubewatch"
)

// EffectiveConfig returns c, changed to name the cluster that really is the home.
//
// This file uses three terms:
//   - The configured home is the cluster that the configuration file marks with "home: true". c.Kubeconfig points to it.
//   - The chosen home is the cluster that `headgate clusters home NAME` has stored in a record in the state folder.
//   - The effective home is the chosen home if the file lists it, and otherwise the configured home.
//
// EffectiveConfig needs no running daemon. If the user may not read the record, it returns c unchanged.
func EffectiveConfig(c config.Config) config.Config {
	if len(c.Clusters) == 0 || c.Kubeconfig == "" {
		return c
	}
	record, _ := clusters.ReadRecord(c.StateDir) // the daemon reports a damaged record
	chosen := clusterNamed(&c, record.Home)
	if chosen == nil || chosen.Home {
		return c
	}
	c.Kubeconfig = chosen.Kubeconfig
	c.Clusters = slices.Clone(c.Clusters)
	for i := range c.Clusters {
		cluster := &c.Clusters[i]
		// A cluster without a weight gets all traffic if it is the home, and otherwise none. So store the present weight before changing Home, or
		// the traffic would move too.
		cluster.Weight = new(int(cluster.Share().Weight))
		cluster.Home = cluster.Name == record.Home
	}
	return c
}

// HandlesReload reports whether the daemon should leave a change of the setting kubeconfig to CheckReload. That is the case if the routes
// come from a cluster, and the old or the new configuration has a list of clusters. Otherwise such a change needs a restart.
func HandlesReload(before, next config.Config) bool {
	return before.Kubeconfig != "" && len(before.Clusters)+len(next.Clusters) > 0
}

// CheckReload rejects a configuration that would change the home, because only `headgate clusters home` may do that.
// The path of the home's kubeconfig may change, as long as the file names the same API server.
func (k *Coordinator) CheckReload(file string, next config.Config) error {
	// Find the home's API server. Prefer the server that the daemon is watching, because the kubeconfig may have been edited since.
	homePath := k.wantedKubeconfig()
	watchedPath, homeServer := k.daemon.Watch.Kubeconfig()
	if watchedPath != homePath || homeServer == "" {
		homeServer = serverOf(homePath)
	}
	isCurrentHome := func(kubeconfig string) bool {
		if kubeconfig == "" {
			return false
		}
		if absolute(kubeconfig) == homePath {
			return true
		}
		return homeServer != "" && serverOf(kubeconfig) == homeServer
	}
	key, message := reloadError(k.host.CurrentConfig(), &next, k.daemon.Clusters.Record(), isCurrentHome)
	if message == "" {
		return nil
	}
	return &config.FieldError{Place: file, Key: key, Message: message}
}

func reloadError(before, next *config.Config, record clusters.Record, isCurrentHome func(kubeconfig string) bool) (key, message string) {
	chosen := record.Home
	nextConfiguredHome := next.Kubeconfig

	// One change of the home is allowed: a host may catch up with the other gateway hosts.
	//
	// This does not apply if the record shows that this host has removed a cluster. The chosen name may be left over from that cluster, and a
	// new cluster must not become the home just by reusing the name.
	hasRemovedCluster := record.ForgottenClusters != 0
	isCatchingUp := clusterNamed(before, chosen) == nil && !hasRemovedCluster
	if isCatchingUp && isCurrentHome(nextConfiguredHome) {
		return "", ""
	}

	nextEffectiveHome := homeKubeconfig(next, chosen)
	if isCurrentHome(nextEffectiveHome) {
		// The effective home stays the same. The configured home must either stay the same too, or be updated to match the effective home.
		if nextConfiguredHome == before.Kubeconfig || isCurrentHome(nextConfiguredHome) {
			return "", ""
		}
	}
	homePath := homeKubeconfig(before, chosen)
	homeText := "the cluster of " + homePath
	if name := clusterNameOf(before, homePath); name != "" {
		homeText = fmt.Sprintf("cluster %s (%s)", name, homePath)
	}
	const advice = "to move the routes to another cluster, run `headgate clusters home NAME` before you edit the file"
	switch {
	case len(next.Clusters) == 0:
		return "kubeconfig", fmt.Sprintf("%s is the primary cluster, and the file no longer names it: write kubeconfig: %s; %s",
			homeText, homePath, advice)
	case !slices.ContainsFunc(next.Clusters, func(c config.Cluster) bool { return isCurrentHome(c.Kubeconfig) }):
		return "clusters", fmt.Sprintf("%s is the primary cluster, and the file no longer lists it: list it again; %s", homeText, advice)
	case isCurrentHome(nextConfiguredHome): // the configured home is right, but the chosen name now refers to a different cluster
		return "clusters", fmt.Sprintf("the name %s belongs to the primary cluster (%s): give the other cluster a new name", chosen, homePath)
	}
	return "clusters", fmt.Sprintf("%s is the primary cluster, and the file names another one: "+
		"move home: true to the primary cluster's entry; %s", homeText, advice)
}

func serverOf(kubeconfig string) string {
	client, err := kubewatch.ClientConfig(kubewatch.Config{Kubeconfig: kubeconfig})
	if err != nil {
		return ""
	}
	return client.Host
}

func homeKubeconfig(c *config.Config, chosen string) string {
	if cluster := clusterNamed(c, chosen); cluster != nil {
		return absolute(cluster.Kubeconfig)
	}
	return absolute(c.Kubeconfig)
}

func clusterNamed(c *config.Config, name string) *config.Cluster {
	if at := slices.IndexFunc(c.Clusters, func(cluster config.Cluster) bool { return cluster.Name == name }); at >= 0 {
		return &c.Clusters[at]
	}
	return nil
}

func clusterNameOf(c *config.Config, kubeconfig string) string {
	for _, cluster := range c.Clusters {
		if absolute(cluster.Kubeconfig) == kubeconfig {
			return cluster.Name
		}
	}
	return ""
}

func absolute(path string) string {
	if full, err := filepath.Abs(path); err == nil && path != "" {
		return full
	}
	return path
}
