package cluster

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	coordinationv1 "k8s.io/api/coordination/v1"
	eventsv1 "k8s.io/api/events/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/types"
	"k8s.io/client-go/kubernetes"
	"k8s.io/client-go/tools/clientcmd"

	"headgate/gateway/problem"
	"headgate/gateway/snapshot"
	"headgate/sync/source/rbac"
	"headgate/sync/status/kubestatus"
	"headgate/test/kit/apiserver"
	"headgate/test/kit/product"
)

func statusAddresses(t *testing.T, cluster *apiserver.Cluster, namespace, name string) []string {
	t.Helper()
	object, err := cluster.Client.NetworkingV1().Ingresses(namespace).Get(t.Context(), name, metav1.GetOptions{})
	product.Must(t, err)
	var list []string
	for _, entry := range object.Status.LoadBalancer.Ingress {
		list = append(list, entry.IP+entry.Hostname) // only one of the two is set
	}
	return list
}

func awaitStatusAddresses(t *testing.T, cluster *apiserver.Cluster, namespace, name string, want ...string) {
	t.Helper()
	product.Eventually(t, func() error {
		if got := statusAddresses(t, cluster, namespace, name); !slices.Equal(got, want) {
			return fmt.Errorf("status of %s/%s is %v, want %v", namespace, name, got, want)
		}
		return nil
	})
}

func patchStatus(t *testing.T, cluster *apiserver.Cluster, namespace, name, addressesJSON string) {
	t.Helper()
	_, err := cluster.Client.NetworkingV1().Ingresses(namespace).Patch(t.Context(), name, types.MergePatchType,
		[]byte(`{"status":{"loadBalancer":{"ingress":`+addressesJSON+`}}}`), metav1.PatchOptions{}, "status")
	product.Must(t, err)
}

// listEvents returns the Events of one object, oldest first, each as "TYPE REASON COUNT: NOTE".
func listEvents(t *testing.T, cluster *apiserver.Cluster, namespace, uid string) []string {
	t.Helper()
	list, err := cluster.Client.EventsV1().Events(namespace).List(t.Context(), metav1.ListOptions{})
	product.Must(t, err)
	slices.SortFunc(list.Items, func(a, b eventsv1.Event) int { return a.EventTime.Compare(b.EventTime.Time) })
	var lines []string
	for _, e := range list.Items {
		if string(e.Regarding.UID) != uid {
			continue
		}
		count := int32(1)
		if e.Series != nil {
			count = e.Series.Count
		}
		lines = append(lines, fmt.Sprintf("%s %s %d: %s", e.Type, e.Reason, count, e.Note))
	}
	return lines
}

// awaitEvents ignores the order, which is undefined for simultaneous Events.
func awaitEvents(t *testing.T, cluster *apiserver.Cluster, namespace, uid string, want ...string) {
	t.Helper()
	want = slices.Sorted(slices.Values(want))
	product.Eventually(t, func() error {
		got := listEvents(t, cluster, namespace, uid)
		slices.Sort(got)
		if !slices.Equal(got, want) {
			return fmt.Errorf("events\n  %s\nwant\n  %s", strings.Join(got, "\n  "), strings.Join(want, "\n  "))
		}
		return nil
	})
}

func problemOf(object *snapshot.Ingress, reason problem.Reason, message string) problem.Problem {
	return problem.Problem{
		Object: problem.Object{Kind: "Ingress", Namespace: object.Namespace, Name: object.Name, UID: object.UID},
		Reason: reason, Message: message,
	}
}

