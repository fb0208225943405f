package cluster

import (
	"fmt"
	"strings"
	"testing"

	"headgate/gateway/snapshot"
	"headgate/sync/assemble"
	"headgate/sync/source/kubewatch"
	"headgate/sync/source/lossguard"
	"headgate/test/kit/apiserver"
	"headgate/test/kit/product"
	"headgate/test/kit/testlog"
)

func startLossGuard(t *testing.T, source *kubewatch.Source) (*lossguard.Guard, *testlog.Buffer) {
	t.Helper()
	logs := &testlog.Buffer{}
	guard := lossguard.New(lossguard.Config{
		Source: source, Health: func() lossguard.SourceHealth { return assemble.ClusterSourceHealth(source.Health()) }, Relist: source.Relist,
		Logger: newTestLogger(t, logs),
	})
	runInBackground(t, guard.Run)
	return guard, logs
}

func awaitIngressCount(t *testing.T, guard *lossguard.Guard, want int) {
	t.Helper()
	product.Eventually(t, func() error {
		if s, ok := guard.Snapshot(); !ok || len(s.Ingresses) != want {
			return fmt.Errorf("%d Ingresses pass, want %d; %+v", len(s.Ingresses), want, guard.Condition())
		}
		return nil
	})
}

// The test deletes all Ingresses twice. Over a healthy connection, the deletion takes effect at once. Right after an outage of the API
// server, the guard holds it back until an operator accepts it.
func TestLossGuardHoldsMassDeletionAfterOutage(t *testing.T) {
	t.Parallel()
	const ingressCount = 20
	cluster := apiserver.Start(t)
	shop := cluster.Namespace(t, "shop")
	cluster.Apply(t,
		"apiVersion: networking.k8s.io/v1\nkind: IngressClass\nmetadata: {name: headgate}\nspec: {controller: headgate.io/ingress}\n")
	allIngresses := ""
	for i := range ingressCount {
		allIngresses += ingress(shop, fmt.Sprintf("i%02d", i), fmt.Sprintf("h%02d.test", i))
	}
	cluster.Apply(t, allIngresses)
	source, _ := startSource(t, kubewatch.Config{Kubeconfig: cluster.KubeconfigPath, Namespaces: []string{shop}})
	awaitCurrentSnapshot(t, source)
	const healthy, unhealthy = true, false
	awaitHealthy(t, source, healthy)
	guard, log := startLossGuard(t, source)
	awaitIngressCount(t, guard, ingressCount)

	cluster.Delete(t, allIngresses)
	awaitIngressCount(t, guard, 0)
	if got := guard.Condition(); got.Holds != 0 {
		t.Fatalf("a deletion over a healthy connection was held back: %+v", got)
	}
	cluster.Apply(t, allIngresses)
	awaitIngressCount(t, guard, ingressCount)

	cluster.Kill(t)
	awaitHealthy(t, source, unhealthy)
	awaitIngressCount(t, guard, ingressCount)
	cluster.Resume(t)
	cluster.Delete(t, allIngresses)
	awaitHealthy(t, source, healthy)
	awaitSnapshot(t, source, func(s *snapshot.Snapshot) error {
		if n := len(s.Ingresses); n > 0 {
			return fmt.Errorf("%d Ingresses are left", n)
		}
		return nil
	})
	awaitIngressCount(t, guard, ingressCount)
	got := guard.Condition()
	// Each Ingress has one route.
	if got.Held().Routes != ingressCount || got.Holds != 1 || got.Why == "" {
		t.Errorf("condition %+v", got)
	}
	if !strings.Contains(log.String(), "suddenly lists far fewer objects") {
		t.Error("the guard did not log the loss")
	}
	if accepted := guard.Accept(); accepted.Before.Routes != ingressCount || accepted.Now.Routes != 0 {
		t.Errorf("accepted %+v", accepted)
	}
	awaitIngressCount(t, guard, 0)
}

// relistReadsEverythingOnceMore checks that a requested relist completes, does not mark the connection as unstable, and reuses the
// objects that have not changed.
func relistReadsEverythingOnceMore(t *testing.T, cluster *apiserver.Cluster) {
	shop := cluster.Namespace(t, "shop")
	cluster.Apply(t, ingress(shop, "a", "a.test"))
	source, _ := startSource(t, kubewatch.Config{Kubeconfig: cluster.KubeconfigPath, Namespaces: []string{shop}})
	before := awaitCurrentSnapshot(t, source)
	awaitHealthy(t, source, true)
	healthBefore := source.Health()
	if healthBefore.Listed.IsZero() {
		t.Fatalf("health %+v", healthBefore)
	}
	source.Relist()
	product.Eventually(t, func() error {
		if h := source.Health(); !h.Listed.After(healthBefore.Listed) || !h.Healthy {
			return fmt.Errorf("health %+v", h)
		}
		return nil
	})
	if h := source.Health(); h.LastFault != healthBefore.LastFault {
		t.Errorf("a requested relist marked the connection as unstable: %+v", h)
	}
	if after := awaitCurrentSnapshot(t, source); findIngress(after, shop, "a") != findIngress(before, shop, "a") {
		t.Error("an unchanged object must keep its pointer")
	}
}
