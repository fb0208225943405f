package cluster

import (
	"errors"
	"testing"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"headgate/test/kit/apiserver"
	"headgate/test/kit/product"
)

// TestWithOneAPIServer runs many tests in sequence against one API server, because starting a server takes longer than most of them. A
// test may be listed here if it neither stops the server nor installs CRDs. It must use the admin kubeconfig or apply the shipped
// roles itself, because earlier tests change the roles.
func TestWithOneAPIServer(t *testing.T) {
	t.Parallel()
	cluster := apiserver.Start(t)
	for _, test := range []struct {
		name string
		run  func(*testing.T, *apiserver.Cluster)
	}{
		{"TheSnapshotFollowsTheCluster", testSnapshotFollowsCluster},
		{"RelistReadsEverythingOnceMore", relistReadsEverythingOnceMore},
		{"AKubeconfigThatAppearsLater", testSourceWaitsForMissingKubeconfig},
		{"AReplacedKubeconfigIsTakenUp", testKubeconfigIsReloaded},
		{"ARefusedReadIsTold", testForbiddenReadIsReported},
		{"ARefusedWriteIsTold", testForbiddenWriteIsLogged},
		{"EventsOncePerTransition", testEventsOncePerTransition},
		{"AnIngressThatIsNoLongerOurs", testStatusIsClearedAfterClassChange},
		{"TwoHosts", testLeaderHandover},
		{"TheShippedRoles", testShippedRoles},
		{"NamedSecretsAreRead", namedSecretsAreRead},
		{"ALastingProblemIsSeenAgain", eventOfLastingProblemIsRefreshed},
		{"HostsAgreeOnIngressesWithoutAClass", hostsAgreeOnIngressesWithoutAClass},
		{"CompanionsAreMaintained", companionsAreMaintained},
		{"ASecondClusterIsOperated", testSecondClusterCommands},
	} {
		t.Run(test.name, func(t *testing.T) { test.run(t, cluster) })
		removeLeftovers(t, cluster)
	}
}

// removeLeftovers deletes the objects that would affect the next test. The previous test's namespaces are already being deleted, but
// that takes seconds, so their Ingresses and Secrets are deleted directly.
func removeLeftovers(t *testing.T, cluster *apiserver.Cluster) {
	t.Helper()
	ctx, deleteOptions, all := t.Context(), metav1.DeleteOptions{}, metav1.ListOptions{}
	namespaces, err := cluster.Client.CoreV1().Namespaces().List(ctx, all)
	product.Must(t, err)
	err = errors.Join(cluster.Client.NetworkingV1().IngressClasses().DeleteCollection(ctx, deleteOptions, all),
		cluster.Client.CoordinationV1().Leases("headgate-system").DeleteCollection(ctx, deleteOptions, all))
	for _, n := range namespaces.Items {
		if n.DeletionTimestamp != nil {
			err = errors.Join(err, cluster.Client.NetworkingV1().Ingresses(n.Name).DeleteCollection(ctx, deleteOptions, all),
				cluster.Client.CoreV1().Secrets(n.Name).DeleteCollection(ctx, deleteOptions, all))
		}
	}
	product.Must(t, err)
}