// testShippedRoles checks that packaging/rbac.yaml allows everything that the status writer does, and denies unrelated operations.
func testShippedRoles(t *testing.T, cluster *apiserver.Cluster) {
	shop := cluster.Namespace(t, "shop")
	cluster.Apply(t, ingress(shop, "a", "a.test"))
	kubeconfig := applyShippedRoles(t, cluster)

	t.Run("allow", func(t *testing.T) {
		leader := startEdgeHost(t, kubeconfig, "host-1", nil)
		leader.awaitLeadership(t)
		awaitStatusAddresses(t, cluster, shop, "a", "192.0.2.10", "edge.example.org")
		s := awaitCurrentSnapshot(t, leader.source)
		object := findIngress(s, shop, "a")
		leader.setProblems(problemOf(object, problem.BackendNotFound, "Service web does not exist"))
		awaitEvents(t, cluster, shop, object.UID, "Warning BackendNotFound 1: Service web does not exist")
		leader.setProblems()
		awaitEvents(t, cluster, shop, object.UID, "Warning BackendNotFound 1: Service web does not exist",
			"Normal Resolved 1: BackendNotFound is over: Service web does not exist")
		leader.setProblems(problemOf(object, problem.BackendNotFound, "Service web does not exist"))
		awaitEvents(t, cluster, shop, object.UID, "Warning BackendNotFound 2: Service web does not exist",
			"Normal Resolved 1: BackendNotFound is over: Service web does not exist")
		// A leader that stops must release the Lease, but by default leaves the addresses in place.
		leader.stopWriter()
		lease, err := cluster.Client.CoordinationV1().Leases("headgate-system").Get(t.Context(), "edge-status", metav1.GetOptions{})
		product.Must(t, err)
		if holder := lease.Spec.HolderIdentity; holder != nil && *holder != "" {
			t.Errorf("%q holds the Lease after the leader has stopped, want no holder", *holder)
		}
		awaitStatusAddresses(t, cluster, shop, "a", "192.0.2.10", "edge.example.org")
		if strings.Contains(leader.log.String(), "refuses") { // the log message for a forbidden write contains this word
			t.Error("something was refused")
		}
	})
	t.Run("deny", func(t *testing.T) {
		config, err := clientcmd.BuildConfigFromFlags("", kubeconfig)
		product.Must(t, err)
		assertUnneededOperationsForbidden(t, kubernetes.NewForConfigOrDie(config), shop)
	})
}

func assertUnneededOperationsForbidden(t *testing.T, client kubernetes.Interface, namespace string) {
	t.Helper()
	ctx := t.Context()
	patch := []byte(`{"metadata":{"annotations":{"a":"b"}}}`)
	for operation, do := range map[string]func() error{
		"read pods": func() error {
			_, err := client.CoreV1().Pods("").List(ctx, metav1.ListOptions{})
			return err
		},
		"change an Ingress": func() error {
			_, err := client.NetworkingV1().Ingresses(namespace).Patch(ctx, "a", types.MergePatchType, patch, metav1.PatchOptions{})
			return err
		},
		"delete an Ingress": func() error {
			return client.NetworkingV1().Ingresses(namespace).Delete(ctx, "a", metav1.DeleteOptions{})
		},
		"write a Secret": func() error {
			_, err := client.CoreV1().Secrets(namespace).Patch(ctx, "a", types.MergePatchType, patch, metav1.PatchOptions{})
			return err
		},
		"write a Service": func() error {
			_, err := client.CoreV1().Services(namespace).Patch(ctx, "web", types.MergePatchType, patch, metav1.PatchOptions{})
			return err
		},
		"read another Lease": func() error {
			_, err := client.CoordinationV1().Leases("headgate-system").Get(ctx, "other", metav1.GetOptions{})
			return err
		},
		"create a Lease elsewhere": func() error {
			_, err := client.CoordinationV1().Leases("kube-system").Create(ctx,
				&coordinationv1.Lease{Name: "edge-status"}, metav1.CreateOptions{})
			return err
		},
		"read Events": func() error {
			_, err := client.EventsV1().Events(namespace).List(ctx, metav1.ListOptions{})
			return err
		},
	} {
		if err := do(); !apierrors.IsForbidden(err) {
			t.Errorf("%s: got %v, want a refusal", operation, err)
		}
	}
}

