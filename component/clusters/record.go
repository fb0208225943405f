package clusters

import (
	"cmp"
	"maps"
	"path/filepath"
	"slices"
	"time"

	"headgate/config"
	"headgate/gateway/snapshot"
	"headgate/internal/statefile"
)

// Record holds what commands have changed about the clusters. It overrides the configuration file. Every host of a group stores it, and
// the one with the highest number wins.
type Record struct {
	Number uint64 `json:"number"`
	// Author is the host that made the last change.
	Author string `json:"author,omitempty"`
	// Forgotten counts the clusters that this host has dropped from its copy, because they were removed from its configuration.
	Forgotten int `json:"forgotten,omitempty"`

	// Order lists the clusters in the order in which they joined. An earlier cluster keeps its pod network if a later one overlaps it.
	Order []string `json:"order,omitempty"`
	// Home is empty unless a command has changed the home.
	Home string `json:"home,omitempty"`

	Shifted         time.Time         `json:"shifted,omitzero"`
	Shares          Shares            `json:"shares,omitempty"`
	NamespaceShares map[string]Shares `json:"namespaceShares,omitempty"`
}

// Shares has the share of each cluster, by name.
type Shares map[string]snapshot.Share

// storedRecord is the content of the file.
type storedRecord struct {
	Record Record `json:"record"`
	// Configured are the clusters that this host's configuration had last, so that it notices a removal across a restart.
	Configured []string `json:"configured,omitempty"`
}

const (
	folderMode = 0o750
	fileMode   = 0o640
)

// Folder returns the folder of all files about clusters.
func Folder(stateDir string) string { return filepath.Join(stateDir, "clusters") }

func recordFile(stateDir string) string { return filepath.Join(Folder(stateDir), "record.json") }

// ReadRecord reads this host's record without a daemon. If there is none, it returns the zero value.
func ReadRecord(stateDir string) (Record, error) {
	stored, err := statefile.Read(recordFile(stateDir), statefile.JSON[storedRecord])
	if stored.Record.isFinished(len(stored.Configured)) {
		return Record{}, nil
	}
	return stored.Record, err
}

// clone returns a copy that can be modified.
func (r Record) clone() Record {
	r.Order = slices.Clone(r.Order)
	r.Shares = maps.Clone(r.Shares)
	byNamespace := map[string]Shares{}
	for namespace, shares := range r.NamespaceShares {
		byNamespace[namespace] = maps.Clone(shares)
	}
	r.NamespaceShares = byNamespace
	return r
}

// replaces reports whether a host with the given clusters should take r in place of its own record.
func (r Record) replaces(own Record, clusters []config.Cluster) bool {
	if order := cmp.Or(cmp.Compare(r.Number, own.Number), cmp.Compare(r.Author, own.Author)); order != 0 {
		return order > 0
	}
	// A cluster that was removed from this host only, and added again, gets its share back from a host that kept it.
	unknown := func(name string) bool { return !isListed(clusters, name) }
	return r.Number > 0 && r.Forgotten < own.Forgotten && !slices.ContainsFunc(r.Order, unknown)
}

// follow adapts the record to a changed list of clusters. The home stays in the record even if the list is gone, because a host that was
// down still has the old list, and must learn where the traffic went.
func (r *Record) follow(before, next []config.Cluster) {
	if len(next) > 1 && r.isFinished(len(before)) {
		*r = Record{Number: r.Number, Author: r.Author, Forgotten: r.Forgotten}
		return
	}
	for _, old := range before {
		if stillTheHome := len(next) == 0 && old.Name == r.Home; !stillTheHome && !isListed(next, old.Name) {
			r.forget(old.Name)
		}
	}
}

// isFinished reports whether the record belongs to a move that has ended, on a host that lists so many clusters.
func (r Record) isFinished(clusters int) bool { return r.Forgotten > 0 && clusters < 2 }

// forget drops a removed cluster, so that a new cluster of the same name does not inherit its traffic.
func (r *Record) forget(name string) {
	r.Forgotten++
	r.Order = slices.DeleteFunc(r.Order, func(other string) bool { return other == name })
	if r.Home == name {
		r.Home = ""
	}
	delete(r.Shares, name)
	for _, shares := range r.NamespaceShares {
		delete(shares, name)
	}
}

// welcome adds new clusters to the order. Of several that are new at once, the home is the first.
func (r *Record) welcome(clusters []config.Cluster) {
	for _, home := range []bool{true, false} {
		for _, c := range clusters {
			if c.Home == home && !slices.Contains(r.Order, c.Name) {
				r.Order = append(r.Order, c.Name)
			}
		}
	}
}

// HomeAmong returns the name of the cluster that should be the home, or "" if the list is empty.
func (r Record) HomeAmong(clusters []config.Cluster) string {
	if isListed(clusters, r.Home) {
		return r.Home
	}
	for _, c := range clusters {
		if c.Home {
			return c.Name
		}
	}
	return ""
}

// missingFrom returns the clusters that are the group's home or have a share, but are not in a host's list.
func (r Record) missingFrom(clusters []config.Cluster) []string {
	used := r.withShare()
	if r.Home != "" && !slices.Contains(used, r.Home) {
		used = append(used, r.Home)
	}
	return slices.DeleteFunc(used, func(name string) bool { return isListed(clusters, name) })
}

// withShare returns the sorted names of the clusters to which a shift has given a share, in any namespace.
func (r Record) withShare() []string {
	var names []string
	for _, shares := range append(slices.Collect(maps.Values(r.NamespaceShares)), r.Shares) {
		for name, share := range shares {
			if share.InUse() {
				names = append(names, name)
			}
		}
	}
	slices.Sort(names)
	return slices.Compact(names)
}

// sharesIn returns the shares that apply to a namespace, or the common ones for "". A shift is ignored if it gives no configured cluster
// a weight. A cluster that was added after a shift has no weight.
func (r Record) sharesIn(namespace string, clusters []config.Cluster) Shares {
	shares := Shares{}
	for _, c := range clusters {
		shares[c.Name] = c.Share()
	}
	for _, shifted := range []Shares{r.Shares, r.NamespaceShares[namespace]} {
		if !slices.ContainsFunc(clusters, func(c config.Cluster) bool { return shifted[c.Name].Weight > 0 }) {
			continue
		}
		for name, before := range shares {
			share, named := shifted[name]
			if !named {
				share.Standby = before.Standby
			}
			shares[name] = share
		}
	}
	return shares
}

// settings returns the configured clusters as a snapshot has them, without their objects.
func (r Record) settings(clusters []config.Cluster, home string) []*snapshot.Cluster {
	common := r.sharesIn("", clusters)
	all := make([]*snapshot.Cluster, len(clusters))
	for i, c := range clusters {
		all[i] = &snapshot.Cluster{
			Name: c.Name, Home: c.Name == home, Namespaces: c.Namespaces,
			Share: common[c.Name], NamespaceShares: map[string]snapshot.Share{},
		}
	}
	for namespace := range r.NamespaceShares {
		shares := r.sharesIn(namespace, clusters)
		for _, c := range all {
			c.NamespaceShares[namespace] = shares[c.Name]
		}
	}
	slices.SortFunc(all, func(a, b *snapshot.Cluster) int { return slices.Index(r.Order, a.Name) - slices.Index(r.Order, b.Name) })
	return all
}

func isListed(clusters []config.Cluster, name string) bool {
	return slices.ContainsFunc(clusters, func(c config.Cluster) bool { return c.Name == name })
}

func namesOf(clusters []config.Cluster) []string {
	var names []string
	for _, c := range clusters {
		names = append(names, c.Name)
	}
	return names
}
