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
	folder  sourceKind = "folder"
	cluster sourceKind = "cluster"
)

// source is where the daemon under test reads its Kubernetes objects: a folder of manifests, or a real API server.
type source interface {
	// setting returns the line of headgate.yaml that selects this source.
	setting() string
	// write replaces the documents of each named group. Groups that are not in the map stay unchanged.
	write(byName map[string][]document)
}

type folderSource struct {
	t   *testing.T
	dir string
}

func (f folderSource) setting() string { return fmt.Sprintf("manifests: [%q]", f.dir) }

func (f folderSource) write(byName map[string][]document) {
	for name, documents := range byName {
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
	written map[string][]document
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

// write applies the changed documents and deletes the missing ones. The older object wins a conflict, so new objects with an age must
// get increasing creation times. The n-th such object of each group goes into wave n, and each wave starts in a new second.
func (c clusterSource) write(byName map[string][]document) {
	var gone []document
	waves := map[int][]document{}
	for _, name := range slices.Sorted(maps.Keys(byName)) {
		before, wave := c.written[name], 0
		for _, d := range where(byName[name], func(d document) bool { return !slices.Contains(before, d) }) {
			created := d.age > 0 && !slices.ContainsFunc(before, d.isVersionOf)
			wave += ifElse(created, 1, 0)
			waves[ifElse(created, wave, 0)] = append(waves[ifElse(created, wave, 0)], d)
		}
		gone = append(gone, where(before, func(d document) bool { return !slices.ContainsFunc(byName[name], d.isVersionOf) })...)
		c.written[name] = byName[name]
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
