package config

import (
	"fmt"
	"slices"

	"headgate/gateway/snapshot"
)

const (
	maxClusters = 8
	// MaxClusterWeight is the highest traffic weight of a cluster, and the default for the home cluster. It is 100 so that weights can be
	// read as percentages.
	MaxClusterWeight = 100
)

// Cluster is an entry of the clusters list in headgate.yaml, which puts several Kubernetes clusters behind one gateway. Exactly one
// cluster is the "home" and supplies the routes. The other clusters only add endpoints. Traffic is split by weight, and a standby
// cluster only serves as a fallback. See docs/operations/several-clusters.md.
type Cluster struct {
	Name string `mapstructure:"name" yaml:"name" json:"Name"`
	// Kubeconfig is required, except for the home. The home has none if its routes come from manifest files or from `headgate apply`.
	Kubeconfig string `mapstructure:"kubeconfig" yaml:"kubeconfig,omitempty" values:"path of a file" json:"Kubeconfig" path:"input"`
	Home       bool   `mapstructure:"home" yaml:"home,omitempty" json:"Home"`
	// Weight is nil if the file has none; see Share.
	Weight  *int `mapstructure:"weight" yaml:"weight,omitempty" json:"Weight"`
	Standby bool `mapstructure:"standby" yaml:"standby,omitempty" json:"Standby"`
	// Namespaces are the namespaces in which this cluster may add endpoints. The list has no effect while the cluster is the home.
	Namespaces []string `mapstructure:"namespaces" yaml:"namespaces,flow,omitempty" json:"Namespaces"`
}

func (c Cluster) Share() snapshot.Share {
	switch {
	case c.Standby:
		return snapshot.Share{Standby: true}
	case c.Weight != nil:
		return snapshot.Share{Weight: uint16(*c.Weight)} // Load has checked the range
	case c.Home:
		return snapshot.Share{Weight: MaxClusterWeight}
	}
	return snapshot.Share{}
}

// String formats the entry with the value of Weight instead of its address, so that entries can be compared as text.
func (c Cluster) String() string {
	return fmt.Sprintf("{name: %s, kubeconfig: %s, home: %t, weight: %d, standby: %t, namespaces: %v}",
		c.Name, c.Kubeconfig, c.Home, c.Share().Weight, c.Standby, c.Namespaces)
}

// Kubeconfigs returns the paths of all kubeconfig files, starting with the home cluster's.
func (c Config) Kubeconfigs() []string {
	files := []string{c.Kubeconfig}
	for _, cluster := range c.Clusters {
		if cluster.Kubeconfig != c.Kubeconfig {
			files = append(files, cluster.Kubeconfig)
		}
	}
	return slices.DeleteFunc(files, func(file string) bool { return file == "" })
}

// validateClusters also completes the home cluster's settings in c.
func (v *checker) validateClusters(c *Config) {
	if len(c.Clusters) == 0 {
		return
	}
	if len(c.Clusters) > maxClusters {
		v.fail("clusters", "%d clusters are too many: list at most %d", len(c.Clusters), maxClusters)
	}
	c.Clusters = slices.Clone(c.Clusters) // other copies of the Config share the list
	homeIndex := slices.IndexFunc(c.Clusters, func(cluster Cluster) bool { return cluster.Home })
	if homeIndex < 0 {
		v.fail("clusters", "there is no primary cluster: add the cluster that holds the routes, such as {name: blue, home: true}")
		return
	}
	v.completeHomeCluster(fmt.Sprintf("clusters[%d]", homeIndex), c, &c.Clusters[homeIndex])
	for i, cluster := range c.Clusters {
		key := fmt.Sprintf("clusters[%d]", i)
		v.validateCluster(key, cluster)
		v.rejectDuplicateCluster(key, cluster, c.Clusters[:i])
	}
	if !slices.ContainsFunc(c.Clusters, func(cluster Cluster) bool { return cluster.Share().Weight > 0 }) {
		v.fail("clusters", "no cluster would get traffic: give one of them a weight above 0")
	}
}

// Afterwards, home.Kubeconfig and c.Kubeconfig have the same value.
func (v *checker) completeHomeCluster(key string, c *Config, home *Cluster) {
	if len(home.Namespaces) == 0 {
		home.Namespaces = []string{snapshot.AllNamespaces}
	}
	switch {
	case !c.HasSource():
		c.Kubeconfig = home.Kubeconfig
	case c.Kubeconfig == "": // another source, such as --manifests, replaces the home cluster
		home.Kubeconfig = ""
	case home.Kubeconfig == "":
		home.Kubeconfig = c.Kubeconfig
	case home.Kubeconfig != c.Kubeconfig:
		v.fail(key+".kubeconfig", "the primary cluster uses the kubeconfig %s, but the top-level key kubeconfig is %s: remove the top-level key",
			home.Kubeconfig, c.Kubeconfig)
	}
}

func (v *checker) validateCluster(key string, cluster Cluster) {
	v.requireMatch(key+".name", cluster.Name, dnsLabel, "a valid name: use lower-case letters, digits and hyphens, such as green")
	if cluster.Weight != nil {
		requireInRange(v, key+".weight", *cluster.Weight, 0, MaxClusterWeight)
		if cluster.Standby && *cluster.Weight > 0 {
			v.fail(key+".standby", "a standby cluster cannot have a weight: remove weight or standby")
		}
	}
	if !cluster.Home && cluster.Kubeconfig == "" {
		v.fail(key+".kubeconfig", "cluster %s has no kubeconfig: write the path of the file that `headgate bootstrap` makes", cluster.Name)
	}
	if !cluster.Home && len(cluster.Namespaces) == 0 {
		v.fail(key+".namespaces", `list the namespaces in which cluster %s may receive traffic, or write ["*"] for all`, cluster.Name)
	}
	if !slices.Equal(cluster.Namespaces, []string{snapshot.AllNamespaces}) {
		v.requireEachMatches(key+".namespaces", cluster.Namespaces, dnsLabel, `the name of a namespace: write names, or only "*"`)
	}
}

func (v *checker) rejectDuplicateCluster(key string, cluster Cluster, earlier []Cluster) {
	for _, other := range earlier {
		switch {
		case other.Name == cluster.Name:
			v.fail(key+".name", "%q is listed twice: give each cluster its own name", cluster.Name)
		case other.Home && cluster.Home:
			v.fail(key+".home", "cluster %s is the primary cluster already: keep home: true on one cluster", other.Name)
		case other.Kubeconfig == cluster.Kubeconfig && cluster.Kubeconfig != "":
			v.fail(key+".kubeconfig", "%s belongs to cluster %s: give each cluster its own kubeconfig", cluster.Kubeconfig, other.Name)
		}
	}
}
