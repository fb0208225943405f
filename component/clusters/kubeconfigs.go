package clusters

import (
	"crypto/sha256"
	"fmt"
	"path/filepath"
	"slices"

	"headgate/gateway/snapshot"
)

// This file detects kubeconfigs that work, but point to the wrong Kubernetes cluster. That happens easily, because `headgate bootstrap`
// uses kubectl's current context. The home is the cluster that defines the routes. Each configured cluster has a watcher, whose field
// endpoints holds what was last read from that cluster: the objects, and the hash of the API server's URL.

// ownerOf returns the name of the cluster whose kubeconfig has this absolute path, or "".
func (s *state) ownerOf(kubeconfig string) string {
	for _, c := range s.clusters {
		if path, err := filepath.Abs(c.Kubeconfig); err == nil && path == kubeconfig {
			return c.Name
		}
	}
	return ""
}

// digestOfServer hashes the URL of an API server. Only the hash is stored on disk, because the URL may contain a password.
func digestOfServer(url string) string { return fmt.Sprintf("%x", sha256.Sum256([]byte(url))) }

// VetKubeconfig returns an error if the kubeconfig at path has changed to point to the API server of another configured cluster. server is
// the URL that the file names now. For the home, such a change would replace all routes and access rules, without the safety checks of
// `headgate clusters home`.
func (m *Manager) VetKubeconfig(path, server string) error {
	s := m.state.Load()
	digest := digestOfServer(server)
	fileOwner := s.watchers[s.ownerOf(path)]
	if fileOwner == nil {
		return nil // The file belongs to no watched cluster.
	}
	previousDigest := fileOwner.endpoints.Load().ServerDigest
	if previousDigest == "" || previousDigest == digest {
		return nil // The API server was not known before, or is unchanged.
	}
	for name, other := range s.watchers {
		if other.endpoints.Load().ServerDigest == digest {
			return fmt.Errorf("%s belongs to cluster %s, but now names the API server of cluster %s: restore the file; "+
				"if the change is intended, remove the outdated entry from clusters first", path, fileOwner.name, name)
		}
	}
	return nil
}

// duplicateOf detects that one cluster is configured under two names. If candidate watches the same cluster as the home, or as a cluster
// that was added earlier, duplicateOf returns that other name. Otherwise it returns "".
//
// A duplicate looks healthy, but a migration to it would end in an outage when the "old" cluster is deleted.
func (s *state) duplicateOf(candidate *clusterWatcher, home string, homeObjects *snapshot.Snapshot) string {
	objects := candidate.endpoints.Load().Objects
	if sameCluster(objects, homeObjects) {
		return home
	}
	// Order lists the clusters in the order in which they were added.
	for _, name := range s.record.Order {
		if name == candidate.name {
			break
		}
		if other := s.watchers[name]; other != nil && sameCluster(objects, other.endpoints.Load().Objects) {
			return name
		}
	}
	return ""
}

// sameCluster reports whether two snapshots come from the same cluster, by the UID of the first Node or Service. For a Node, it also
// compares the addresses, because a cluster that was restored from another cluster's etcd has the same UIDs.
func sameCluster(a, b *snapshot.Snapshot) bool {
	if len(a.Nodes) > 0 && len(b.Nodes) > 0 {
		return a.Nodes[0].UID == b.Nodes[0].UID && slices.Equal(a.Nodes[0].InternalIPs, b.Nodes[0].InternalIPs)
	}
	if len(a.Services) == 0 {
		return false
	}
	services, _ := snapshot.KindNamed("Service")
	sameName := services.Find(b, a.Services[0].Key)
	return sameName != nil && sameName.Metadata().UID == a.Services[0].UID
}
