package cluster

import (
	"errors"
	"fmt"
	"strings"
	"testing"
	"time"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/runtime/schema"
	"k8s.io/client-go/dynamic"

	"headgate/gateway/snapshot"
	"headgate/sync/source/kubewatch"
	"headgate/test/kit/apiserver"
	"headgate/test/kit/moment"
	"headgate/test/kit/product"
)

// An upgrade of a CRD replaces the API server's cache of that kind, so a watch cannot resume from an earlier resourceVersion.
// A server that has just restarted has the same effect.
func TestAHostCatchesUpAfterItsWatchHasExpired(t *testing.T) {
	t.Parallel()
	t.Run("with streaming lists", func(t *testing.T) { checkCatchesUp(t, apiserver.Start(t)) })
	t.Run("with pages", func(t *testing.T) { checkCatchesUp(t, apiserver.Start(t, apiserver.WithoutStreamingLists())) })
}

func checkCatchesUp(t *testing.T, cluster *apiserver.Cluster) {
	const controller = "example.com/edge"
	classes, _ := snapshot.KindNamed("GatewayClass")
	gateways, _ := snapshot.KindNamed("Gateway")
	routes, _ := snapshot.KindNamed("HTTPRoute")
	cluster.Install(t, classes, gateways, routes)
	cluster.Apply(t, fmt.Sprintf("apiVersion: %s\nkind: GatewayClass\nmetadata: {name: headgate}\nspec: {controllerName: %s}",
		classes.APIVersion(), controller))
	cluster.FillPages(t, routes.APIVersion(), "HTTPRoute", "default", "spec: {}")
	route := func(name string) string {
		return fmt.Sprintf("apiVersion: %s\nkind: HTTPRoute\nmetadata: {name: %s}\nspec: {}", routes.APIVersion(), name)
	}
	hasRoute := func(s *snapshot.Snapshot, name string) bool {
		return routes.Find(s, snapshot.Key{Namespace: "default", Name: name}) != nil
	}

	started := moment.Now()
	source, _ := startSource(t, kubewatch.Config{
		Kubeconfig: cluster.KubeconfigPath, Features: []snapshot.Feature{snapshot.GatewayClasses}, Controllers: []string{controller},
	})
	awaitSnapshot(t, source, func(s *snapshot.Snapshot) error {
		if len(s.HTTPRoutes) != apiserver.MoreThanAPage {
			return fmt.Errorf("%d routes were read", len(s.HTTPRoutes))
		}
		return nil
	})
	oneList := moment.Now().Since(started)

	upgradeCRD(t, cluster, routes)
	cluster.Apply(t, route("added"))
	cluster.Delete(t, route("filler-0"))
	changed := moment.Now()
	awaitSnapshot(t, source, func(s *snapshot.Snapshot) error {
		if !hasRoute(s, "added") || hasRoute(s, "filler-0") {
			return errors.New("the changes after the upgrade are missing")
		}
		return nil
	})
	if took, limit := moment.Now().Since(changed), 5*time.Second+oneList; took > limit {
		t.Errorf("the changes arrived after %v, want at most %v", took, limit)
	}
}

// upgradeCRD changes the schema of a kind, and returns when the API server has ended the watches of the old one.
func upgradeCRD(t *testing.T, cluster *apiserver.Cluster, kind snapshot.Kind) {
	t.Helper()
	client, err := dynamic.NewForConfig(cluster.Config())
	product.Must(t, err)
	resource := schema.GroupVersionResource{Group: kind.Group, Version: kind.Version, Resource: kind.Resource}
	// This write of another kind moves etcd past the version from which the watches would resume.
	cluster.Apply(t, "apiVersion: v1\nkind: ConfigMap\nmetadata: {name: unrelated}")
	witness, err := client.Resource(resource).Namespace("kube-system").Watch(t.Context(), metav1.ListOptions{TimeoutSeconds: new(int64(120))})
	product.Must(t, err)
	cluster.Apply(t, strings.Replace(apiserver.CRD(kind), "type: object,", "type: object, description: upgraded,", 1))
	for event := range witness.ResultChan() {
		t.Logf("the watch of the old schema reports: %v", event.Object)
	}
}
