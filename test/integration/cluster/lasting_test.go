package cluster

import (
	"encoding/json"
	"testing"
	"time"

	eventsv1 "k8s.io/api/events/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/types"

	"headgate/gateway/problem"
	"headgate/test/kit/apiserver"
	"headgate/test/kit/product"
)

// eventOfLastingProblemIsRefreshed checks that a problem's Event does not expire while the problem lasts. The API server deletes old
// Events, so the leader among the hosts must refresh an old Event, but leave a recent one alone.
// Expected Events have the form "TYPE REASON COUNT: MESSAGE".
func aLastingProblemIsSeenAgain(t *testing.T, c *apiserver.Cluster) {
	shop := c.Namespace(t, "shop")
	c.Apply(t, ingress(shop, "a", "a.test"))
	kubeconfig := shippedRoles(t, c)
	e := newEdge(t, kubeconfig, "host-1", nil)
	e.leads(t)
	i := findIngress(complete(t, e.source), shop, "a")
	old, young := problemOf(i, problem.BackendNotFound, "Service web does not exist"), problemOf(i, problem.Unsupported, "annotation x is not served yet")
	e.setProblems(old, young)
	hasEvents(t, c, shop, i.UID, "Warning BackendNotFound 1: "+old.Message, "Warning Unsupported 1: "+young.Message)

	// Backdate the first Event: seen 4 times, most recently 40 minutes ago.
	list, err := c.Client.EventsV1().Events(shop).List(t.Context(), metav1.ListOptions{})
	product.Must(t, err)
	for _, event := range list.Items {
		if event.Reason != string(old.Reason) {
			continue
		}
		series, err := json.Marshal(map[string]any{"series": eventsv1.EventSeries{Count: 4, LastObservedTime: metav1.NewMicroTime(time.Now().Add(-40 * time.Minute))}})
		product.Must(t, err)
		if _, err := c.Client.EventsV1().Events(shop).Patch(t.Context(), event.Name, types.MergePatchType, series, metav1.PatchOptions{}); err != nil {
			t.Fatal(err)
		}
	}
	want := []string{"Warning BackendNotFound 5: " + old.Message, "Warning Unsupported 1: " + young.Message}
	// Change the leader twice. The old Event must be refreshed only once. The Event of an extra problem shows that each leader has written.
	for _, name := range []string{"host-2", "host-1"} {
		e.stop()
		e = newEdge(t, kubeconfig, name, nil)
		e.setProblems(old, young)
		e.leads(t)
		third := problemOf(i, problem.HostConflict, "seen by "+name)
		e.setProblems(old, young, third)
		want = append(want, "Warning HostConflict 1: "+third.Message)
		hasEvents(t, c, shop, i.UID, want...)
	}
}