// With ClearOnStop, a leader that hands over to another host must leave the addresses in place.
func testLeaderHandover(t *testing.T, cluster *apiserver.Cluster) {
	shop := cluster.Namespace(t, "shop")
	cluster.Apply(t, ingress(shop, "a", "a.test"))
	kubeconfig := applyShippedRoles(t, cluster)
	clearOnStop := func(config *kubestatus.Config) { config.ClearOnStop = true }
	first := startEdgeHost(t, kubeconfig, "host-1", clearOnStop)
	first.awaitLeadership(t)
	second := startEdgeHost(t, kubeconfig, "host-2", clearOnStop)
	product.Eventually(t, func() error {
		if log := second.log.String(); !strings.Contains(log, `"another host writes status and Events" host=host-1`) {
			return fmt.Errorf("host-2 does not see host-1 lead:\n%s", log)
		}
		return nil
	})
	awaitStatusAddresses(t, cluster, shop, "a", "192.0.2.10", "edge.example.org")
	s := awaitCurrentSnapshot(t, first.source)
	object := findIngress(s, shop, "a")
	conflict := problemOf(object, problem.HostConflict, "a.test belongs to another Ingress")
	first.setProblems(conflict)
	second.setProblems(conflict)
	awaitEvents(t, cluster, shop, object.UID, "Warning HostConflict 1: a.test belongs to another Ingress")

	patchStatus(t, cluster, shop, "a", `[{"ip":"198.51.100.1"}]`)
	awaitStatusAddresses(t, cluster, shop, "a", "192.0.2.10", "edge.example.org")
	// The same addresses in a different order must not cause a write. The version is compared again after the handover.
	patchStatus(t, cluster, shop, "a", `[{"hostname":"edge.example.org"},{"ip":"192.0.2.10"}]`)
	version := stableResourceVersion(t, cluster, shop, "a")

	first.stopWriter()
	second.awaitLeadership(t)
	cluster.Apply(t, ingress(shop, "b", "b.test"))
	awaitStatusAddresses(t, cluster, shop, "b", "192.0.2.10", "edge.example.org")
	awaitEvents(t, cluster, shop, object.UID, "Warning HostConflict 1: a.test belongs to another Ingress")
	if now := stableResourceVersion(t, cluster, shop, "a"); now != version {
		t.Errorf("a status that is right must not be written again: version %s, then %s", version, now)
	}

	second.stopWriter()
	awaitStatusAddresses(t, cluster, shop, "a")
	awaitStatusAddresses(t, cluster, shop, "b")
}

// stableResourceVersion waits until an Ingress has not changed for a second, and returns its resourceVersion.
func stableResourceVersion(t *testing.T, cluster *apiserver.Cluster, namespace, name string) string {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), product.WaitTimeout)
	defer cancel()
	version := ""
	lastChange := time.Now()
	for time.Since(lastChange) < time.Second {
		object, err := cluster.Client.NetworkingV1().Ingresses(namespace).Get(ctx, name, metav1.GetOptions{})
		product.Must(t, err)
		if object.ResourceVersion != version {
			version = object.ResourceVersion
			lastChange = time.Now()
		}
		select {
		case <-ctx.Done():
			t.Fatal("the version does not settle")
		case <-time.After(50 * time.Millisecond):
		}
	}
	return version
}

// testStatusIsClearedAfterClassChange checks that the writer removes its addresses from an Ingress that moves to another class. The Ingress
// "never" belongs to another class from the start, but has the same addresses in its status.
func testStatusIsClearedAfterClassChange(t *testing.T, cluster *apiserver.Cluster) {
	shop := cluster.Namespace(t, "shop")
	cluster.Apply(t, ingress(shop, "a", "a.test")+ingress(shop, "b", "b.test")+
		strings.Replace(ingress(shop, "never", "c.test"), "ingressClassName: headgate", "ingressClassName: other", 1))
	patchStatus(t, cluster, shop, "never", `[{"ip":"192.0.2.10"},{"hostname":"edge.example.org"}]`)
	leader := startEdgeHost(t, applyShippedRoles(t, cluster), "host-1", nil)
	leader.awaitLeadership(t)
	for _, name := range []string{"a", "b"} {
		awaitStatusAddresses(t, cluster, shop, name, "192.0.2.10", "edge.example.org")
	}
	changeClass := func(name, class string) {
		t.Helper()
		_, err := cluster.Client.NetworkingV1().Ingresses(shop).Patch(t.Context(), name, types.MergePatchType,
			[]byte(`{"spec":{"ingressClassName":"`+class+`"}}`), metav1.PatchOptions{})
		product.Must(t, err)
	}
	changeClass("a", "other")
	awaitStatusAddresses(t, cluster, shop, "a")
	// The status is cleared only once. After that, the other controller may publish any addresses, even the same as headgate's.
	patchStatus(t, cluster, shop, "a", `[{"ip":"192.0.2.10"},{"hostname":"edge.example.org"}]`)
	stableResourceVersion(t, cluster, shop, "a") // leaves time for an unwanted write to happen
	awaitStatusAddresses(t, cluster, shop, "a", "192.0.2.10", "edge.example.org")
	awaitStatusAddresses(t, cluster, shop, "never", "192.0.2.10", "edge.example.org")
	changeClass("a", "headgate")
	awaitStatusAddresses(t, cluster, shop, "a", "192.0.2.10", "edge.example.org")
}

