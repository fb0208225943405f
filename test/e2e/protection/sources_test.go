package protection_test

import (
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"headgate/test/kit/apiserver"
)

type sourceKind string

const (
	sourceFolder  sourceKind = "folder"
	sourceCluster sourceKind = "cluster"
)

// source is where the daemon under test reads its Kubernetes objects: a folder of manifests, or a real API server.
type source interface {
	// setting returns the line of headgate.yaml that selects this source.
	setting() string
	// write replaces the documents of each named group. Groups that are not in the map stay unchanged. In a folder, each group becomes one
	// file.
	write(byName map[string][]document)
}

type folderSource struct {
	t   *testing.T
	dir string
}

func (f folderSource) setting() string { return fmt.Sprintf("manifests: [%q]", f.dir) }

func (f folderSource) write(groups map[string][]document) {
	for name, documents := range groups {
		if len(documents) == 0 {
			noError(f.t, os.RemoveAll(filepath.Join(f.dir, name+".yaml")))
			continue
		}
		// Write outside the folder and rename, so that the daemon never reads half a file.
		draft := filepath.Join(f.dir, "..", "draft")
		noError(f.t, os.WriteFile(draft, []byte(joinDocuments(documents)), 0o600))
		noError(f.t, os.Rename(draft, filepath.Join(f.dir, name+".yaml")))
	}
}

func joinDocuments(documents []document) string {
	var text strings.Builder
	for _, d := range documents {
		text.WriteString("---\n" + d.text + "\n")
	}
	return text.String()
}

type clusterSource struct {
	*apiserver.Cluster
	t       *testing.T
	written map[string][]document // the current documents of each group
}

const securityPolicyCRD = `
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata: {name: securitypolicies.gateway.envoyproxy.io}
spec:
  group: gateway.envoyproxy.io
  scope: Namespaced
  names: {plural: securitypolicies, kind: SecurityPolicy}
  versions: [{name: v1alpha1, served: true, storage: true,
      schema: {openAPIV3Schema: {type: object, x-kubernetes-preserve-unknown-fields: true}}}]
`

func startCluster(t *testing.T) clusterSource {
	t.Helper()
	c := clusterSource{apiserver.Start(t), t, map[string][]document{}}
	c.Apply(t, securityPolicyCRD)
	c.Apply(t, edgePolicyCRD)
	c.InstallGatewayAPI(t, apiserver.Experimental,
		"gatewayclasses", "gateways", "httproutes", "grpcroutes", "tlsroutes", "referencegrants", "backendtlspolicies")
	return c
}

func (c clusterSource) setting() string { return fmt.Sprintf("kubeconfig: %q", c.KubeconfigPath) }

// write applies the changed documents and deletes the missing ones.
//
// The older route wins a conflict, so new routes must be created in order. Their documents have a creationOrder above 0. The API server
// sets the creation time itself, in whole seconds, so write applies the changes in waves:
//   - Wave 0 has all changes other than new routes.
//   - Wave 1 has the first new route of each group, wave 2 has the second, and so on. Each of these waves starts in a new second.
func (c clusterSource) write(groups map[string][]document) {
	var gone []document
	waves := map[int][]document{}
	for _, name := range slices.Sorted(maps.Keys(groups)) {
		before := c.written[name]
		lastWave := 0
		for _, d := range groups[name] {
			switch {
			case slices.Contains(before, d): // unchanged
			case d.creationOrder > 0 && !slices.ContainsFunc(before, d.isVersionOf): // a new object whose creation time matters
				lastWave++
				waves[lastWave] = append(waves[lastWave], d)
			default:
				waves[0] = append(waves[0], d)
			}
		}
		for _, d := range before {
			if !slices.ContainsFunc(groups[name], d.isVersionOf) {
				gone = append(gone, d)
			}
		}
		c.written[name] = groups[name]
	}
	c.Delete(c.t, joinDocuments(gone))
	for _, wave := range slices.Sorted(maps.Keys(waves)) {
		if wave > 0 {
			time.Sleep(time.Until(time.Now().Truncate(time.Second).Add(time.Second))) // creationTimestamp has whole seconds
		}
		c.Apply(c.t, joinDocuments(waves[wave]))
	}
}

func (d document) isVersionOf(other document) bool { return d.id == other.id }
