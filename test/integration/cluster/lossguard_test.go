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
)

// startLossGuard wraps a cluster watcher in a loss guard, as the daemon does. If many objects vanish while the connection to the API
// server is unstable, the guard keeps returning the previous objects.
func guarding(t *testing.T, source *kubewatch.Source) (*lossguard.Guard, *product.Log) {
	t.Helper()
	j := &product.Log{}
	g := lossguard.New(lossguard.Config{
		Source: source, Signs: func() lossguard.Signs { return assemble.ClusterSigns(source.Health()) }, Relist: source.Relist,
		Logger: logger(t, j),
	})
	start(t, g.Run)
	return g, j
}

// awaitIngressCount waits until the guard's snapshot has the wanted number of Ingresses.
func passes(t *testing.T, g *lossguard.Guard, want int) {
	t.Helper()
	product.Eventually(t, func() error {
		if s, ok := g.Snapshot(); !ok || len(s.Ingresses) != want {
			return fmt.Errorf("%d Ingresses pass, want %d; %+v", len(s.Ingresses), want, g.Condition())
		}
		return nil
	})
}

// The test deletes all Ingresses twice. Over a healthy connection, the deletion takes effect at once. Right after an outage of the API
// server, the guard holds it back until an operator accepts it.
func TestAnAbsurdLoss(t *testing.T) {
	t.Parallel()
	const many = 20
	c := apiserver.Start(t)
	shop := c.Namespace(t, "shop")
	c.Apply(t, "apiVersion: networking.k8s.io/v1\nkind: IngressClass\nmetadata: {name: headgate}\nspec: {controller: headgate.io/ingress}\n")
	all := ""
	for i := range many {
		all += ingress(shop, fmt.Sprintf("i%02d", i), fmt.Sprintf("h%02d.test", i))
	}
	c.Apply(t, all)
	source, _ := watching(t, kubewatch.Config{Kubeconfig: c.KubeconfigPath, Namespaces: []string{shop}})
	complete(t, source)
	healthy(t, source, true)
	guard, log := guarding(t, source)
	passes(t, guard, many)

	c.Delete(t, all)
	passes(t, guard, 0)
	if got := guard.Condition(); got.Holds != 0 {
		t.Fatalf("a deletion over a healthy connection was held back: %+v", got)
	}
	c.Apply(t, all)
	passes(t, guard, many)

	// Kill the API server, and delete the Ingresses while the watcher reconnects.
	c.Kill(t)
	healthy(t, source, false)
	passes(t, guard, many)
	c.Resume(t)
	c.Delete(t, all)
	healthy(t, source, true)
	sees(t, source, func(s *snapshot.Snapshot) error {
		if n := len(s.Ingresses); n > 0 {
			return fmt.Errorf("%d Ingresses are left", n)
		}
		return nil
	})
	passes(t, guard, many)
	got := guard.Condition()
	if got.Held().Routes != many || got.Holds != 1 || got.Why == "" {
		t.Errorf("condition %+v", got)
	}
	if !strings.Contains(log.String(), "suddenly lists far fewer objects") {
		t.Error("the guard did not log the loss")
	}
	if let := guard.Accept(); let.Before.Routes != many || let.Now.Routes != 0 {
		t.Errorf("accepted %+v", let)
	}
	passes(t, guard, 0)
}

// relistReadsEverythingOnceMore checks that a requested relist completes, does not mark the connection as unstable, and reuses the
// objects that have not changed.
func relistReadsEverythingOnceMore(t *testing.T, c *apiserver.Cluster) {
	shop := c.Namespace(t, "shop")
	c.Apply(t, ingress(shop, "a", "a.test"))
	source, _ := watching(t, kubewatch.Config{Kubeconfig: c.KubeconfigPath, Namespaces: []string{shop}})
	before := complete(t, source)
	healthy(t, source, true)
	was := source.Health()
	if was.Listed.IsZero() {
		t.Fatalf("health %+v", was)
	}
	source.Relist()
	product.Eventually(t, func() error {
		if h := source.Health(); !h.Listed.After(was.Listed) || !h.Healthy {
			return fmt.Errorf("health %+v", h)
		}
		return nil
	})
	if h := source.Health(); h.Troubled != was.Troubled {
		t.Errorf("a requested relist marked the connection as unstable: %+v", h)
	}
	if after := complete(t, source); findIngress(after, shop, "a") != findIngress(before, shop, "a") {
		t.Error("an unchanged object must keep its pointer")
	}
}