func testEventsOncePerTransition(t *testing.T, cluster *apiserver.Cluster) {
	shop := cluster.Namespace(t, "shop")
	cluster.Apply(t, ingress(shop, "a", "a.test"))
	leader := startEdgeHost(t, applyShippedRoles(t, cluster), "host-1", nil)
	leader.awaitLeadership(t)
	object := findIngress(awaitCurrentSnapshot(t, leader.source), shop, "a")
	long := strings.Repeat("ü", 1000)
	// The second problem has the overlong message. The third concerns a manifest file, which has no UID and therefore gets no Event.
	problems := []problem.Problem{
		problemOf(object, problem.Unsupported, "annotation x is not served yet"),
		{
			Object: problem.Object{Kind: "Ingress", Namespace: shop, Name: "a", UID: object.UID}, Field: "spec.tls[0]",
			Reason: problem.SecretNotFound, Message: long,
		},
		{Object: problem.Object{Kind: "File", Origin: "shop.yaml:1"}, Reason: problem.UnreadableInput, Message: "no UID, no Event"},
	}
	for range 5 {
		leader.setProblems(problems...)
		cluster.Apply(t, ingress(shop, "other", "other.test")) // triggers updates that do not concern Ingress a
		cluster.Delete(t, ingress(shop, "other", "other.test"))
	}
	product.Eventually(t, func() error {
		got := listEvents(t, cluster, shop, object.UID)
		slices.Sort(got)
		if len(got) != 2 {
			return fmt.Errorf("got the Events %.200q, want 2", got)
		}
		if !strings.HasPrefix(got[0], "Warning SecretNotFound 1: spec.tls[0]: üüü") || !strings.HasSuffix(got[0], "ü…") {
			return fmt.Errorf("got the Event %.200q, want SecretNotFound with a truncated message", got[0])
		}
		if want := "Warning Unsupported 1: annotation x is not served yet"; got[1] != want {
			return fmt.Errorf("got the Event %.200q, want %q", got[1], want)
		}
		return nil
	})
	// A new message with the same reason gets its own Event, and no Resolved Event is written for the old message. That makes three Events.
	leader.setProblems(problemOf(object, problem.Unsupported, "annotation y is not served yet"), problems[1])
	product.Eventually(t, func() error {
		got := listEvents(t, cluster, shop, object.UID)
		if len(got) != 3 || !slices.Contains(got, "Warning Unsupported 1: annotation y is not served yet") {
			return errors.New(strings.Join(got, "\n"))
		}
		return nil
	})
}

func testForbiddenWriteIsLogged(t *testing.T, cluster *apiserver.Cluster) {
	shop := cluster.Namespace(t, "shop")
	cluster.Apply(t, ingress(shop, "a", "a.test"))
	kubeconfig := applyShippedRoles(t, cluster)
	cluster.Delete(t, "apiVersion: rbac.authorization.k8s.io/v1\nkind: ClusterRoleBinding\nmetadata: {name: headgate-status}\n"+
		"---\napiVersion: rbac.authorization.k8s.io/v1\nkind: RoleBinding\nmetadata: {name: headgate-lease, namespace: headgate-system}\n")
	client := clientOf(t, kubeconfig)
	awaitDenied(t, client, rbac.Rule{Namespace: "headgate-system", Group: "coordination.k8s.io", Resource: "leases"}, []string{"create"})
	leader := startEdgeHost(t, kubeconfig, "host-1", nil)
	product.AwaitText(t, "resourceNames: [edge-status], verbs: [get, update]", leader.log.String)
	applyShippedRoles(t, cluster)
	leader.awaitLeadership(t)
	product.AwaitText(t, "the Lease can be used", leader.log.String)
	awaitStatusAddresses(t, cluster, shop, "a", "192.0.2.10", "edge.example.org")
	if strings.Count(leader.log.String(), "the Lease cannot be used") != 1 {
		t.Error("one refusal must be logged once")
	}
	cluster.Delete(t, "apiVersion: rbac.authorization.k8s.io/v1\nkind: ClusterRoleBinding\nmetadata: {name: headgate-status}\n")
	awaitDenied(t, client, rbac.Rule{Group: "networking.k8s.io", Resource: "ingresses/status"}, []string{"patch"})
	cluster.Apply(t, ingress(shop, "b", "b.test"))
	product.AwaitText(t, "resources: [ingresses/status], verbs: [patch]", leader.log.String)
	applyShippedRoles(t, cluster)
	awaitStatusAddresses(t, cluster, shop, "b", "192.0.2.10", "edge.example.org")
}
